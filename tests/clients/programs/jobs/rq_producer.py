"""Enqueues jobs with RQ's defaults. It is controlled like `load.py`, and reports one session."""

import json
import sys
import threading
import time

import redis

import rq
from rq_jobs import record_number

PAUSE = 0.2
# How long the program waits for unfinished jobs after `stop`, in seconds.
DRAIN_TIMEOUT = 30


class Session:
    def __init__(self, host, port, done_file):
        self.queue = rq.Queue("jobs", connection=redis.Redis(host, port))
        self.done_file = done_file
        self.stopping = threading.Event()
        self.last_produced = 0
        self.errors = 0
        self.unacknowledged = []
        self.messages = []

    def produce(self):
        while not self.stopping.wait(PAUSE):
            self.last_produced += 1
            try:
                self.queue.enqueue(record_number, self.last_produced, self.done_file)
            except redis.RedisError as error:
                self.errors += 1
                self.unacknowledged.append(self.last_produced)
                self.messages = [*self.messages, f"{type(error).__name__}: {error}"][-5:]

    def consumed(self):
        with open(self.done_file) as lines:
            return [int(line) for line in lines]

    def wait_for_all(self):
        deadline = time.monotonic() + DRAIN_TIMEOUT
        while self.last_produced - len(self.unacknowledged) > len(set(self.consumed())) and time.monotonic() < deadline:
            time.sleep(0.02)

    def report(self):
        fields = {name: getattr(self, name) for name in ("last_produced", "errors", "unacknowledged", "messages")}
        return {"name": "rq", "done": len(self.consumed()), "consumed": self.consumed(), **fields}


def main():
    params = json.loads(sys.argv[1])
    session = Session(params["host"], params["port"], params["done_file"])
    producer = threading.Thread(target=session.produce)
    producer.start()
    while len(session.consumed()) < 3:
        time.sleep(0.02)
    answer({"ready": True})
    for line in sys.stdin:
        if line.strip() == "stop":
            break
        answer({"done": [len(session.consumed())]})
    session.stopping.set()
    producer.join()
    session.wait_for_all()
    answer({"sessions": [session.report()]})


def answer(value):
    print(json.dumps(value), flush=True)


main()
