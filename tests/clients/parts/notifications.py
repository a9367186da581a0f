"""Clients that enable maintenance notifications get them in a slow switchover, and lose nothing."""

import logging
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from redis.maint_notifications import MaintNotificationsConfig

from process import Program
from testbed import connect, try_wait
from testbed.pods import PATIENT, Hive


class NotificationCounter(logging.Handler):
    """Counts the notifications that redis-py writes to its log."""

    KINDS = {"NodeFailingOver": "FAILING_OVER", "NodeFailedOver": "FAILED_OVER"}

    def __init__(self):
        super().__init__()
        self.counts = Counter()

    def emit(self, record):
        text = record.getMessage()
        self.counts.update(name for kind, name in self.KINDS.items() if f" {kind}Notif" in text)


def run(checks, config):
    counter, stop = NotificationCounter(), threading.Event()
    logger = logging.getLogger("redis.maint_notifications")
    logger.setLevel(logging.DEBUG)
    logger.addHandler(counter)
    with Hive(*PATIENT) as hive:
        # `slow_switchover` freezes the last sidecar.
        proxies = hive.addresses()[:-1]
        command = config.command("notifications/node_redis.mjs")
        with Program("node-redis", command, {"addresses": proxies}) as node_redis, ThreadPoolExecutor() as threads:
            node_redis.next_answer()
            writers = [threads.submit(increment_until, address, stop) for address in proxies]

            def switchover_notifies_both():
                slow_switchover(hive)
                all_counts = (counter.counts, node_redis.request("report")["notifications"])
                return all(counts.get("FAILED_OVER") for counts in all_counts)

            try:
                # A client is only notified if it sends a request while the switchover lasts.
                try_wait(switchover_notifies_both)
            finally:
                stop.set()
            redis_py_errors = [writer.exception() for writer in writers if writer.exception()]
            report = node_redis.request("stop")
    logger.removeHandler(counter)
    for name, counts, errors in (
        ("redis-py", counter.counts, redis_py_errors),
        ("node-redis", report["notifications"], report["errors"]),
    ):
        begun, ended = (counts.get(kind, 0) for kind in ("FAILING_OVER", "FAILED_OVER"))
        checks.that(f"{name} is notified when a hold begins and when it ends", begun == ended > 0, counts)
        checks.that(f"{name}: every request is executed once", not errors, errors)


def slow_switchover(hive):
    """Requests a switchover between the first two pods while the last sidecar is frozen.

    The leader waits 150 ms for the frozen sidecar, and clients of the other pods are held for that long.
    """
    frozen = hive.pods[-1]
    while (master := hive.wait_until_stable()) is frozen:
        hive.switchover()
    successor = next(pod for pod in hive.pods if pod not in (master, frozen))
    frozen.sidecar.send_signal(signal.SIGSTOP)
    hive.succeeds("switchover", "--to", successor.ip, pod=master)
    frozen.sidecar.send_signal(signal.SIGCONT)
    hive.wait_until_stable()


def increment_until(address, stop):
    """Raises if the server refuses notifications, or if a request is lost or executed twice."""
    host, port = address
    client = connect(host, port, protocol=3, maint_notifications_config=MaintNotificationsConfig(enabled=True))
    expected = 0
    while not stop.is_set():
        expected += 1
        value = client.incr(f"notifications:py:{host}:{port}")
        assert value == expected, f"{value} after {expected - 1}"
