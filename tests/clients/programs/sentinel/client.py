"""Finds the master through Sentinels, increments a key there, and reads it from replicas.

`Program` in process.py describes how it is controlled. Its parameters are `client`, `protocol`,
`sentinels`, `name` and `key`. Like an application, it continues after an error.
"""

import asyncio
import json
import sys

import redis
import redis.asyncio.sentinel
import redis.sentinel

PAUSE = 0.05
TIMEOUTS = {"socket_timeout": 1, "socket_connect_timeout": 1}


class Blocking:
    """redis-py without asyncio, in threads."""

    def __init__(self, sentinels, name, options):
        sentinel = redis.sentinel.Sentinel(sentinels, sentinel_kwargs=options, **options)
        self.master, self.replica = sentinel.master_for(name), sentinel.slave_for(name)

    async def increment(self, key):
        await asyncio.to_thread(self.master.incr, key)

    async def read(self, key):
        return await asyncio.to_thread(self.replica.get, key)


class Asynchronous:
    """redis-py with asyncio."""

    def __init__(self, sentinels, name, options):
        sentinel = redis.asyncio.sentinel.Sentinel(sentinels, sentinel_kwargs=options, **options)
        self.master, self.replica = sentinel.master_for(name), sentinel.slave_for(name)

    async def increment(self, key):
        await self.master.incr(key)

    async def read(self, key):
        return await self.replica.get(key)


async def main():
    params = json.loads(sys.argv[1])
    kind = Blocking if params["client"] == "redis-py" else Asynchronous
    sentinels = [tuple(each) for each in params["sentinels"]]
    client = kind(sentinels, params["name"], {"protocol": params["protocol"], **TIMEOUTS})
    counts = {"done": [0], "reads": 0, "errors": 0}
    await increment_and_read(client, params["key"], counts)
    running = asyncio.create_task(repeat_forever(client, params["key"], counts))
    answer({"ready": True})
    while (line := (await asyncio.to_thread(sys.stdin.readline)).strip()) == "progress":
        answer(counts)
    running.cancel()
    if line == "stop":
        answer(counts)


async def repeat_forever(client, key, counts):
    while True:
        await increment_and_read(client, key, counts)
        await asyncio.sleep(PAUSE)


async def increment_and_read(client, key, counts):
    try:
        await client.increment(key)
        counts["done"][0] += 1
        counts["reads"] += await client.read(key) is not None
    except (redis.RedisError, OSError):
        counts["errors"] += 1


def answer(value):
    print(json.dumps(value), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
