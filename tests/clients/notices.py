"""Clients that ask for notifications get them in switchovers of more than 50 ms, and lose no request."""

import logging
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.backoff import NoBackoff
from redis.maint_notifications import MaintNotificationsConfig
from redis.retry import Retry

from programs import Program

# Switchovers until both libraries have had a request waiting in one.
TRIES = 5


class Heard(logging.Handler):
    """Counts the notifications that redis-py writes to its log."""

    KINDS = {"NodeFailingOver": "FAILING_OVER", "NodeFailedOver": "FAILED_OVER"}

    def __init__(self):
        super().__init__()
        self.counts = Counter()

    def emit(self, record):
        text = record.getMessage()
        self.counts.update(name for kind, name in self.KINDS.items() if f" {kind}Notif" in text)


def run(checks, hive, setting):
    heard, ended = Heard(), threading.Event()
    logger = logging.getLogger("redis.maint_notifications")
    logger.setLevel(logging.DEBUG)
    logger.addHandler(heard)
    # Not through the node that does not answer in these switchovers.
    proxies = hive.proxies[:-1]
    work = {"addresses": proxies}
    with (
        Program("node-redis", setting.program("load/notices.mjs"), work) as node,
        ThreadPoolExecutor() as threads,
    ):
        node.hear()
        loads = [threads.submit(count, address, ended) for address in proxies]
        try:
            for _ in range(TRIES):
                hive.slow_switchover()
                if all(told.get("FAILED_OVER") for told in (heard.counts, node.report()["told"])):
                    break
        finally:
            ended.set()
        errors = [load.exception() for load in loads]
        report = node.stop()
    logger.removeHandler(heard)
    for name, told, wrong in (
        ("redis-py", heard.counts, [error for error in errors if error]),
        ("node-redis", report["told"], report["errors"]),
    ):
        begun, over = (told.get(kind, 0) for kind in ("FAILING_OVER", "FAILED_OVER"))
        checks.that(f"{name} is told when a request waits and when it ends", begun == over > 0, told)
        checks.that(f"{name}: every request is executed once", not wrong, wrong)


def count(address, ended):
    """Fails if the server refuses notifications, or a request is lost or executed twice."""
    host, port = address
    client = redis.Redis(
        host=host,
        port=port,
        protocol=3,
        retry=Retry(NoBackoff(), 0),
        maint_notifications_config=MaintNotificationsConfig(enabled=True),
    )
    done = 0
    while not ended.is_set():
        done += 1
        value = client.incr(f"notices:py:{host}:{port}")
        assert value == done, f"{value} after {done - 1}"
