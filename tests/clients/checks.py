"""Counting and printing checks, and waiting for conditions."""

import contextlib
import time

# The limit in seconds for anything that should take one or two. It is this long so that the result
# does not depend on who gets the CPU.
TIMEOUT = 30
POLL_INTERVAL = 0.02


class Checks:
    """The checks of one part. A failed check does not end the part."""

    def __init__(self, part):
        self.part = part
        self.passed = 0
        self.failed = 0

    def that(self, description, condition, details=""):
        """Prints a line for the check, with `details` if it fails."""
        if condition:
            self.passed += 1
            print(f"ok {self.part}: {description}", flush=True)
        else:
            self.failed += 1
            print(f"FAILED {self.part}: {description}: {details}", flush=True)

    @contextlib.contextmanager
    def no_exception(self, description):
        """A check that passes if the `with` block raises nothing."""
        try:
            yield
        except Exception as error:
            self.that(description, False, f"{type(error).__name__}: {error}")
        else:
            self.that(description, True)


def try_wait(condition, timeout=TIMEOUT):
    """Polls `condition` and returns its first true value, or None after `timeout`."""
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        if time.monotonic() > deadline:
            return None
        time.sleep(POLL_INTERVAL)
    return value


def wait_until(description, condition):
    """Like `try_wait`, but raises TimeoutError instead of returning None."""
    value = try_wait(condition)
    if value is None:
        raise TimeoutError(f"waited {TIMEOUT} s in vain until {description}")
    return value
