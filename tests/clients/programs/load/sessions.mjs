// The kinds of sessions in a load. `sessions.py` is its twin, and has the comments.

import { setTimeout as sleep } from "node:timers/promises";

const MAX_MESSAGES = 5;
const BLOCK_SECONDS = 1;
const LUA = "return redis.call('INCR', KEYS[1])";

export class Session {
  constructor(name, kind, pause, connect) {
    Object.assign(this, { name, kind, pause, connect });
    Object.assign(this, { done: 0, errors: 0, messages: [], violations: [], counters: {}, lost: 0 });
    Object.assign(this, { unacknowledged: [], last_produced: 0, consumed: [], stopping: false });
    this.ready = new Promise((resolve) => (this.markReady = resolve));
  }

  // Returns the result of `request`, or null if it failed.
  async attempt(request) {
    let result;
    try {
      result = await request();
    } catch (error) {
      this.errors += 1;
      this.messages = [...this.messages, `${error.name}: ${error.message}`].slice(-MAX_MESSAGES);
      await sleep(50);
      return null;
    }
    this.done += 1;
    this.markReady();
    await sleep(this.pause * 1000);
    return result;
  }

  expect(condition, violation) {
    if (!condition) this.violations = [...this.violations, violation].slice(0, MAX_MESSAGES);
  }

  report() {
    const { name, kind, done, errors, messages, violations, counters, lost } = this;
    const { unacknowledged, last_produced, consumed } = this;
    const fields = { name, kind, done, errors, messages, violations, counters, lost };
    const queue = { unacknowledged, last_produced, consumed };
    return ["queue", "group"].includes(kind) ? { ...fields, ...queue } : fields;
  }
}

class Counter {
  constructor(session) {
    this.session = session;
    this.key = `${session.name}:counter`;
    this.value = 0;
    this.unknownCount = 0;
    this.totals = session.counters[this.key] = [0, 0];
  }

  acknowledged(values) {
    for (const value of values) {
      const condition = this.value < value && value <= this.value + 1 + this.unknownCount;
      this.session.expect(condition, `${value} after ${this.value}, ${this.unknownCount} unknown`);
      this.value = value;
      this.unknownCount = 0;
      this.totals[0] += 1;
    }
  }

  failed(times) {
    this.unknownCount += times;
    this.totals[1] += times;
  }
}

async function single(session) {
  const connection = session.connect();
  const counter = new Counter(session);
  const key = `${session.name}:value`;
  while (!session.stopping) {
    const value = await session.attempt(() => connection.call("INCR", counter.key));
    if (value === null) {
      counter.failed(1);
      continue;
    }
    counter.acknowledged([Number(value)]);
    if ((await session.attempt(() => connection.call("SET", key, value))) === null) continue;
    const found = await session.attempt(() => connection.call("GET", key));
    session.expect(found === null || Number(found) === value, `${found} read, ${value} written`);
  }
  await connection.close();
}

async function script(session) {
  const connection = session.connect();
  const counter = new Counter(session);
  let sha = null;
  while (!session.stopping) {
    if (sha === null) {
      sha = await session.attempt(() => connection.call("SCRIPT", "LOAD", LUA));
      continue;
    }
    const value = await session.attempt(() => connection.call("EVALSHA", sha, 1, counter.key));
    if (value === null) {
      counter.failed(1);
      sha = null;
    } else {
      counter.acknowledged([Number(value)]);
    }
  }
  await connection.close();
}

async function batches(session, transaction) {
  const connection = session.connect();
  const counter = new Counter(session);
  const requests = [...Array(3).fill(["INCR", counter.key]), ["GET", counter.key]];
  while (!session.stopping) {
    const replies = await session.attempt(() => connection.batch(requests, transaction));
    if (replies === null) {
      counter.failed(3);
      continue;
    }
    const values = replies.map(Number);
    counter.acknowledged(values.slice(0, 3));
    session.expect(values[3] === values[2], `${values[3]} read, ${values[2]} written`);
  }
  await connection.close();
}

async function queue(session) {
  const key = `${session.name}:list`;
  const take = async (consumer) => {
    const reply = await session.attempt(() => consumer.call("BLPOP", key, BLOCK_SECONDS));
    if (reply !== null) session.consumed.push(Number(flat(reply).at(-1)));
    return reply !== null;
  };
  await produceAndConsume(session, ["RPUSH", key], take);
}

async function group(session) {
  const key = `${session.name}:stream`;
  const creator = session.connect();
  await creator.call("XGROUP", "CREATE", key, "group", "0", "MKSTREAM");
  await creator.close();
  const block = ["COUNT", 10, "BLOCK", BLOCK_SECONDS * 1000, "STREAMS", key, ">"];
  const take = async (consumer) => {
    const words = ["XREADGROUP", "GROUP", "group", "me", ...block];
    const reply = flat(await session.attempt(() => consumer.call(...words)));
    const at = reply.flatMap((word, index) => (word === "n" ? [index] : []));
    session.consumed.push(...at.map((index) => Number(reply[index + 1])));
    const ids = at.map((index) => reply[index - 1]);
    if (ids.length > 0) await session.attempt(() => consumer.call("XACK", key, "group", ...ids));
    return ids.length > 0;
  };
  await produceAndConsume(session, ["XADD", key, "*", "n"], take);
}

async function produceAndConsume(session, put, take) {
  let producing = true;
  const produce = async () => {
    const producer = session.connect();
    while (!session.stopping) {
      const number = ++session.last_produced;
      const reply = await session.attempt(() => producer.call(...put, number));
      if (reply === null) session.unacknowledged.push(number);
    }
    await producer.close();
    producing = false;
  };
  const consume = async () => {
    const consumer = session.connect();
    while (producing) await take(consumer);
    let errors = -1;
    while ((await take(consumer)) || errors !== session.errors) errors = session.errors;
    await consumer.close();
  };
  await Promise.all([produce(), consume()]);
}

async function idempotent(session) {
  const connection = session.connect();
  const key = `${session.name}:value`;
  let stored = 0;
  for (let sequence = 1; !session.stopping; sequence++) {
    const reply = await session.attempt(() => connection.call("SET", key, sequence));
    if (reply !== null) stored = sequence;
    const found = await session.attempt(async () => Number(await connection.call("GET", key)));
    if (found !== null && found < stored) {
      session.lost += stored - found;
      stored = found;
    }
  }
  await connection.close();
}

function flat(reply) {
  if (reply === null || reply === undefined) return [];
  if (reply instanceof Map) return flat([...reply]);
  if (Array.isArray(reply)) return reply.flatMap(flat);
  if (typeof reply === "object" && !Buffer.isBuffer(reply)) return flat(Object.entries(reply));
  return [typeof reply === "number" ? reply : String(reply)];
}

export const KINDS = {
  single,
  script,
  pipeline: (session) => batches(session, false),
  multi: (session) => batches(session, true),
  queue,
  group,
  idempotent,
};
