// The roles of the outage tests that ioredis and node-redis share. All retries and timeouts come from the settings.
import { setTimeout as sleep } from "node:timers/promises";

const NAME = process.argv[2];
const PAUSE_MS = 100;

export const QUEUE = `{b}${NAME}:queue`;

function report(role, result) {
  process.stdout.write(`${role} ${result}\n`);
}

// Repeats `attempt` with a rising number, and prints each result.
export async function runRole(role, attempt) {
  for (let number = 1; ; number++) {
    try {
      const result = await attempt(number);
      if (result) report(role, result);
    } catch (error) {
      report(role, `error ${error.constructor.name} ${error.message}`.replace(/\s+/g, " "));
    }
    await sleep(PAUSE_MS);
  }
}

export function runWriters(push) {
  for (const tag of "abd") {
    runRole(`write-${tag}`, (number) => push(`{${tag}}${NAME}`, String(number)).then(() => number));
  }
}

export function runSubscriber(subscribe) {
  runRole("message", async () => {
    await subscribe("{b}ticks", (message) => report("message", message));
    // From here on, the library is responsible for keeping the subscription.
    await new Promise(() => {});
  });
}
