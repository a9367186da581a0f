"""The features of redis-py with asyncio."""

import asyncio
import functools
import time

import redis.asyncio as redis

from common import LARGE_VALUE_BYTES, LUA, PARAMS, TIMEOUT, equal, key, large_value, run_features, stream_fields


def connect(**options):
    options = {"protocol": PARAMS["protocol"], "decode_responses": True, **options}
    return redis.Redis(host=PARAMS["host"], port=PARAMS["port"], socket_timeout=TIMEOUT, **options)


def feature(coroutine):
    """Turns a coroutine into a plain function that runs it with a new client."""

    @functools.wraps(coroutine)
    def run():
        async def with_client():
            async with connect() as client:
                await coroutine(client)

        asyncio.run(with_client())

    return run


async def unblock(blocked, write):
    """Awaits `write` once the server has a blocked client. Returns the result of `blocked`."""

    async def write_when_blocked():
        async with connect() as other:
            while (await other.info("clients"))["blocked_clients"] == 0:
                await asyncio.sleep(0.01)
        await write

    return (await asyncio.gather(blocked, write_when_blocked()))[0]


@feature
async def pipelines(client):
    """pipeline of 1000"""
    async with client.pipeline(transaction=False) as pipeline:
        for number in range(500):
            pipeline.set(key(f"many:{number}"), number).get(key(f"many:{number}"))
        replies = await pipeline.execute()
    equal(replies[1::2], [str(number) for number in range(500)])


@feature
async def transactions(client):
    """MULTI, EXEC and a WATCH that fails"""
    async with client.pipeline(transaction=True) as pipeline:
        equal(await pipeline.set(key("t"), 1).incr(key("t")).execute(), [True, 2])
        await pipeline.watch(key("t"))
        await client.set(key("t"), 7)
        pipeline.multi()
        pipeline.incr(key("t"))
        try:
            await pipeline.execute()
        except redis.WatchError:
            pass
        else:
            raise AssertionError("EXEC succeeded although the watched key was changed")

    async def double(pipeline):
        value = int(await pipeline.get(key("t")))
        pipeline.multi()
        pipeline.set(key("t"), value * 2)

    await client.transaction(double, key("t"))
    equal(await client.get(key("t")), "14")


@feature
async def scripts(client):
    """EVAL, EVALSHA, SCRIPT LOAD"""
    equal(await client.eval(LUA, 1, key("lua"), "a"), [2, "a"])
    sha = await client.script_load(LUA)
    equal(await client.evalsha(sha, 1, key("lua"), "b"), [4, "b"])
    equal(await client.script_exists(sha, "0" * 40), [True, False])
    script = client.register_script(LUA + " -- registered")
    equal(await script(keys=[key("lua")], args=["c"]), [6, "c"])
    async with client.lock(key("lock"), timeout=TIMEOUT):
        equal(await client.lock(key("lock"), blocking=False).acquire(), False)


@feature
async def messages(client):
    """pub/sub with patterns, unsubscribe"""
    async with client.pubsub() as pubsub:
        await pubsub.subscribe(key("news"))
        await pubsub.psubscribe(key("n*"))
        kinds = [(await pubsub.get_message(timeout=TIMEOUT))["type"] for _ in range(2)]
        equal(kinds, ["subscribe", "psubscribe"])
        equal(await client.publish(key("news"), "hello"), 2)
        received = [await pubsub.get_message(timeout=TIMEOUT) for _ in range(2)]
        expected = [("message", "hello"), ("pmessage", "hello")]
        equal(sorted((each["type"], each["data"]) for each in received), expected)
        await pubsub.unsubscribe()
        await pubsub.punsubscribe()
        kinds = [(await pubsub.get_message(timeout=TIMEOUT))["type"] for _ in range(2)]
        equal(kinds, ["unsubscribe", "punsubscribe"])
        equal(await client.publish(key("news"), "nobody"), 0)


@feature
async def streams(client):
    """XADD, XREAD BLOCK, XREADGROUP BLOCK"""
    stream, block = key("stream"), TIMEOUT * 1000
    async with connect() as other:
        found = await unblock(client.xread({stream: "$"}, block=block), other.xadd(stream, {"n": 1}))
        equal(stream_fields(found), [{"n": "1"}])
        await client.xgroup_create(stream, "group", "$")
        waiting = client.xreadgroup("group", "me", {stream: ">"}, block=block)
        equal(stream_fields(await unblock(waiting, other.xadd(stream, {"n": 2}))), [{"n": "2"}])
    last = (await client.xrange(stream))[-1][0]
    equal(await client.xack(stream, "group", last), 1)
    equal(stream_fields(await client.xreadgroup("group", "me", {stream: ">"}, block=50)), [])


@feature
async def scan(client):
    """SCAN over all keys"""
    found = {name async for name in client.scan_iter(match="scanned:*")}
    equal(len(found), PARAMS["keys"])


@feature
async def blocking(client):
    """BLPOP with and without a result"""
    started = time.monotonic()
    equal(await client.blpop([key("list")], timeout=0.2), None)
    equal(time.monotonic() - started > 0.15, True)
    async with connect() as other:
        waiting = client.blpop([key("list")], timeout=TIMEOUT)
        found = await unblock(waiting, other.rpush(key("list"), "here"))
    equal(list(found), [key("list"), "here"])


@feature
async def tracking(client):
    """client-side caching by CLIENT TRACKING"""
    # Only a RESP2 connection receives invalidations as pub/sub messages.
    listener = connect(protocol=2, client_name=key("listener"))
    async with listener, listener.pubsub(ignore_subscribe_messages=True) as pubsub:
        await pubsub.subscribe("__redis__:invalidate")
        await pubsub.get_message(timeout=TIMEOUT)
        clients = await client.client_list()
        (listener_id,) = [each["id"] for each in clients if each["name"] == key("listener")]
        async with connect(single_connection_client=True) as tracked:
            await tracked.set(key("tracked"), 1)
            await tracked.execute_command("CLIENT", "TRACKING", "ON", "REDIRECT", listener_id)
            equal(await tracked.get(key("tracked")), "1")
            await client.set(key("tracked"), 2)
            equal((await pubsub.get_message(timeout=TIMEOUT))["data"], [key("tracked")])


@feature
async def large_values(_):
    """a value of 100 MB"""
    value = large_value()
    async with connect(decode_responses=False) as raw:
        await raw.set(key("large"), value)
        equal(await raw.strlen(key("large")), LARGE_VALUE_BYTES)
        equal(await raw.get(key("large")) == value, True)
        await raw.unlink(key("large"))


run_features([pipelines, transactions, scripts, messages, streams, scan, blocking, tracking, large_values])
