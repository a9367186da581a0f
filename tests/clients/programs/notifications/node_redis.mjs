// Clients of node-redis that require maintenance notifications, and increment a key without a
// pause. `Program` in process.py describes how they are controlled. The only parameter is
// `addresses`.

import { subscribe } from "node:diagnostics_channel";
import { createInterface } from "node:readline";
import { createClient } from "redis";

const { addresses } = JSON.parse(process.argv[2]);
const report = { notifications: {}, errors: [] };
let stopping = false;

process.env.REDIS_EMIT_DIAGNOSTICS = "1";
subscribe("redis.maintenance", ({ type }) => {
  report.notifications[type] = (report.notifications[type] ?? 0) + 1;
});

async function increment([host, port]) {
  const socket = { host, port, reconnectStrategy: false };
  const client = createClient({ socket, RESP: 3, maintNotifications: "enabled" });
  client.on("error", (error) => report.errors.push(String(error)));
  await client.connect();
  for (let expected = 1; !stopping; expected++) {
    const value = await client.incr(`notifications:node:${host}:${port}`);
    if (value !== expected) throw new Error(`${value} after ${expected - 1}`);
  }
  client.destroy();
}

const loads = addresses.map((address) =>
  increment(address).catch((error) => report.errors.push(String(error))),
);
console.log(JSON.stringify({ ready: true }));
for await (const line of createInterface({ input: process.stdin })) {
  if (line === "stop") break;
  console.log(JSON.stringify(report));
}
stopping = true;
await Promise.all(loads);
console.log(JSON.stringify(report));
process.exit();
