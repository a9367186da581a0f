// BullMQ with its defaults: a producer, two workers, and listeners for events. It is controlled
// like `load.mjs`, and reports one session.

import { Queue, QueueEvents, Worker } from "bullmq";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const { host, port } = JSON.parse(process.argv[2]);
const PAUSE_MS = 50;
const WORK_MS = 10;
// How long the program waits for unfinished jobs after `stop`.
const DRAIN_TIMEOUT_MS = 30_000;

const session = {
  name: "bullmq",
  gets_idle_events: false,
  done: 0,
  errors: 0,
  messages: [],
  unacknowledged: [],
  last_produced: 0,
  consumed: [],
};
const answer = (value) => console.log(JSON.stringify(value));
let stopping = false;

function recordError(error) {
  session.errors += 1;
  session.messages = [...session.messages, `${error.name}: ${error.message}`].slice(-5);
}

async function runJob(job) {
  await sleep(WORK_MS);
  session.consumed.push(job.data.number);
  session.done += 1;
}

async function produce(queue) {
  while (!stopping) {
    const number = ++session.last_produced;
    await queue.add("job", { number }, { removeOnComplete: true }).catch((error) => {
      session.unacknowledged.push(number);
      recordError(error);
    });
    await sleep(PAUSE_MS);
  }
}

const connection = { host, port };
// BullMQ requires this option for connections that block.
const retryForever = { ...connection, maxRetriesPerRequest: null };
const queue = new Queue("jobs", { connection });
const workers = [1, 2].map(() => new Worker("jobs", runJob, { connection: retryForever, concurrency: 4 }));
const events = new QueueEvents("jobs", { connection: retryForever });
// This queue gets no event until the end. So its listener is blocked in `XREAD` from `$` in every
// switchover, and the proxy cannot move such a session.
const idle = new Queue("idle", { connection });
const idleEvents = new QueueEvents("idle", { connection: retryForever });
idleEvents.on("added", () => {
  session.gets_idle_events = true;
});
for (const each of [queue, ...workers, events, idle, idleEvents]) each.on("error", recordError);

const producing = produce(queue);
while (session.done < 10) await sleep(10);
answer({ ready: true });
for await (const line of createInterface({ input: process.stdin })) {
  if (line.trim() === "stop") break;
  answer({ done: [session.done] });
}
stopping = true;
await producing;
const deadline = Date.now() + DRAIN_TIMEOUT_MS;
const missing = () => session.last_produced - session.unacknowledged.length > new Set(session.consumed).size;
while (missing() && Date.now() < deadline) await sleep(10);
while (!session.gets_idle_events && Date.now() < deadline) {
  await idle.add("job", {}).catch(recordError);
  await sleep(100);
}
answer({ sessions: [session] });
process.exit(0);
