"""The client libraries under test, and the settings of a run."""

import os
import pathlib
import shutil
import sys
from dataclasses import dataclass

HERE = pathlib.Path(__file__).parent


@dataclass(frozen=True)
class Client:
    name: str
    library: str
    protocol: int

    @property
    def extension(self):
        """The file extension of the programs that use this library."""
        return "mjs" if self.library.startswith(("ioredis", "node-redis")) else "py"

    @property
    def key_prefix(self):
        return self.name.replace(" ", "-")


CLIENTS = [
    Client("redis-py", "redis-py", 3),
    Client("redis-py RESP2", "redis-py", 2),
    Client("redis-py asyncio", "redis-py-asyncio", 3),
    Client("ioredis", "ioredis", 3),
    Client("ioredis RESP2", "ioredis", 2),
    Client("node-redis", "node-redis", 3),
    Client("node-redis RESP2", "node-redis", 2),
    Client("redis-cli", "redis-cli", 2),
    Client("redis-cli -3", "redis-cli", 3),
]


class Config:
    """The environment variables that the top of `run` describes."""

    def __init__(self, work_dir):
        self.work_dir = pathlib.Path(work_dir)
        self.switchovers = int(os.environ.get("HIVE_CLIENTS_ROUNDS", "3"))
        self.failovers = max(1, self.switchovers // 4)
        self.cli = shutil.which("redis-cli") or shutil.which("valkey-cli")

    def command(self, script):
        """The command that runs a script of `programs/`."""
        if script.endswith(".py"):
            return [sys.executable, HERE / "programs" / script]
        # Node.js must look for packages beside the link that `run` creates, not beside its target.
        links = ["--preserve-symlinks", "--preserve-symlinks-main"]
        return ["node", *links, self.work_dir / "node" / "clients" / "programs" / script]
