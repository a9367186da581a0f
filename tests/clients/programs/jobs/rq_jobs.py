"""The job that RQ's workers run."""

import os


def record_number(number, done_file):
    """Appends a line with one write, so that the lines of several workers never mix."""
    file = os.open(done_file, os.O_WRONLY | os.O_APPEND)
    os.write(file, f"{number}\n".encode())
    os.close(file)
