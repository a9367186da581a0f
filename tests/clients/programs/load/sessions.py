"""The kinds of sessions in a load, and what each must see. `sessions.mjs` is its twin."""

import asyncio

# A report lists this many error messages and violations at most.
MAX_MESSAGES = 5
BLOCK_SECONDS = 1
LUA = "return redis.call('INCR', KEYS[1])"


class Session:
    """One kind of requests on keys of its own, with the counters for the report."""

    def __init__(self, name, kind, pause, connect):
        self.name = name
        self.kind = kind
        self.pause = pause
        self.connect = connect
        self.stopping = False
        self.ready = asyncio.Event()
        self.done = 0
        self.errors = 0
        self.messages = []
        self.violations = []
        # For each key: the number of acknowledged INCRs, and of INCRs with an unknown result.
        self.counters = {}
        # For queues, whose producer counts from 1: the numbers whose push failed, the last number
        # that was pushed, and the numbers that the consumer received.
        self.unacknowledged = []
        self.last_produced = 0
        self.consumed = []
        self.lost = 0

    async def attempt(self, connection, request):
        """Returns the result of `request`, or None if it failed."""
        try:
            result = await request
        except connection.errors as error:
            self.errors += 1
            self.messages = [*self.messages, f"{type(error).__name__}: {error}"][-MAX_MESSAGES:]
            await asyncio.sleep(0.05)
            return None
        self.done += 1
        self.ready.set()
        await asyncio.sleep(self.pause)
        return result

    def expect(self, condition, violation):
        if not condition:
            self.violations = [*self.violations, violation][:MAX_MESSAGES]

    def report(self):
        fields = ("name", "kind", "done", "errors", "messages", "violations", "counters", "lost")
        queue = ("unacknowledged", "last_produced", "consumed") if self.kind in ("queue", "group") else ()
        return {name: getattr(self, name) for name in (*fields, *queue)}


class Counter:
    """A key that only this session increments."""

    def __init__(self, session):
        self.session = session
        self.key = f"{session.name}:counter"
        self.value = 0
        self.unknown_count = 0
        self.totals = session.counters[self.key] = [0, 0]

    def acknowledged(self, values):
        """An acknowledged INCR adds exactly 1. Each failed INCR before it may have added 1 too."""
        for value in values:
            condition = self.value < value <= self.value + 1 + self.unknown_count
            self.session.expect(condition, f"{value} after {self.value}, {self.unknown_count} unknown")
            self.value, self.unknown_count = value, 0
            self.totals[0] += 1

    def failed(self, times):
        self.unknown_count += times
        self.totals[1] += times


async def single(session):
    """One request after another: INCR, SET, GET."""
    connection, counter, key = session.connect(), Counter(session), f"{session.name}:value"
    while not session.stopping:
        value = await session.attempt(connection, connection.call("INCR", counter.key))
        if value is None:
            counter.failed(1)
            continue
        counter.acknowledged([int(value)])
        if await session.attempt(connection, connection.call("SET", key, value)) is None:
            continue
        found = await session.attempt(connection, connection.call("GET", key))
        session.expect(found is None or int(found) == value, f"{found} read, {value} written")
    await connection.close()


async def script(session):
    """Runs a script by its SHA-1. Loads it again after an error, as the server may be another."""
    connection, counter, sha = session.connect(), Counter(session), None
    while not session.stopping:
        if sha is None:
            sha = await session.attempt(connection, connection.call("SCRIPT", "LOAD", LUA))
            continue
        request = connection.call("EVALSHA", sha, 1, counter.key)
        value = await session.attempt(connection, request)
        if value is None:
            counter.failed(1)
            sha = None
        else:
            counter.acknowledged([int(value)])
    await connection.close()


async def pipeline(session):
    await batches(session, transaction=False)


async def multi(session):
    await batches(session, transaction=True)


async def batches(session, transaction):
    """Three INCR and a GET at once."""
    connection, counter = session.connect(), Counter(session)
    requests = [("INCR", counter.key)] * 3 + [("GET", counter.key)]
    while not session.stopping:
        replies = await session.attempt(connection, connection.batch(requests, transaction))
        if replies is None:
            counter.failed(3)
            continue
        values = [int(reply) for reply in replies]
        counter.acknowledged(values[:3])
        session.expect(values[3] == values[2], f"{values[3]} read, {values[2]} written")
    await connection.close()


async def queue(session):
    """One connection pushes numbers, another waits for them with BLPOP."""
    key = f"{session.name}:list"

    async def take(consumer):
        reply = await session.attempt(consumer, consumer.call("BLPOP", key, BLOCK_SECONDS))
        numbers = [] if reply is None else [int(flat(reply)[-1])]
        session.consumed += numbers
        return bool(numbers)

    await produce_and_consume(session, ("RPUSH", key), take)


async def group(session):
    """One connection adds numbers to a stream, another waits for them with XREADGROUP."""
    key = f"{session.name}:stream"
    creator = session.connect()
    await creator.call("XGROUP", "CREATE", key, "group", "0", "MKSTREAM")
    await creator.close()
    block = ("COUNT", 10, "BLOCK", BLOCK_SECONDS * 1000, "STREAMS", key, ">")

    async def take(consumer):
        words = ("XREADGROUP", "GROUP", "group", "me", *block)
        reply = flat(await session.attempt(consumer, consumer.call(*words)))
        entries = [(reply[at - 1], int(reply[at + 1])) for at in positions(reply, "n")]
        session.consumed += [number for _, number in entries]
        if entries:
            ids = [entry_id for entry_id, _ in entries]
            await session.attempt(consumer, consumer.call("XACK", key, "group", *ids))
        return bool(entries)

    await produce_and_consume(session, ("XADD", key, "*", "n"), take)


async def produce_and_consume(session, put, take):
    async def produce():
        producer = session.connect()
        while not session.stopping:
            session.last_produced += 1
            if await session.attempt(producer, producer.call(*put, session.last_produced)) is None:
                session.unacknowledged.append(session.last_produced)
        await producer.close()

    async def consume():
        consumer = session.connect()
        while not producing.done():
            await take(consumer)
        # Drain the queue, until a request returns nothing without having failed.
        errors = -1
        while await take(consumer) or errors != session.errors:
            errors = session.errors
        await consumer.close()

    producing = asyncio.create_task(produce())
    await asyncio.gather(producing, consume())


async def idempotent(session):
    """SET and GET, which a library may repeat without harm. Counts the writes that get lost."""
    connection, key, sequence, stored = session.connect(), f"{session.name}:value", 0, 0
    while not session.stopping:
        sequence += 1
        if await session.attempt(connection, connection.call("SET", key, sequence)) is not None:
            stored = sequence
        found = await session.attempt(connection, call_or_zero(connection, "GET", key))
        if found is not None and found < stored:
            session.lost += stored - found
            stored = found
    await connection.close()


async def call_or_zero(connection, *words):
    """The reply as a number, or 0 for null."""
    return int(await connection.call(*words) or 0)


def flat(reply):
    """All strings and numbers of a reply as one list, which is the same for RESP2 and RESP3."""
    if isinstance(reply, dict):
        reply = [each for pair in reply.items() for each in pair]
    if isinstance(reply, (list, tuple)):
        return [leaf for each in reply for leaf in flat(each)]
    if isinstance(reply, bytes):
        return [reply.decode()]
    return [] if reply is None else [reply]


def positions(words, expected):
    return [at for at, word in enumerate(words) if word == expected]


KINDS = {each.__name__: each for each in (single, script, pipeline, multi, queue, group, idempotent)}
