// What applications commonly do with ioredis and BullMQ. Arguments: topology, host, port.
import assert from "node:assert/strict";
import { once } from "node:events";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { Cluster, Redis } from "ioredis";

const [topology, host, port] = process.argv.slice(2);
const address = { host, port: Number(port) };
const options = { password: process.env.PASSWORD, connectionName: "check", maxRetriesPerRequest: null };

function connect() {
  if (topology === "cluster") return new Cluster([address], { redisOptions: options });
  if (topology === "sentinel") {
    const sentinel = { sentinels: [address], name: "primary", sentinelPassword: options.password };
    return new Redis({ ...options, ...sentinel, failoverDetector: true });
  }
  return new Redis({ ...options, ...address });
}

const client = connect();
assert.equal(await client.set("{a}string", "value", "EX", 60), "OK");
assert.deepEqual((await client.multi().incr("{a}counter").expire("{a}counter", 60).exec())[1], [null, 1]);
client.defineCommand("read", { numberOfKeys: 1, lua: "return redis.call('get', KEYS[1])" });
assert.equal(await client.read("{a}string"), "value");

const subscriber = connect();
await subscriber.psubscribe("news.*");
const received = once(subscriber, "pmessage");
await client.publish("news.today", "hello");
assert.equal((await received)[2], "hello");

const bull = { connection: client, prefix: "{jobs}" };
const queue = new Queue("double", bull);
const events = new QueueEvents("double", bull);
const worker = new Worker("double", async (job) => job.data.number * 2, { ...bull, name: "check" });
await Promise.all([events.waitUntilReady(), worker.waitUntilReady()]);
const delayed = await queue.add("delayed", { number: 21 }, { delay: 100, priority: 1 });
assert.equal(await delayed.waitUntilFinished(events), 42);
const children = [{ name: "child", queueName: "double", data: { number: 1 } }];
const flow = await new FlowProducer(bull).add({ name: "parent", queueName: "double", data: { number: 2 }, children });
assert.equal(await flow.job.waitUntilFinished(events), 4);
await queue.upsertJobScheduler("hourly", { every: 3_600_000 }, { data: { number: 0 } });
// Dashboards call this, and it runs CLIENT LIST.
assert.equal((await queue.getWorkers()).length, 1);
await worker.close();
await queue.obliterate({ force: true });
process.exit(0);
