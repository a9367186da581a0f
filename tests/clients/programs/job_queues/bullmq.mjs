// A worker or a producer of BullMQ, as the argument says: `work` or `produce`.

import { Queue, Worker } from "bullmq";
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { connection } from "../../../recipe.mjs";

const report = (error) => console.error(`${process.argv[2]}: ${error.message}`);

if (process.argv[2] === "work") {
  // A job whose reply was lost returns to the queue after these times, by default 30 s each.
  const stalled = { lockDuration: 3000, stalledInterval: 1000, maxStalledCount: 10 };
  const record = async (job) => appendFileSync(process.env.DONE, `${job.data.number}\n`);
  new Worker("jobs", record, { connection, ...stalled }).on("error", report);
} else {
  const queue = new Queue("jobs", { connection }).on("error", report);
  for (let number = 1; ; number++) {
    await sleep(50);
    const added = queue.add("job", { number }, { removeOnComplete: true });
    await added.then(() => appendFileSync(process.env.QUEUED, `${number}\n`), report);
  }
}
