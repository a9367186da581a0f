// ioredis or node-redis in its cluster mode, with its default settings: see `run`.
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster } from "ioredis";
import { createCluster } from "redis";

const [library, host] = process.argv.slice(2);
const client =
  library === "ioredis"
    ? new Cluster([{ host, port: 6379 }])
    : createCluster({ rootNodes: [{ url: `redis://${host}:6379` }] });
// A connection to a node that has ended is no error of a command.
client.on("error", () => {});
if (library !== "ioredis") await client.connect();

let ended = false;
process.stdin.resume().on("end", () => {
  ended = true;
});
const written = [];
let errors = 0;
for (let number = 0; !ended; number++) {
  try {
    await client.set(`${library}-${number}`, "1");
    written.push(`${library}-${number}`);
  } catch (error) {
    errors++;
    console.error(library, String(error));
  }
  if (number === 0) console.log("writing");
  await sleep(10);
}
let lost = 0;
for (const key of written) lost += 1 - (await client.exists(key));
console.log(`${errors} errors, ${lost} lost`);
process.exit(0);
