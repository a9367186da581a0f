"""Decides whether a slip that the chart has accepted is harmless.

The rules know neither the omitted value nor the checks of the charts. They look at how the rendered objects differ, and
each difference is a finding unless a rule explains it.
"""

import json
import re
from collections.abc import Iterator
from itertools import product
from typing import Any

from testbed.chart import in_bytes

# A difference is written "KIND/NAME/PATH: OLD -> NEW". NAME lacks the name of the release, and None is a missing field.
HARMLESS = {
    "the field only follows from others": r"/checksum/|/helm-mode:|/config.linkerd.io/opaque-ports|/livenessProbe/",
    "only monitoring changes": r"^(PodMonitor|PrometheusRule|ConfigMap/-dashboard)|/prometheus.io/",
    "some clients cannot connect until the value is back, which they report, and the data stays": (
        r"^Service/-(sentinel|\d+-\d+): deleted|^Service/-read/.*/targetPort|/HIVE_SENTINEL_|/tcp-sentinel/"
        r"|/HIVE_ANNOUNCE_HOSTNAME/|/HIVE_HOSTNAME_TTL/|^Certificate/.*/dnsNames/"),
    "the pods admit fewer connections": r"^NetworkPolicy/.*/(in|e)gress/.*: True -> None",
    "only the scheduler reads it, and `status` reports pods on one machine": r"/resources/requests/|/affinity/",
    "the chart checks that the disk fits the memory": r"/limits/ephemeral-storage",
    "Redis stops after the sidecar in both ways": r"/redis/(restartPolicy|lifecycle)|/wait-for-hive.sh",
    "a timeout only decides when a failover begins": r"/HIVE_(HEARTBEAT|PEER_TIMEOUT|ELECTION_TIMEOUT):",
    "the other sites cannot find this one, which has no quorum alone": r"/cni.projectcalico.org/",
    "the standby site stops copying, and the first site has the data": r"/first-site/|/HIVE_STANDBY_PASSWORD_FILE:",
    "there are more copies": r"/spec/replicas: 1 -> 3",
    "a full Redis refuses writes, and evicts nothing": r"/maxmemory-policy: .* -> noeviction",
    "a failed upload raises an alert, and deletes nothing": r"^CronJob/-upload/.*/RCLONE_CONFIG_STORE_REGION/",
    "no backup is deleted any more": r"^CronJob/-upload/.*KEEP/value: \d+ -> 0",
}

# A released manual makes these changes by leaving a value out, so they must pass. The notes must warn with this word.
PROCEDURES = {
    "syncReplicas": r"/HIVE_SYNC_REPLICAS: 1 -> None",
    "quorum": r"/HIVE_(QUORUM|MEMBERS|STOP_GRACE_PERIOD): .* -> None",
    "users.": r"^ConfigMap/-users|/HIVE_USERS_FILE/|/(users|user-passwords-\d)/",
    "backup.restore": r"/HIVE_RESTORE_FROM/",
    "standby-of": r"/HIVE_STANDBY_OF:",
    "nodesPerShard": r"^StatefulSet/-\d+/spec/replicas: \d -> 2|/HIVE_NODES_PER_SHARD/|-\d+-[2-9]: abandoned",
}

# After an uninstall there are only claims and Secrets, and they say nothing about these settings.
INVISIBLE = {
    "the memory": r"/redis/resources/limits/memory|/maxmemory:",
    "for which copies and disks a request waits": r"/HIVE_SYNC_(REPLICAS|READS):|/REDIS_APPENDFSYNC/",
    "the backups": r"^(CronJob|NetworkPolicy)/-backup",
    "who may connect": r"^NetworkPolicy//spec/ingress/|/tls-auth-clients:|/HIVE_REDIS_USERNAME/",
    "which of the user's own Secrets the pods used": (
        r"/volumes/(redis|hive)-secrets/|/tls/|/HIVE_REDIS_(TLS|CA|CERT|KEY|TLS_SERVER_NAME)/"),
}

# These are harmless only because a new installation has no objects yet that would have to match.
HARMLESS_WHEN_NEW = {
    "it only applies to further claims": (
        r"/volumeClaimTemplates/.*/(storage|storageClassName):|/helm-volumes: volumes.* -> volumes"),
    "the pods only get other labels": r"app.kubernetes.io/name",
}


def flatten(value: Any, path: str) -> Iterator[tuple[str, object]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from flatten(inner, f"{path}/{key}")
    elif isinstance(value, list) and value and all(isinstance(it, dict) and "name" in it for it in value):
        yield from flatten({it["name"]: it for it in value}, path)
    elif path.endswith("/volumeClaimTemplates"):
        yield from flatten(dict(enumerate(value)), path)
    elif path.endswith("gress"):
        # One entry for each connection that a NetworkPolicy allows.
        for rule in value:
            for peer, port in product(rule.get("from") or rule.get("to") or ["all"], rule.get("ports") or ["all"]):
                yield f"{path}/{json.dumps([peer, port], sort_keys=True)}", True
    elif isinstance(value, list):
        yield from ((f"{path}/{json.dumps(it, sort_keys=True)}", True) for it in value)
    elif path.endswith(".conf"):
        yield from flatten(dict(line.split(" ", 1) for line in str(value).splitlines() if line), path)
    else:
        yield path, value


def differences(release: str, before: list[dict], after: list[dict]) -> Iterator[str]:
    def by_name(objects: list[dict]) -> dict[str, dict]:
        return {f"{it['kind']}/{it['metadata']['name'].removeprefix(release)}": it for it in objects}

    old, new = by_name(before), by_name(after)
    for name in sorted(old.keys() ^ new.keys()):
        yield f"{name}: {'deleted' if name in old else 'created'}"
    for name in sorted(old.keys() & new.keys()):
        # Whether Redis is an init container only changes the order in which the containers stop.
        one, other = ({path.replace("/initContainers/", "/containers/"): value
                       for path, value in flatten(it[name], name)} for it in (old, new))
        for path in sorted(one.keys() | other.keys()):
            if one.get(path) != other.get(path) and not is_more_memory(path, one.get(path), other.get(path)):
                yield f"{path}: {one.get(path)} -> {other.get(path)}"


def is_more_memory(path: str, old: object, new: object) -> bool:
    return path.endswith(("/limits/memory", "/maxmemory")) and bool(old and new) and size(new) > size(old)


def size(quantity: object) -> int:
    return in_bytes(str(quantity).replace("mb", "Mi"))


def explain(difference: str, rules: dict[str, str]) -> str | None:
    return next((reason for reason, pattern in rules.items() if re.search(pattern, difference)), None)


def mounted_claims(objects: list[dict]) -> set[str]:
    return {f"{claim['metadata']['name']}-{it['metadata']['name']}-{ordinal}"
            for it in objects if it["kind"] == "StatefulSet"
            for claim in it["spec"].get("volumeClaimTemplates", []) for ordinal in range(it["spec"]["replicas"])}
