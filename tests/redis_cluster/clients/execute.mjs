// The commands of ioredis and node-redis: see `run`.
import { createInterface } from "node:readline";

const { client, repeat = (command) => command() } = await import(process.argv[2]);
console.log("start ok");
for await (const line of createInterface({ input: process.stdin })) {
  const [command, key] = line.split(" ");
  const reply = repeat(() => (command === "set" ? client.set(key, "1") : client.exists(key)));
  reply.then(
    (value) => console.log(key, value ? "ok" : "is lost"),
    (error) => console.log(key, error.constructor.name, error.message),
  );
}
process.exit(0);
