"""Counting and printing checks."""

import contextlib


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
