// Runs the roles of the outage tests with ioredis, which has no client-side cache.
import { QUEUE, runRole, runSubscriber, runWriters } from "./roles.mjs";
import { client, connect, subscribe } from "./settings.mjs";

const blocking = connect();

runWriters((key, value) => client.rpush(key, value));
runRole("pop", async () => (await blocking.blpop(QUEUE, 1))?.[1]);
runSubscriber(subscribe);
