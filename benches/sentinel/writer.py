"""Client threads that keep writing new keys with redis-py.

The program reads one line of JSON: the `prefix` of the keys, `starts` with the index of each
thread's first server, and either `proxies` or `sentinels`. Each thread logs its first write, and
writes until the input ends. Then the program prints each thread's acknowledgements and errors, with
their times.
"""

import json
import sys
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

WRITE_INTERVAL = 0.002
RECONNECT_DELAY = 0.010
# Both systems get the same timeouts.
CLIENT_OPTIONS = {
    "socket_connect_timeout": 0.5,
    "socket_timeout": 1.0,
    # A retry would hide errors.
    "retry": Retry(NoBackoff(), 0),
}


class ThroughProxies:
    """Connects to one proxy, and after an error to the next one, as behind a Service."""

    def __init__(self, params, start):
        self.addresses = params["proxies"]
        self.next_index = start
        self.client = None

    def set(self, key, value):
        if self.client is None:
            host = self.addresses[self.next_index % len(self.addresses)]
            self.next_index += 1
            self.client = redis.Redis(host, 6380, **CLIENT_OPTIONS)
        self.client.set(key, value)

    def on_error(self):
        self.client.close()
        self.client = None


class ThroughSentinels:
    """redis-py asks the Sentinels whenever it connects."""

    def __init__(self, params, start):
        addresses = params["sentinels"]
        addresses = [tuple(each) for each in addresses[start:] + addresses[:start]]
        sentinels = Sentinel(addresses, sentinel_kwargs=CLIENT_OPTIONS, **CLIENT_OPTIONS)
        self.client = sentinels.master_for("mymaster")

    def set(self, key, value):
        self.client.set(key, value)

    def on_error(self):
        # redis-py has already closed the failed connection.
        pass


def write(client, prefix, number, stop, acked, errors):
    count = 0
    while not stop.is_set():
        # Each key is tried only once, so that it is known whether its write was acknowledged.
        count += 1
        try:
            client.set(f"{prefix}:{number}:{count}", count)
            acked.append((time.monotonic(), count))
            if len(acked) == 1:
                print("first write", file=sys.stderr, flush=True)
            time.sleep(WRITE_INTERVAL)
        except (redis.RedisError, OSError) as error:
            errors.append((time.monotonic(), f"{type(error).__name__}: {error}"))
            client.on_error()
            time.sleep(RECONNECT_DELAY)


def main():
    params = json.loads(sys.stdin.readline())
    kind = ThroughProxies if "proxies" in params else ThroughSentinels
    stop = threading.Event()
    histories, threads = [], []
    for number, start in enumerate(params["starts"]):
        client, acked, errors = kind(params, start), [], []
        histories.append({"acked": acked, "errors": errors})
        arguments = (client, params["prefix"], number, stop, acked, errors)
        threads.append(threading.Thread(target=write, args=arguments))
    for thread in threads:
        thread.start()
    sys.stdin.read()
    stop.set()
    for thread in threads:
        thread.join()
    json.dump(histories, sys.stdout)


if __name__ == "__main__":
    main()
