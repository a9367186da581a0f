"""One interface for redis-py and redis-cli: `call`, `batch` and `close`."""

import asyncio
import json
import shutil

import redis
import redis.asyncio
from redis.asyncio.retry import Retry as AsyncRetry
from redis.backoff import NoBackoff
from redis.retry import Retry

# In seconds.
REPLY_TIMEOUT = 20
# redis-cli holds this lock while its transaction is open. `load.py` takes it to pause them.
TRANSACTION_LOCK = asyncio.Lock()


class RedisPy:
    """redis-py with its defaults. With `retries` off, it reports every error."""

    errors = redis.RedisError

    def __init__(self, address, protocol, retries):
        options = {} if retries else {"retry": Retry(NoBackoff(), 0)}
        self.client = redis.Redis(*address, protocol=protocol, socket_timeout=REPLY_TIMEOUT, **options)

    async def call(self, *words):
        return await asyncio.to_thread(self.client.execute_command, *words)

    async def batch(self, requests, transaction):
        pipeline = self.client.pipeline(transaction=transaction)
        for words in requests:
            pipeline.execute_command(*words)
        return await asyncio.to_thread(pipeline.execute)

    async def close(self):
        self.client.close()


class RedisPyAsyncio:
    """Like `RedisPy`, with asyncio."""

    errors = redis.RedisError

    def __init__(self, address, protocol, retries):
        options = {} if retries else {"retry": AsyncRetry(NoBackoff(), 0)}
        host, port = address
        self.client = redis.asyncio.Redis(
            host=host, port=port, protocol=protocol, socket_timeout=REPLY_TIMEOUT, **options
        )

    async def call(self, *words):
        return await self.client.execute_command(*words)

    async def batch(self, requests, transaction):
        pipeline = self.client.pipeline(transaction=transaction)
        for words in requests:
            pipeline.execute_command(*words)
        return await pipeline.execute()

    async def close(self):
        await self.client.aclose()


class CliError(Exception):
    """What redis-cli printed instead of a reply."""


class RedisCli:
    """A redis-cli that reads requests from its standard input and prints each reply as JSON.

    It waits for each reply before it sends the next request, even in a batch. Its retries cannot be
    turned off: if the connection fails, it sends the request once more.
    """

    errors = (CliError, OSError)

    def __init__(self, address, protocol, _retries):
        host, port = address
        program = shutil.which("redis-cli") or shutil.which("valkey-cli")
        self.command = [program, f"-{protocol}", "--json", "-h", host, "-p", str(port)]
        self.process = None

    async def call(self, *words):
        return (await self.exchange([words]))[0]

    async def batch(self, requests, transaction):
        if not transaction:
            return await self.exchange(requests)
        async with TRANSACTION_LOCK:
            replies = await self.exchange([("MULTI",), *requests, ("EXEC",)])
        if not isinstance(replies[-1], list):
            raise CliError(f"EXEC: {replies[-1]}")
        return replies[-1]

    async def exchange(self, requests):
        if self.process is None:
            pipe = asyncio.subprocess.PIPE
            self.process = await asyncio.create_subprocess_exec(
                *self.command, stdin=pipe, stdout=pipe, stderr=asyncio.subprocess.STDOUT
            )
        for words in requests:
            line = " ".join(json.dumps(str(word)) for word in words)
            self.process.stdin.write(f"{line}\n".encode())
        replies = []
        for _ in requests:
            line = await asyncio.wait_for(self.process.stdout.readline(), REPLY_TIMEOUT)
            try:
                replies.append(json.loads(line))
            except ValueError:
                replies.append(CliError(line.decode(errors="replace").strip() or "redis-cli ended"))
        for reply in replies:
            if isinstance(reply, CliError):
                raise reply
        return replies

    async def close(self):
        if self.process is not None:
            self.process.kill()
            await self.process.wait()


ADAPTERS = {"redis-py": RedisPy, "redis-py-asyncio": RedisPyAsyncio, "redis-cli": RedisCli}
