"""The features of redis-cli."""

import json
import pathlib
import re
import subprocess
import tempfile

from common import LUA, PARAMS, TIMEOUT, equal, key, large_value, run_features, wait_until, when_blocked

CLI = [PARAMS["cli"], f"-{PARAMS['protocol']}", "-h", PARAMS["host"], "-p", str(PARAMS["port"])]


def start(*words):
    pipe = subprocess.PIPE
    return subprocess.Popen([*CLI, *map(str, words)], stdin=pipe, stdout=pipe, text=True)


def cli(*words, stdin=None):
    """Returns the reply to `words`, or a list of the replies to the requests in `stdin`."""
    command = [*CLI, "--json", *map(str, words)]
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT * 2)
    replies = [json.loads(line) for line in result.stdout.splitlines()]
    return replies if stdin else replies[0]


def unblock(*words):
    def blocked_clients():
        info = subprocess.run([*CLI, "INFO", "clients"], capture_output=True, text=True, timeout=TIMEOUT).stdout
        return int(re.search(r"^blocked_clients:(\d+)", info, re.MULTILINE)[1])

    when_blocked(blocked_clients, lambda: cli(*words))


def pipelines():
    """pipeline of 1000"""
    requests = [f"SET {key('many')}:{number} {number}\r\n" for number in range(1000)]
    command = [*CLI, "--pipe"]
    result = subprocess.run(command, input="".join(requests), capture_output=True, text=True, timeout=TIMEOUT)
    equal("errors: 0, replies: 1000" in result.stdout, True)
    equal(cli("GET", f"{key('many')}:999"), "999")


def transactions():
    """MULTI, EXEC and a WATCH that fails"""
    name = key("t")
    replies = cli(stdin=f"MULTI\nSET {name} 1\nINCR {name}\nEXEC\n")
    equal(replies, ["OK", "QUEUED", "QUEUED", ["OK", 2]])
    with start() as watching:
        def send(*lines):
            watching.stdin.write("".join(line + "\n" for line in lines))
            watching.stdin.flush()
            return [watching.stdout.readline().strip() for _ in lines]

        equal(send(f"WATCH {name}"), ["OK"])
        cli("SET", name, 7)
        equal(send("MULTI", f"INCR {name}", "EXEC", f"GET {name}"), ["OK", "QUEUED", "", "7"])
        watching.stdin.close()


def scripts():
    """EVAL, EVALSHA, SCRIPT LOAD"""
    equal(cli("EVAL", LUA, 1, key("lua"), "a"), [2, "a"])
    sha = cli("SCRIPT", "LOAD", LUA)
    equal(cli("EVALSHA", sha, 1, key("lua"), "b"), [4, "b"])
    equal(cli("SCRIPT", "EXISTS", sha, "0" * 40), [1, 0])


def messages():
    """pub/sub with patterns"""
    with start("SUBSCRIBE", key("news")) as plain, start("PSUBSCRIBE", key("n*")) as matched:
        equal([plain.stdout.readline().strip() for _ in range(3)], ["subscribe", key("news"), "1"])
        equal([matched.stdout.readline().strip() for _ in range(3)], ["psubscribe", key("n*"), "1"])
        equal(cli("PUBLISH", key("news"), "hello"), 2)
        equal([plain.stdout.readline().strip() for _ in range(3)], ["message", key("news"), "hello"])
        expected = ["pmessage", key("n*"), key("news"), "hello"]
        equal([matched.stdout.readline().strip() for _ in range(4)], expected)
        plain.kill()
        matched.kill()
    wait_until(lambda: cli("PUBLISH", key("news"), "nobody") == 0)


def streams():
    """XADD, XREAD BLOCK, XREADGROUP BLOCK"""
    stream, block = key("stream"), ("BLOCK", TIMEOUT * 1000, "STREAMS")
    unblock("XADD", stream, "*", "n", 1)
    equal(fields(cli("XREAD", *block, stream, "$")), [["n", "1"]])
    cli("XGROUP", "CREATE", stream, "group", "$")
    unblock("XADD", stream, "*", "n", 2)
    equal(fields(cli("XREADGROUP", "GROUP", "group", "me", *block, stream, ">")), [["n", "2"]])
    equal(cli("XACK", stream, "group", cli("XRANGE", stream, "-", "+")[-1][0]), 1)
    expiring = ("BLOCK", 50, "STREAMS", stream, ">")
    equal(cli("XREADGROUP", "GROUP", "group", "me", *expiring), None)


def fields(reply):
    pairs = reply.items() if isinstance(reply, dict) else reply
    return [words for _, entries in pairs for _, words in entries]


def scan():
    """SCAN over all keys"""
    command = [*CLI, "--scan", "--pattern", "scanned:*"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT * 2)
    equal(len(set(result.stdout.split())), PARAMS["keys"])


def blocking():
    """BLPOP with and without a result"""
    equal(cli("BLPOP", key("list"), 0.2), None)
    unblock("RPUSH", key("list"), "here")
    equal(cli("BLPOP", key("list"), TIMEOUT), [key("list"), "here"])


def tracking():
    """client-side caching by CLIENT TRACKING"""
    name = key("tracked")
    with start("--show-pushes", "yes") as tracked:
        def send(line):
            tracked.stdin.write(line + "\n")
            tracked.stdin.flush()
            return tracked.stdout.readline().strip()

        equal([send(f"SET {name} 1"), send("CLIENT TRACKING ON"), send(f"GET {name}")], ["OK", "OK", "1"])
        cli("SET", name, 2)
        replies = [send("PING"), *(tracked.stdout.readline().strip() for _ in range(2))]
        equal(replies, ["invalidate", name, "PONG"])
        tracked.stdin.close()


def large_values():
    """a value of 100 MB"""
    value = large_value()
    with tempfile.TemporaryDirectory() as directory:
        file = pathlib.Path(directory) / "value"
        file.write_bytes(value)
        with file.open("rb") as source:
            subprocess.run([*CLI, "-x", "SET", key("large")], stdin=source, check=True, timeout=TIMEOUT * 2)
        result = subprocess.run([*CLI, "GET", key("large")], capture_output=True, timeout=TIMEOUT * 2)
    # redis-cli appends a newline.
    equal(result.stdout[:-1] == value, True)
    cli("UNLINK", key("large"))


FEATURES = [pipelines, transactions, scripts, messages, streams, scan, blocking]
if PARAMS["protocol"] == 3:
    # Push messages need RESP3. The protocol version makes no difference for a large value.
    FEATURES += [tracking, large_values]
run_features(FEATURES)
