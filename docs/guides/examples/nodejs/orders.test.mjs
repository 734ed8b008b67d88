import assert from "node:assert/strict";
import { test } from "node:test";
import { Kafka, Partitioners } from "kafkajs";
import { start } from "tidemark";

test("orders survive the loss of a broker", { timeout: 60_000 }, async (t) => {
  const cluster = await start({ nodes: 3 });
  const kafka = new Kafka({ brokers: cluster.brokers });
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
  const consumer = kafka.consumer({ groupId: "test", maxWaitTimeInMs: 100 });
  t.after(() => Promise.all([producer.disconnect(), consumer.disconnect()]).finally(() => cluster.stop()));

  await producer.connect();
  await producer.send({ topic: "orders", messages: [{ value: "tea" }] });
  await cluster.killLeader("orders");
  await producer.send({ topic: "orders", messages: [{ value: "milk" }] });

  await consumer.subscribe({ topics: ["orders"], fromBeginning: true });
  const items = [];
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ message }) => {
      if (items.push(String(message.value)) === 2) resolve();
    };
    consumer.run({ eachMessage }).catch(reject);
  });
  assert.deepEqual(items, ["tea", "milk"]);
});
