"""The task for Celery's workers. Run as a program, this file is the producer."""

import itertools
import os
import sys
import time

from celery import Celery
from kombu.exceptions import OperationalError

app = Celery()
app.config_from_object("celeryconfig")


def append(variable, number):
    with open(os.environ[variable], "a") as file:
        file.write(f"{number}\n")


@app.task(name="record_number")
def record_number(number):
    append("DONE", number)


if __name__ == "__main__":
    for number in itertools.count(1):
        time.sleep(0.2)
        try:
            record_number.delay(number)
            append("QUEUED", number)
        except OperationalError as error:
            print(f"producer: {error!r}", file=sys.stderr, flush=True)
