"""After a maintenance notification, redis-py waits for the next master beyond its own timeout."""

import time
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.maint_notifications import MaintNotificationsConfig

from testbed import TIMEOUT, connect, wait_until
from testbed.pods import PATIENT, Hive

# In seconds. One client waits this long in vain, and the other must get its notification sooner.
SOCKET_TIMEOUT = 2
# When the master crashes, only sessions that have been idle for two heartbeats are moved to the
# next master. In seconds, with a margin for a busy machine.
IDLE_SESSION_AGE = 2


def run(checks, config):
    with Hive(*PATIENT) as hive, ThreadPoolExecutor() as threads:
        master = hive.wait_until_stable()
        other = next(pod for pod in hive.pods if pod is not master)
        notified, unnotified = (connect_to(other, enabled) for enabled in ("auto", False))
        for client in (notified, unnotified):
            client.set("counter", 0)
        time.sleep(IDLE_SESSION_AGE)
        # The pause prevents a failover, so the hive has no master until `resume`.
        assert hive.succeeds("pause", pod=other), "`pause` fails"
        master.kill()
        # A request that is still forwarded to the dead master would close its session.
        wait_until("the node holds its clients", lambda: other.status().get("route") == "hold")
        held = threads.submit(notified.incr, "counter")
        wait_until("the request is held", lambda: held.done() or other.status()["proxy"]["held"] > 0)
        error = threads.submit(unnotified.incr, "counter").exception(TIMEOUT)
        checks.that("redis-py times out without notifications", isinstance(error, redis.TimeoutError), error)
        checks.that("redis-py waits longer after a notification", not held.done(), held)
        assert hive.succeeds("resume", pod=other), "`resume` fails"
        error = held.exception(TIMEOUT)
        checks.that("redis-py gets its reply from the next master", error is None, error)


def connect_to(pod, notifications):
    settings = MaintNotificationsConfig(enabled=notifications, relaxed_timeout=TIMEOUT)
    return connect(pod.ip, Hive.WRITE_PORT, SOCKET_TIMEOUT, protocol=3, maint_notifications_config=settings)
