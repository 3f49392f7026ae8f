// The loops that tests/clients/workload.py describes, with ioredis or BullMQ.
import { readdirSync, readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, QueueEvents, Worker } from "bullmq";
import { Cluster, Redis } from "ioredis";

const PAUSE_MS = 200;
const [library, ...folders] = process.argv.slice(2);

// begin ioredis
function connect(secret, more = {}) {
  const options = { username: secret.username, password: secret.password, ...more };
  if (secret["cluster.nodes"]) return new Cluster([secret["cluster.nodes"]], { redisOptions: options });
  if (!secret["sentinel.nodes"]) return new Redis(secret.uri, options);
  const nodes = secret["sentinel.nodes"].split(",").map((node) => node.split(":"));
  const sentinel = { name: secret["sentinel.master"], sentinelPassword: secret["sentinel.password"] };
  return new Redis({ ...options, ...sentinel, sentinels: nodes.map(([host, port]) => ({ host, port })) });
}
// end

// begin BullMQ
function queueOptions(secret) {
  // BullMQ requires this option. In a cluster, the braces keep the keys of a queue in one slot.
  return { connection: connect(secret, { maxRetriesPerRequest: null }), prefix: "{jobs}" };
}
// end

async function repeat(report, loop, pauseMs, step) {
  for (; ; await sleep(pauseMs)) {
    const number = Date.now();
    await step(number).then(
      (reply) => reply === null || report(loop, "ok", number),
      (error) => report(loop, "error", error),
    );
  }
}

function commands(secret, key, report) {
  const [client, reader, subscriber] = [connect(secret), connect(secret), connect(secret)];
  repeat(report, "write", PAUSE_MS, (number) => client.sadd(`${key}:written:${number % 16}`, number));
  repeat(report, "send", 10 * PAUSE_MS, (number) => client.rpush(key, number).then(() => client.publish(key, number)));
  repeat(report, "read", PAUSE_MS, () => reader.blpop(key, 1));
  subscriber.on("message", (_, number) => report("subscribe", "ok", number)).subscribe(key);
}

function jobs(secret, name, report) {
  const options = queueOptions(secret);
  const queue = new Queue(name, options);
  repeat(report, "write", 4 * PAUSE_MS, (number) => queue.add("job", number, { removeOnComplete: true }));
  new Worker(name, async (job) => report("read", "ok", job.data), options).on("error", (error) =>
    report("read", "error", error),
  );
  new QueueEvents(name, options)
    .on("completed", () => report("subscribe", "ok", 0))
    .on("error", (error) => report("subscribe", "error", error));
}

for (const folder of folders) {
  const target = basename(folder);
  const secret = Object.fromEntries(readdirSync(folder).map((key) => [key, readFileSync(join(folder, key), "utf8")]));
  const report = (...words) => console.log([Date.now(), target, ...words].join(" ").split("\n")[0]);
  if (library.startsWith("BullMQ")) jobs(secret, `${library}-${target}`, report);
  else commands(secret, `${library}:${target}`, report);
}
