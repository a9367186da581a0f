"""The incidents. `Trial.judge` has the checks that all of them share."""

import math
import os
import re
from collections.abc import Callable
from contextlib import suppress
from threading import Thread
from typing import Any

from redis import RedisError

from incidents.application import (
    PATIENCE, TAG, VALUE, Client, Command, Endpoint, Load, leak_connections, repeat, request,
)  # fmt: skip
from incidents.trial import Incident, Trial
from testbed import TIMEOUT, wait_until
from testbed.network import network
from testbed.pods import Pod

INCIDENTS: dict[str, Incident] = {}
KEY = f"{TAG}incident"
MEGABYTE = os.urandom(10**6)
# While a script allocates, its Redis does not answer.
DEADLY = "masters-die redis-restarts masters-hang redis-busy"


def incident(systems: str, causes: str = "", **options: Any) -> Callable[[Callable[[Trial], None]], None]:
    def register(happen: Callable[[Trial], None]) -> None:
        INCIDENTS[happen.__name__.replace("_", "-")] = Incident(happen, systems.split(), causes.split(), **options)

    return register


def script(source: str) -> Command:
    return ("EVAL", source, 1, KEY)


def busy_script(seconds: int, writes: bool = True) -> Command:
    """Redis refuses SCRIPT KILL once a script has written."""
    loop = f"local start = redis.call('TIME')[1] repeat until redis.call('TIME')[1] - start >= {seconds}"
    return script(f"redis.call('{'INCR' if writes else 'GET'}', KEYS[1]) {loop}")


def allocating(megabytes: int) -> str:
    """No setting of Redis limits the memory of Lua."""
    return f"local all, text = {{}}, string.rep('x', 1e6) for i = 1, {megabytes} do all[i] = text .. i end"


def send_without_reading(trial: Trial, commands: list[Command], clients: int = 1) -> None:
    stalled = [Client(trial.endpoint(), timeout=5) for _ in range(clients)]
    for client in stalled:
        client.connect()
    for client in stalled:
        # The server may close the connection, or stop reading from it, before everything is sent.
        with suppress(RedisError):
            client.connection.send_packed_command(client.connection.pack_commands(commands))
    trial.stalled += stalled


def limit_links(trial: Trial, megabytes_per_second: int) -> None:
    for pod in trial.copies():
        network().limit_rate(pod.ip, megabytes_per_second)


def wait_for_refused_writes(trial: Trial) -> None:
    wait_until("writes are refused", lambda: any("OutOfMemory" in error for error in list(trial.writer.errors)))


@incident("durable durable-shared available available-shared cluster", "client-memory", mebibytes=375,
          runs_alone=True)  # fmt: skip
def large_reads(trial: Trial) -> None:
    """60 clients read a hash of 20 MB"""
    for first in range(0, 20_000, 1000):
        trial.call("HSET", KEY, *(word for field in range(first, first + 1000) for word in (field, VALUE[:1000])))
    trial.wait_for_replicas()
    trial.endure(request, ("HGETALL", KEY), clients=60)
    trial.expect("client-memory")
    trial.check(len(trial.call("HGETALL", KEY)) == 40_000, "a single client can read the hash")


@incident("durable available cluster", "masters-hang", max_failovers=1,
          values=("redis.config=enable-debug-command yes",))  # fmt: skip
def slow_read(trial: Trial) -> None:
    """a command takes 12 s"""
    trial.check(trial.endure(request, ("DEBUG", "SLEEP", 12))["ok"], "the slow command is answered")
    # Redis Cluster does not break the connection to the old master, so there the client never retries.
    if trial.system in ("durable", "available"):
        trial.expect("masters-hang")
        if problem := trial.reported.get("masters-hang"):
            trial.check("SLEEP" in trial.follow("masters-hang", "SLOWLOG"), "the advice shows the slow command")
            trial.check("redis-timeout" in problem["advice"], "the advice names redis-timeout")


@incident("durable", "redis-busy")
def long_script(trial: Trial) -> None:
    """a script writes, and runs for 75 s"""
    # The replicas give up after 60 s (repl-timeout), and their attempts to reconnect get BUSY.
    trial.endure(request, busy_script(75), retries=0)
    trial.check(trial.call("GET", KEY) == b"1", "the write of the script is kept")
    trial.expect("redis-busy")
    trial.check("resync-fails" not in trial.reported, "BUSY is not taken for a failed sync")


@incident("durable cluster", "redis-busy", max_failovers=1)
def endless_reading_script(trial: Trial) -> None:
    """a script reads, and never ends"""
    send_without_reading(trial, [busy_script(10**6, writes=False)])
    trial.follow("redis-busy", "SCRIPT KILL")
    trial.wait_for_writes()


@incident("durable available cluster", "redis-busy", kills_redis=True, max_failovers=1)
def endless_writing_script(trial: Trial) -> None:
    """a script writes, and never ends"""
    send_without_reading(trial, [busy_script(10**6)])
    trial.check("UNKILLABLE" in trial.follow("redis-busy", "SCRIPT KILL"), "SCRIPT KILL reaches the busy Redis")
    trial.follow("redis-busy", "SHUTDOWN NOSAVE")
    trial.wait_for_writes()


@incident("durable available cluster", "redis-busy", max_failovers=1)
def busy_master_deleted(trial: Trial) -> None:
    """a script never ends, and its pod is deleted"""
    master = trial.release.master()
    send_without_reading(trial, [busy_script(10**6)])
    trial.expect("redis-busy")
    (deletion := Thread(target=trial.release.replace, args=[master], daemon=True)).start()
    trial.wait_for_writes(TIMEOUT)
    wait_until("the pod is replaced before its grace period ends", lambda: not deletion.is_alive(), 2 * TIMEOUT)


@incident("durable cluster", "redis-full")
def leaked_connections(trial: Trial) -> None:
    """an application opens connections until `maxclients` is reached"""
    culprit = network().add_client_address()
    with trial.load(leak_connections, culprit):
        wait_until("new clients are refused", lambda: not Client(trial.endpoint(), 5).can_connect(), PATIENCE, 1)
        trial.expect("redis-full")
        wait_until("status names the application", lambda: culprit in str(trial.reported.get("redis-full")), 10)
    trial.wait_for_writes()


@incident("durable cluster", "sync-buffer-limit", mebibytes=450, kills_redis=True, max_failovers=math.inf)
def writes_outrun_full_sync(trial: Trial) -> None:
    """clients write 20 MB/s while a replica syncs at 25 MB/s"""

    def sync_under_load(replica: Pod) -> Load:
        # Through the replica's proxy, the writes would pass the slow link too.
        trial.release.route_only_to(trial.release.master())
        network().limit_rate(replica.ip, 25)
        replica.redis.kill()
        return trial.load(repeat, ("SET", KEY, MEGABYTE), times=10**6, per_second=20)

    def count_overflows() -> int:
        return trial.info(master).get("client_output_buffer_limit_disconnections", 0)

    master = trial.release.master()
    with sync_under_load(trial.replica()):
        wait_until("two full syncs fail", lambda: count_overflows() >= 2, PATIENCE, interval=1)
        trial.expect("cluster-replica-behind" if trial.is_cluster else "sync-buffer-limit")
    # The advice is to pause the writers, and then to raise the memory for the next full sync.
    trial.wait_for_replicas()
    trial.check(trial.release.master() is master and len(trial.release.deaths["redis"]) == 1, "the master survives")
    if not trial.is_cluster:
        trial.release.route_only_to(None)
        trial.follow("sync-buffer-limit", " upgrade ")
        trial.release.wait_until_updated(*trial.release.pods)
        with sync_under_load(replica := trial.replica()):
            wait_until("a full sync ends", lambda: trial.info(replica).get("master_link_status") == "up", PATIENCE, 1)
        limit_links(trial, 1000)
        trial.check(len(trial.release.deaths["redis"]) == 2, "no other Redis dies")


@incident("persistent", "disk-slow", max_failovers=1)
def slow_disk(trial: Trial) -> None:
    """each fsync of the master takes 0.6 s"""
    master = trial.release.master()
    delay = ["strace", "-f", "--trace=fsync,fdatasync", "--inject=fsync,fdatasync:delay_enter=600ms"]
    strace = trial.release.spawn("disk", [*delay, f"-p{master.redis.pid},{master.sidecar.pid}"], dict(os.environ))
    command = trial.advice("disk-slow", "switchover")

    def switches_over() -> bool:
        with suppress(RuntimeError):
            trial.release.operate(command)
            return True
        return False

    # The advice says to repeat a switchover that the slow master makes fail.
    wait_until("the advised switchover succeeds", switches_over, interval=2)
    wait_until("another pod has the master", lambda: trial.release.master() is not master)
    trial.wait_for_writes()
    # Behind the slow disk, this many writes would take five minutes.
    count = len(trial.writer.keys) + 500
    wait_until("writes no longer wait for the slow disk", lambda: len(trial.writer.keys) > count)
    strace.terminate()


@incident("durable available cluster", DEADLY, mebibytes=400, kills_redis=True, max_failovers=math.inf,
          may_erase=("available", "cluster"))  # fmt: skip
def deadly_request(trial: Trial) -> None:
    """a script allocates without end"""
    trial.endure(request, script(allocating(10**6)))
    trial.check(len(trial.release.deaths["redis"]) >= 2, "a retry kills another master")
    if not trial.is_cluster:
        trial.expect("masters-die")


@incident("durable", DEADLY, kills_redis=True, max_failovers=math.inf)
def slowly_deadly_request(trial: Trial) -> None:
    """a script hangs for longer than `--redis-timeout`, and then allocates without end"""
    # Redis only answers BUSY after 100,000 instructions of Lua, and this loop needs far fewer. Until then, TIME
    # stands still.
    hang = "local start = os.clock() repeat redis.sha1hex(string.rep('x', 1e7)) until os.clock() - start > 8"
    # A full sync must take longer than the script, as it does with more data.
    limit_links(trial, 15)
    trial.endure(request, script(f"{hang} {allocating(10**6)}"))
    trial.check(len(trial.release.deaths["redis"]) >= 2, "a retry kills another master")
    limit_links(trial, 1000)


@incident("available", DEADLY, kills_redis=True, max_failovers=2)
def deaths_with_slow_syncs(trial: Trial) -> None:
    """a script kills two masters, and a full sync takes minutes"""
    limit_links(trial, 1)
    trial.endure(request, script(allocating(10**6)), retries=1)
    trial.expect("masters-die")
    trial.check(trial.count_confirming_replicas() == 0, "the last pod serves without a replica")
    limit_links(trial, 1000)


@incident("durable cluster", "redis-restarts redis-busy", kills_redis=True, max_failovers=math.inf)
def too_little_memory(trial: Trial) -> None:
    """a report on a replica needs more memory than the pod has"""
    replica, report = trial.replica(), ("EVAL", allocating(900), 0)

    def runs_report() -> bool:
        trial.wait_for_replicas()
        trial.release.wait_until_healthy()
        with suppress(RedisError):
            return Client(Endpoint("direct", [replica.ip])).call(*report, retries=0) is None
        return False

    for _ in range(2):
        trial.check(not runs_report(), "the report kills its Redis")
    trial.advice("redis-restarts", "terminated.reason")
    trial.check(replica.name in trial.advice("redis-restarts", "delete pod"), "the advice names the killed pod")
    # The kubelet now waits for 10 s, so the upgrade begins while the pod is down.
    trial.release.operate(trial.advice("redis-restarts", " upgrade ").replace("=SIZE", "=2Gi"))
    trial.follow("redis-restarts", "delete pod")
    trial.release.wait_until_updated(*trial.release.pods)
    trial.check(runs_report(), "the report works with more memory")


@incident("durable available cluster", kills_redis=True, max_failovers=math.inf,
          may_erase=("durable", "available", "cluster"))  # fmt: skip
def all_servers_lost(trial: Trial) -> None:
    """all Redis servers are killed at once"""
    if not trial.is_cluster:
        trial.release.operate(f"kubectl exec {trial.replica().name} -c hive -- redis-hive backup - >FILE")
    for pod in trial.copies():
        pod.redis.kill()
    trial.wait_for_writes()
    trial.check(trial.count_missing(trial.keys), "the data is lost")
    # The report of the loss must not block a script that waits for exit code 0.
    trial.release.wait_until_healthy()
    wait_until("all pods are ready", lambda: all(map(trial.release.is_ready, trial.release.pods)))
    trial.expect_loss(True)
    if not trial.is_cluster:
        trial.check(trial.release.succeeds("status", "--before-rollout"), "the loss blocks no rollout")
        trial.follow("data-lost", " restore ")
        (trial.release.folder / "FILE").unlink()
        trial.check(trial.count_missing(trial.keys) == 0, "the restore brings the data back")


@incident("durable cluster", "memory-full", mebibytes=400)
def growing_queue(trial: Trial) -> None:
    """a queue without a consumer fills `maxmemory`"""
    with trial.load(repeat, ("RPUSH", KEY, *[VALUE] * 25), times=10**6, per_second=200):
        wait_for_refused_writes(trial)
        trial.expect("memory-full")
    trial.call("UNLINK", KEY)
    trial.wait_for_writes()


@incident("durable durable-shared cluster", "client-memory", mebibytes=400)
def stalled_subscribers(trial: Trial) -> None:
    """60 subscribers stop reading"""
    send_without_reading(trial, [("SUBSCRIBE", KEY)], clients=60)
    trial.endure(repeat, ("PUBLISH", KEY, MEGABYTE[:100_000]), times=500, per_second=50)
    trial.expect("client-memory")


@incident("durable cluster", "client-memory", mebibytes=400)
def forgotten_monitor(trial: Trial) -> None:
    """nobody reads the output of a `MONITOR`"""
    send_without_reading(trial, [("MONITOR",)])
    with trial.load(repeat, ("EXISTS", KEY + "x" * 100_000), times=10**6, per_second=500):
        wait_for_refused_writes(trial)
    # The buffer is too small for Redis to close the connection, so writes fail until the operator does that.
    clients = re.findall(r"^id=(\d+) .* tot-mem=(\d+)", trial.follow("client-memory", "CLIENT LIST"), re.MULTILINE)
    largest, _ = max(clients, key=lambda client: int(client[1]))
    trial.release.operate(re.sub(r"(?<=KILL ID )\w+", largest, trial.advice("client-memory", "CLIENT KILL ID")))
    trial.wait_for_writes()


@incident("durable durable-shared cluster", "client-memory", mebibytes=400, runs_alone=True)
def large_writes(trial: Trial) -> None:
    """60 clients write a value of 20 MB"""
    if trial.endure(request, ("SET", KEY, MEGABYTE * 20), clients=60)["ok"] < 60:
        trial.expect("client-memory")


@incident("durable cluster", runs_alone=True)
def large_deletion(trial: Trial) -> None:
    """`DEL` frees a set of three million members"""
    for first in range(0, 3_000_000, 50_000):
        trial.call("SADD", KEY, *range(first, first + 50_000))
    trial.wait_for_replicas()
    trial.check(trial.endure(request, ("DEL", KEY))["ok"], "the deletion is answered")
