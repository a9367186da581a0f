"""The memory limit of a container, with cgroups of either version. Needs `tests/testbed/with-cgroup`."""

import os
import tempfile
from pathlib import Path


class MemoryGroup:
    def __init__(self, limit: int) -> None:
        self.path = Path(tempfile.mkdtemp(dir=os.environ["HIVE_TEST_CGROUP"]))
        self.is_version_2 = (self.path / "memory.max").exists()
        (self.path / ("memory.max" if self.is_version_2 else "memory.limit_in_bytes")).write_text(str(limit))
        # As under the kubelet, nothing is swapped, and version 2 kills all processes of a container together.
        settings = {"swappiness": 0, "memsw.limit_in_bytes": limit, "swap.max": 0, "oom.group": 1}
        for name, value in settings.items():
            if (file := self.path / f"memory.{name}").exists():
                file.write_text(str(value))

    def launcher(self) -> list[str]:
        """The words that run a command in this group."""
        return ["sh", "-ec", 'echo $$ >"$0"; exec "$@"', str(self.path / "cgroup.procs")]

    def counter(self, file: str, name: str) -> int:
        return int(dict(map(str.split, (self.path / file).read_text().splitlines()))[name])

    def has_oom_kill(self) -> bool:
        return self.counter("memory.events" if self.is_version_2 else "memory.oom_control", "oom_kill") > 0

    def used_bytes(self) -> int:
        """Without cached files, which the kernel drops before it kills anything."""
        return self.counter("memory.stat", "anon" if self.is_version_2 else "rss")
