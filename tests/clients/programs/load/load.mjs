// Keeps several sessions of a JavaScript library busy. See `load.py`, which is its twin.

import { createInterface } from "node:readline";
import { ADAPTERS } from "./adapters.mjs";
import { KINDS, Session } from "./sessions.mjs";

const params = JSON.parse(process.argv[2]);
const answer = (value) => console.log(JSON.stringify(value));
const handlers = {
  progress: () => ({ done: sessions.map((session) => session.done) }),
  report: () => ({ sessions: sessions.map((session) => session.report()) }),
};

const sessions = params.sessions.map(([kind, pause], index) => {
  const address = params.addresses[index % params.addresses.length];
  const connect = () => new ADAPTERS[params.client](address, params.protocol, params.retries);
  return new Session(`${params.prefix}:${kind}:${index}`, kind, pause, connect);
});
const running = sessions.map((session) => KINDS[session.kind](session));
await Promise.all(sessions.map((session) => session.ready));
answer({ ready: true });
for await (const line of createInterface({ input: process.stdin })) {
  if (!(line.trim() in handlers)) break;
  answer(handlers[line.trim()]());
}
for (const session of sessions) session.stopping = true;
await Promise.all(running);
answer(handlers.report());
process.exit(0);
