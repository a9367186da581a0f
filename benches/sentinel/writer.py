"""Writes with redis-py in a process of its own, so that the bench's polling does not delay it.

Usage: `writer.py PREFIX proxies|sentinels HOST,HOST,HOST...`, with one list of hosts for each thread.
"""

import sys

from redis import Redis, Sentinel

from testbed import NO_RETRY
from testbed.pods import Hive
from testbed.writer import Write, Writer, in_turn, serve, setting

WRITE_INTERVAL = 0.002
# Both systems get the same timeouts.
OPTIONS = {"socket_connect_timeout": 0.5, "socket_timeout": 1.0, "retry": NO_RETRY}


def write_through(way: str, hosts: list[str]) -> Write:
    if way == "proxies":
        return in_turn([setting(Redis(host, Hive.WRITE_PORT, **OPTIONS)) for host in hosts])
    # redis-py asks the Sentinels whenever it connects.
    sentinels = Sentinel([(host, Hive.SENTINEL_PORT) for host in hosts], sentinel_kwargs=OPTIONS, **OPTIONS)
    return setting(sentinels.master_for("mymaster"))


if __name__ == "__main__":
    prefix, way, *threads = sys.argv[1:]
    with Writer(prefix, *(write_through(way, it.split(",")) for it in threads), interval=WRITE_INTERVAL) as writer:
        # A thread without a write before the fault would have no gap around it.
        writer.wait_for_writes()
        serve(report=writer.report, stop=writer.stop)
