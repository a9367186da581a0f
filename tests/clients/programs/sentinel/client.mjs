// Finds the master through Sentinels, increments a key there, and reads it from replicas. See
// `client.py`, which is its twin.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import { createSentinel } from "redis";

const params = JSON.parse(process.argv[2]);
const PAUSE_MS = 50;
const COMMAND_TIMEOUT_MS = 1000;
const sentinels = params.sentinels.map(([host, port]) => ({ host, port }));
const counts = { done: [0], reads: 0, errors: 0 };
const ignore = () => {};

// With the options that docs/reference/sentinel.md advises.
function ioredis(failoverDetector) {
  const connect = (role) => {
    const client = new Redis({
      sentinels,
      name: params.name,
      protocol: params.protocol,
      role,
      commandTimeout: COMMAND_TIMEOUT_MS,
      failoverDetector,
    });
    if (failoverDetector) client.on("end", () => client.connect().catch(ignore));
    return client.on("error", ignore);
  };
  const [master, replica] = [connect("master"), connect("slave")];
  return { increment: (key) => master.incr(key), read: (key) => replica.get(key) };
}

async function nodeRedis() {
  const options = { RESP: params.protocol, disableOfflineQueue: true };
  const client = createSentinel({
    name: params.name,
    sentinelRootNodes: sentinels,
    nodeClientOptions: options,
    sentinelClientOptions: options,
    replicaPoolSize: 1,
  });
  client.on("error", ignore);
  await client.connect();
  return { increment: (key) => client.incr(key), read: (key) => client.get(key) };
}

const CLIENTS = {
  ioredis: () => ioredis(false),
  "ioredis-detector": () => ioredis(true),
  "node-redis": nodeRedis,
};
const client = await CLIENTS[params.client]();
const answer = (value) => console.log(JSON.stringify(value));

async function incrementAndRead() {
  try {
    await client.increment(params.key);
    counts.done[0] += 1;
    if ((await client.read(params.key)) !== null) counts.reads += 1;
  } catch {
    counts.errors += 1;
  }
}

async function repeatForever() {
  for (;;) {
    await incrementAndRead();
    await sleep(PAUSE_MS);
  }
}

await incrementAndRead();
repeatForever();
answer({ ready: true });
for await (const line of createInterface({ input: process.stdin })) {
  answer(counts);
  if (line !== "progress") break;
}
process.exit();
