"""After a maintenance notification, redis-py waits for the next master beyond its own timeout."""

import time
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.backoff import NoBackoff
from redis.maint_notifications import MaintNotificationsConfig
from redis.retry import Retry

from checks import TIMEOUT, wait_until
from hive import NODES, Hive

# In seconds. One client waits this long in vain, and the other must get its notification sooner.
SOCKET_TIMEOUT = 2
# When the master crashes, only sessions that have been idle for two heartbeats are moved to the
# next master. In seconds, with a margin for a busy machine.
IDLE_SESSION_AGE = 2


def run(checks, config):
    with Hive(config) as hive, ThreadPoolExecutor() as threads:
        master = hive.wait_until_stable()
        other = next(node for node in NODES if node != master)
        notified, unnotified = (connect(hive.proxies[other - 1], enabled) for enabled in ("auto", False))
        for client in (notified, unnotified):
            client.set("counter", 0)
        time.sleep(IDLE_SESSION_AGE)
        # The pause prevents a failover, so the hive has no master until `resume`.
        hive.cli(other, "pause").check_returncode()
        hive.kill(master)
        # A request that is still forwarded to the dead master would close its session.
        wait_until("the node holds its clients", lambda: (hive.status(other) or {}).get("route") == "hold")
        held = threads.submit(notified.incr, "counter")
        wait_until("the request is held", lambda: held.done() or hive.status(other)["proxy"]["held"] > 0)
        error = threads.submit(unnotified.incr, "counter").exception(TIMEOUT)
        checks.that("redis-py times out without notifications", isinstance(error, redis.TimeoutError), error)
        checks.that("redis-py waits longer after a notification", not held.done(), held)
        hive.cli(other, "resume").check_returncode()
        error = held.exception(TIMEOUT)
        checks.that("redis-py gets its reply from the next master", error is None, error)


def connect(address, notifications):
    host, port = address
    return redis.Redis(
        host=host,
        port=port,
        protocol=3,
        socket_timeout=SOCKET_TIMEOUT,
        retry=Retry(NoBackoff(), 0),
        maint_notifications_config=MaintNotificationsConfig(enabled=notifications, relaxed_timeout=TIMEOUT),
    )
