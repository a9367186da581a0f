// What the feature tests of the JavaScript libraries share.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

export const params = JSON.parse(process.argv[2]);
// The limit for a reply or message that must come, in seconds.
export const TIMEOUT = params.timeout;
export const LARGE_VALUE_BYTES = 100_000_000;
// Increments a key, and returns the new value with the script's argument.
export const LUA = "return {redis.call('INCRBY', KEYS[1], 2), ARGV[1]}";

export const key = (name) => `${params.prefix}:${name}`;
export const equal = assert.deepStrictEqual;
export const largeValue = () => createHash("shake128", { outputLength: LARGE_VALUE_BYTES }).update(key("")).digest();

// Calls `write` as soon as the server has a blocked client, and returns the result of `blocked`.
// `other` is a connection that is not blocked.
export async function unblock(blocked, other, write) {
  const isBlocked = async () => !/^blocked_clients:0\b/m.test(await other.info("clients"));
  return (await Promise.all([blocked, waitUntil(isBlocked).then(write)]))[0];
}

export async function waitUntil(condition) {
  const deadline = Date.now() + TIMEOUT * 1000;
  while (!(await condition())) {
    assert(Date.now() < deadline, `not within ${TIMEOUT} s`);
    await sleep(10);
  }
}

// Stores the arguments of each call of `put`, until `take` asks for them.
export class Inbox {
  constructor() {
    this.messages = [];
    this.put = (...args) => this.messages.push(args);
  }

  async take() {
    await waitUntil(() => this.messages.length > 0);
    return this.messages.shift();
  }
}

// Prints a line for each feature, which parts/features.py counts.
export async function runFeatures(features) {
  for (const [name, feature] of Object.entries(features)) {
    try {
      await feature();
      console.log(`ok ${name}`);
    } catch (error) {
      console.log(`FAILED ${name}: ${error.message.replaceAll("\n", " ")}`);
      console.error(error);
    }
  }
  process.exit(0);
}
