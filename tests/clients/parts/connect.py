"""What each library sends when it connects is what docs/reference/client-libraries.md says."""

import json
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

from config import CLIENTS, HERE
from parts.recorder import Recorder
from process import ANSWER_TIMEOUT
from testbed.pods import PATIENT, Hive

DOCUMENT = HERE.parent.parent / "docs" / "reference" / "client-libraries.md"
CONCURRENT_PROGRAMS = 3
OPTIONS = {"name": "me", "user": "default", "password": "secret", "database": 2}


def run(checks, config):
    with Hive(*PATIENT) as hive:
        for table, options in (("connect", {}), ("options", OPTIONS)):
            rows = list(table_rows(table))
            checks.that(f"the table `{table}` has all clients", len(rows) == len(CLIENTS), rows)
            with ThreadPoolExecutor(CONCURRENT_PROGRAMS) as pool:
                recordings = pool.map(lambda row: record(hive, config, row[0], options), rows)
            for (client, expected), sent in zip(rows, recordings):
                # The last request is the PING of the application.
                matches = comparable(sent[:-1]) == comparable(expected) and sent[-1:] in (["PING"], ["ping"])
                checks.that(f"{client} sends what the table `{table}` says", matches, sent)


def comparable(requests):
    """A release that is newer than the table may differ from it in its version, and in nothing else."""
    return [re.sub(r"LIB-VER \S+", "", it) for it in requests] if os.environ.get("HIVE_CLIENTS_NEWEST") else requests


def table_rows(table):
    """Yields each client of a table with the requests that it sends."""
    text = DOCUMENT.read_text().split(f"<!-- checked: {table} -->\n", 1)[1].split("\n\n", 1)[0]
    for line in text.splitlines()[2:]:
        client, requests = (cell.strip() for cell in line.strip("|").split("|"))
        yield client.replace("`", ""), re.findall(r"`([^`]*)`", requests)


def record(hive, config, client, options):
    """Returns every request that the client sends until it has the reply to a PING."""
    with Recorder(hive.endpoint) as recorder:
        command = ping_command(config, client, recorder.port, options)
        subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=ANSWER_TIMEOUT)
        return [" ".join(request) for session in recorder.sessions for request in session]


def ping_command(config, client, port, options):
    """The command that connects as the first cell of the client's row says, and sends a PING."""
    name, _, variant = client.partition(", ")
    library = name.split()[0]
    if library == "redis-cli":
        login = ["--user", "default", "--pass", "secret", "-n", "2"] if options else []
        return [config.cli, *client.split()[1:], "-p", str(port), *login, "PING"]
    params = {
        "client": "redis-py-asyncio" if variant == "asyncio" else library,
        "protocol": 2 if variant.endswith("2") else None,
        "port": port,
        "options": options,
    }
    script = "ping.mjs" if library in ("ioredis", "node-redis") else "ping.py"
    return [*config.command(f"connect/{script}"), json.dumps(params)]
