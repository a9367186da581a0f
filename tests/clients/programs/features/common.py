"""What the feature tests of redis-py and redis-cli share."""

import json
import random
import sys
import threading
import time
import traceback

PARAMS = json.loads(sys.argv[1])
PREFIX = PARAMS["prefix"]
# The limit for a reply or message that must come, in seconds.
TIMEOUT = PARAMS["timeout"]
LARGE_VALUE_BYTES = 100_000_000
# Increments a key, and returns the new value with the script's argument.
LUA = "return {redis.call('INCRBY', KEYS[1], 2), ARGV[1]}"


def key(name):
    return f"{PREFIX}:{name}"


def large_value():
    """Random bytes, so that a lost, repeated or swapped chunk changes the value."""
    return random.Random(PREFIX).randbytes(LARGE_VALUE_BYTES)


def equal(found, expected):
    if found != expected:
        raise AssertionError(f"{str(found)[:200]} instead of {str(expected)[:200]}")


def stream_fields(reply):
    """The fields of all entries in a reply to XREAD or XREADGROUP, in RESP2 or RESP3."""
    pairs = reply.items() if isinstance(reply, dict) else reply
    lists = (found for _, found in pairs)
    # With RESP3, redis-py wraps the entries of a stream in another list.
    flat = (each for found in lists for each in (found[0] if isinstance(found[0], list) else found))
    return [fields for _, fields in flat]


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {TIMEOUT} s")
        time.sleep(0.01)


def when_blocked(blocked_clients, write):
    """Returns a thread that calls `write` as soon as the server has a blocked client."""

    def run():
        wait_until(lambda: blocked_clients() > 0)
        write()

    thread = threading.Thread(target=run)
    thread.start()
    return thread


class Skipped(Exception):
    """The feature cannot be tested with this server. The argument is the reason."""


def run_features(features):
    """Prints a line for each function, named by its docstring. parts/features.py counts them."""
    for feature in features:
        try:
            feature()
        except Skipped as reason:
            print(f"SKIPPED {feature.__doc__}: {reason}", flush=True)
        except Exception as error:
            message = f"{type(error).__name__}: {error}".replace("\n", " ")
            print(f"FAILED {feature.__doc__}: {message}", flush=True)
            traceback.print_exception(error)
        else:
            print(f"ok {feature.__doc__}", flush=True)
