// The features of node-redis.

import { BasicClientSideCache, RESP_TYPES, WatchError, createClient, defineScript } from "redis";
import {
  Inbox, LARGE_VALUE_BYTES, LUA, TIMEOUT, equal, key, largeValue, params, runFeatures, unblock, waitUntil,
} from "./common.mjs";

const url = `redis://${params.host}:${params.port}`;

async function connect(options = {}) {
  const connection = createClient({ url, RESP: params.protocol, ...options });
  connection.on("error", (error) => console.error(error));
  await connection.connect();
  return connection;
}

const client = await connect();
const other = await connect();

async function pipelines() {
  const requests = [];
  for (let n = 0; n < 500; n++) {
    requests.push(client.set(key(`many:${n}`), n), client.get(key(`many:${n}`)));
  }
  const replies = await Promise.all(requests);
  equal(replies.filter((_, at) => at % 2), [...Array(500).keys()].map(String));
}

async function transactions() {
  equal(await client.multi().set(key("t"), 1).incr(key("t")).exec(), ["OK", 2]);
  const separate = await connect();
  await separate.watch(key("t"));
  await client.set(key("t"), 7);
  const failed = await separate.multi().incr(key("t")).exec().catch((error) => error);
  equal(failed instanceof WatchError, true);
  await separate.watch(key("t"));
  equal(await separate.multi().incr(key("t")).exec(), [8]);
  separate.destroy();
}

async function scripts() {
  const withArgument = (argument) => ({ keys: [key("lua")], arguments: [argument] });
  equal(await client.eval(LUA, withArgument("a")), [2, "a"]);
  const sha = await client.scriptLoad(LUA);
  equal(await client.evalSha(sha, withArgument("b")), [4, "b"]);
  equal(await client.scriptExists([sha, "0".repeat(40)]), [1, 0]);
  const counted = defineScript({
    NUMBER_OF_KEYS: 1,
    SCRIPT: `${LUA} -- defined`,
    parseCommand: (parser, name, argument) => {
      parser.pushKey(name);
      parser.push(argument);
    },
    transformReply: (reply) => reply,
  });
  const separate = await connect({ scripts: { counted } });
  equal(await separate.counted(key("lua"), "c"), [6, "c"]);
  equal(await separate.counted(key("lua"), "d"), [8, "d"]);
  separate.destroy();
}

async function messages() {
  const listener = await connect();
  const [plain, matched] = [new Inbox(), new Inbox()];
  await listener.subscribe(key("news"), plain.put);
  await listener.pSubscribe(key("n*"), matched.put);
  equal(await client.publish(key("news"), "hello"), 2);
  equal(await plain.take(), ["hello", key("news")]);
  equal(await matched.take(), ["hello", key("news")]);
  await listener.unsubscribe();
  await listener.pUnsubscribe();
  equal(await client.publish(key("news"), "nobody"), 0);
  // Without subscriptions, the connection accepts all commands again. With RESP2, node-redis then
  // returns a buffer.
  equal(String(await listener.set(key("after"), 1)), "OK");
  listener.destroy();
}

async function streams() {
  const [name, BLOCK] = [key("stream"), TIMEOUT * 1000];
  const add = (n) => () => other.xAdd(name, "*", { n: String(n) });
  const fields = (reply) => reply.flatMap(({ messages }) => messages.map((each) => ({ ...each.message })));
  equal(fields(await unblock(client.xRead({ key: name, id: "$" }, { BLOCK }), other, add(1))), [{ n: "1" }]);
  await client.xGroupCreate(name, "group", "$");
  const undelivered = { key: name, id: ">" };
  equal(fields(await unblock(client.xReadGroup("group", "me", undelivered, { BLOCK }), other, add(2))), [{ n: "2" }]);
  const entries = await client.xRange(name, "-", "+");
  equal(await client.xAck(name, "group", entries.at(-1).id), 1);
  equal(await client.xReadGroup("group", "me", undelivered, { BLOCK: 50 }), null);
}

async function scan() {
  const found = new Set();
  for await (const keys of client.scanIterator({ MATCH: "scanned:*" })) {
    for (const name of keys) found.add(name);
  }
  equal(found.size, params.keys);
}

async function blocking() {
  equal(await client.blPop(key("list"), 0.2), null);
  const found = await unblock(client.blPop(key("list"), TIMEOUT), other, () => other.rPush(key("list"), "here"));
  equal({ ...found }, { key: key("list"), element: "here" });
}

async function tracking() {
  // Only a RESP2 connection receives invalidations as pub/sub messages.
  const listener = await connect({ RESP: 2 });
  const inbox = new Inbox();
  const listenerId = await listener.sendCommand(["CLIENT", "ID"]);
  await listener.subscribe("__redis__:invalidate", inbox.put);
  const tracked = await connect();
  await tracked.set(key("tracked"), 1);
  await tracked.sendCommand(["CLIENT", "TRACKING", "ON", "REDIRECT", String(listenerId)]);
  equal(await tracked.get(key("tracked")), "1");
  await client.set(key("tracked"), 2);
  equal(String((await inbox.take())[0]), key("tracked"));
  tracked.destroy();
  listener.destroy();
}

async function caching() {
  const cache = new BasicClientSideCache();
  const cached = await connect({ clientSideCache: cache });
  await client.set(key("cached"), 1);
  equal([await cached.get(key("cached")), await cached.get(key("cached"))], ["1", "1"]);
  equal(cache.stats().hitCount, 1);
  await client.set(key("cached"), 2);
  await waitUntil(async () => (await cached.get(key("cached"))) === "2");
  cached.destroy();
}

async function largeValues() {
  const value = largeValue();
  await client.set(key("large"), value);
  equal(await client.strLen(key("large")), LARGE_VALUE_BYTES);
  const raw = client.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer });
  equal(value.equals(await raw.get(key("large"))), true);
  await client.unlink(key("large"));
}

await runFeatures({
  "pipeline of 1000": pipelines,
  "MULTI, EXEC and a WATCH that fails": transactions,
  "EVAL, EVALSHA, SCRIPT LOAD": scripts,
  "pub/sub with patterns, unsubscribe": messages,
  "XADD, XREAD BLOCK, XREADGROUP BLOCK": streams,
  "SCAN over all keys": scan,
  "BLPOP with and without a result": blocking,
  "client-side caching by CLIENT TRACKING": tracking,
  // The cache needs RESP3. The protocol version makes no difference for a large value.
  ...(params.protocol === 3
    ? { "client-side caching by clientSideCache": caching, "a value of 100 MB": largeValues }
    : {}),
});
