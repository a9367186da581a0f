"""The programs that use the client libraries."""

import contextlib
import json
import os
import pathlib
import queue
import subprocess
import threading

from testbed import TIMEOUT

# In seconds. Before a program answers, it may have to start, or to wait for its last requests.
ANSWER_TIMEOUT = 2 * TIMEOUT
# The state in /proc/net/tcp.
ESTABLISHED = "01"


class Program:
    """A process that uses a client library until the `with` block ends.

    Its only argument is `params` as JSON. It prints `{"ready": true}` once it works. Then it reads
    lines, and answers each with a line of JSON: `progress` with its counters, `report` with all
    results so far, and `stop` with the final results, after which it exits.
    """

    def __init__(self, name, command, params):
        self.name = name
        self.process = subprocess.Popen(
            # Real clients run on other machines, and take no CPU time from the nodes.
            ["nice", "-n", "5", *command, json.dumps(params)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.answers = queue.Queue()
        threading.Thread(target=self.read_output, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def read_output(self):
        for line in self.process.stdout:
            if line.startswith("{"):
                self.answers.put(json.loads(line))
            else:
                print(f"# {self.name}: {line}", end="", flush=True)
        self.answers.put(None)

    def next_answer(self):
        try:
            answer = self.answers.get(timeout=ANSWER_TIMEOUT)
        except queue.Empty:
            raise TimeoutError(f"{self.name} did not answer for {ANSWER_TIMEOUT} s") from None
        if answer is None:
            raise RuntimeError(f"{self.name} exited with {self.process.wait()}")
        return answer

    def request(self, line):
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()
        return self.next_answer()

    def pids(self):
        """The ids of this process and of all its descendants."""
        pids = [self.process.pid]
        for pid in pids:
            for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
                # A thread may end meanwhile.
                with contextlib.suppress(FileNotFoundError):
                    pids += map(int, (task / "children").read_text().split())
        return pids

    def connections(self, remote_ports):
        """The open connections to any of `remote_ports`, each as local port and socket inode."""
        files = set()
        for pid in self.pids():
            for fd in pathlib.Path(f"/proc/{pid}/fd").iterdir():
                with contextlib.suppress(FileNotFoundError):
                    files.add(os.readlink(fd))
        connections = set()
        for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:]:
            columns = line.split()
            local, remote = (int(address.split(":")[1], 16) for address in columns[1:3])
            if remote in remote_ports and columns[3] == ESTABLISHED and f"socket:[{columns[9]}]" in files:
                connections.add((local, columns[9]))
        return connections
