// Runs every role of the outage tests with node-redis.
import { QUEUE, runRole, runSubscriber, runWriters } from "./roles.mjs";
import { client, connect, connectWithCache, repeat, subscribe } from "./settings.mjs";

const blocking = await connect();
const cached = await connectWithCache();

runWriters((key, value) => repeat(() => client.rPush(key, value)));
runRole("pop", async () => (await repeat(() => blocking.blPop(QUEUE, 1)))?.element);
runRole("cache", () => repeat(() => cached.get("{b}tick")));
runSubscriber(subscribe);
