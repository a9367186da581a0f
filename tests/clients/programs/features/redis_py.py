"""The features of redis-py."""

import time

import redis
from redis.cache import CacheConfig

from common import (
    LARGE_VALUE_BYTES,
    LUA,
    PARAMS,
    TIMEOUT,
    Skipped,
    equal,
    key,
    large_value,
    run_features,
    stream_fields,
    wait_until,
    when_blocked,
)


def connect(**options):
    options = {"protocol": PARAMS["protocol"], "decode_responses": True, **options}
    return redis.Redis(PARAMS["host"], PARAMS["port"], socket_timeout=TIMEOUT, **options)


client = connect()


def unblock(write, *arguments):
    other = connect()
    return when_blocked(lambda: other.info("clients")["blocked_clients"], lambda: write(*arguments))


def pipelines():
    """pipeline of 1000"""
    pipeline = client.pipeline(transaction=False)
    for number in range(500):
        pipeline.set(key(f"many:{number}"), number).get(key(f"many:{number}"))
    equal(pipeline.execute()[1::2], [str(number) for number in range(500)])


def transactions():
    """MULTI, EXEC and a WATCH that fails"""
    with client.pipeline(transaction=True) as pipeline:
        equal(pipeline.set(key("t"), 1).incr(key("t")).execute(), [True, 2])
        pipeline.watch(key("t"))
        client.set(key("t"), 7)
        pipeline.multi()
        pipeline.incr(key("t"))
        try:
            pipeline.execute()
        except redis.WatchError:
            pass
        else:
            raise AssertionError("EXEC succeeded although the watched key was changed")

    def double(pipeline):
        value = int(pipeline.get(key("t")))
        pipeline.multi()
        pipeline.set(key("t"), value * 2)

    client.transaction(double, key("t"))
    equal(client.get(key("t")), "14")


def scripts():
    """EVAL, EVALSHA, SCRIPT LOAD"""
    equal(client.eval(LUA, 1, key("lua"), "a"), [2, "a"])
    sha = client.script_load(LUA)
    equal(client.evalsha(sha, 1, key("lua"), "b"), [4, "b"])
    equal(client.script_exists(sha, "0" * 40), [True, False])
    script = client.register_script(LUA + " -- registered")
    equal(script(keys=[key("lua")], args=["c"]), [6, "c"])
    with client.lock(key("lock"), timeout=TIMEOUT):
        equal(client.lock(key("lock"), blocking=False).acquire(), False)


def messages():
    """pub/sub with patterns, unsubscribe"""
    with client.pubsub(ignore_subscribe_messages=False) as pubsub:
        pubsub.subscribe(key("news"))
        pubsub.psubscribe(key("n*"))
        kinds = [pubsub.get_message(timeout=TIMEOUT)["type"] for _ in range(2)]
        equal(kinds, ["subscribe", "psubscribe"])
        equal(client.publish(key("news"), "hello"), 2)
        received = [pubsub.get_message(timeout=TIMEOUT) for _ in range(2)]
        equal(sorted((m["type"], m["data"]) for m in received), [("message", "hello"), ("pmessage", "hello")])
        pubsub.unsubscribe()
        pubsub.punsubscribe()
        kinds = [pubsub.get_message(timeout=TIMEOUT)["type"] for _ in range(2)]
        equal(kinds, ["unsubscribe", "punsubscribe"])
        equal(client.publish(key("news"), "nobody"), 0)


def streams():
    """XADD, XREAD BLOCK, XREADGROUP BLOCK"""
    stream = key("stream")
    writer = unblock(connect().xadd, stream, {"n": 1})
    equal(stream_fields(client.xread({stream: "$"}, block=TIMEOUT * 1000)), [{"n": "1"}])
    writer.join()
    client.xgroup_create(stream, "group", "$")
    writer = unblock(connect().xadd, stream, {"n": 2})
    found = client.xreadgroup("group", "me", {stream: ">"}, block=TIMEOUT * 1000)
    equal(stream_fields(found), [{"n": "2"}])
    writer.join()
    equal(client.xack(stream, "group", client.xrange(stream)[-1][0]), 1)
    equal(stream_fields(client.xreadgroup("group", "me", {stream: ">"}, block=50)), [])


def scan():
    """SCAN over all keys"""
    found = set(client.scan_iter(match="scanned:*"))
    equal(len(found), PARAMS["keys"])


def blocking():
    """BLPOP with and without a result"""
    started = time.monotonic()
    equal(client.blpop([key("list")], timeout=0.2), None)
    equal(time.monotonic() - started > 0.15, True)
    writer = unblock(connect().rpush, key("list"), "here")
    equal(list(client.blpop([key("list")], timeout=TIMEOUT)), [key("list"), "here"])
    writer.join()


def tracking():
    """client-side caching by CLIENT TRACKING"""
    # Only a RESP2 connection receives invalidations as pub/sub messages.
    listener = connect(protocol=2, client_name=key("listener"))
    with listener.pubsub(ignore_subscribe_messages=True) as pubsub:
        pubsub.subscribe("__redis__:invalidate")
        pubsub.get_message(timeout=TIMEOUT)
        (listener_id,) = [c["id"] for c in client.client_list() if c["name"] == key("listener")]
        with connect(single_connection_client=True) as tracked:
            tracked.set(key("tracked"), 1)
            tracked.execute_command("CLIENT", "TRACKING", "ON", "REDIRECT", listener_id)
            equal(tracked.get(key("tracked")), "1")
            client.set(key("tracked"), 2)
            equal(pubsub.get_message(timeout=TIMEOUT)["data"], [key("tracked")])


def caching():
    """client-side caching by CacheConfig"""
    version = client.info("server")["redis_version"]
    if [int(part) for part in version.split(".")] < [7, 4]:
        raise Skipped(f"redis-py requires Redis 7.4, not {version}")
    with connect(cache_config=CacheConfig()) as cached:
        client.set(key("cached"), 1)
        equal([cached.get(key("cached")) for _ in range(2)], ["1", "1"])
        equal(cached.get_cache().size, 1)
        client.set(key("cached"), 2)
        wait_until(lambda: cached.get(key("cached")) == "2")


def large_values():
    """a value of 100 MB"""
    value = large_value()
    raw = connect(decode_responses=False)
    raw.set(key("large"), value)
    equal(raw.strlen(key("large")), LARGE_VALUE_BYTES)
    equal(raw.get(key("large")) == value, True)
    raw.unlink(key("large"))


FEATURES = [pipelines, transactions, scripts, messages, streams, scan, blocking, tracking]
if PARAMS["protocol"] == 3:
    # The cache needs RESP3. The protocol version makes no difference for a large value.
    FEATURES += [caching, large_values]
run_features(FEATURES)
