// KafkaJS on default settings.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { SchemaRegistry } from "@kafkajs/confluent-schema-registry";
import { Kafka } from "kafkajs";
import { start } from "tidemark";

const COUNT = 300;
const ORDER = JSON.stringify({ type: "record", name: "Order", namespace: "shop", fields: [{ name: "number", type: "int" }] });

test("no acknowledged record and no schema is lost with the leader", { timeout: 120_000 }, async () => {
  const cluster = await start({ nodes: 3 });
  const kafka = new Kafka({ brokers: cluster.brokers });
  const [producer, consumer] = [kafka.producer(), kafka.consumer({ groupId: "shop" })];
  try {
    const writer = new SchemaRegistry({ host: cluster.schemaRegistryUrl });
    const { id } = await writer.register({ type: "AVRO", schema: ORDER }, { subject: "orders-value" });
    await producer.connect();
    let killing;
    for (let number = 0; number < COUNT; number++) {
      if (number === COUNT / 3) killing = cluster.killLeader("orders");
      if (number === (2 * COUNT) / 3) await killing;
      await producer.send({ topic: "orders", messages: [{ value: await writer.encode(id, { number }) }] });
    }

    const reader = new SchemaRegistry({ host: cluster.schemaRegistryUrl });
    const numbers = new Set();
    await consumer.connect();
    await consumer.subscribe({ topic: "orders", fromBeginning: true });
    await new Promise((resolve, reject) => {
      const eachMessage = async ({ message }) => {
        const { number } = await reader.decode(message.value);
        numbers.add(number);
        if (number === COUNT - 1) resolve(undefined);
      };
      consumer.run({ eachMessage }).catch(reject);
    });
    assert.deepEqual([...numbers], [...Array(COUNT).keys()]);
  } finally {
    await Promise.all([producer.disconnect(), consumer.disconnect()]);
    await cluster.stop();
  }
});

test("a secure cluster enforces ACLs", async (t) => {
  const cluster = await start({ secure: true });
  t.after(() => cluster.stop());
  for (const topic of ["orders", "salaries"]) await cluster.cli(["topic", "create", topic]);
  const password = "a test password";
  await cluster.cli(["user", "create", "shop", "--produce", "orders", "--password"], { input: password });
  assert.ok(cluster.caFile);
  const producer = new Kafka({
    brokers: cluster.brokers,
    ssl: { ca: readFileSync(cluster.caFile) },
    sasl: { mechanism: "scram-sha-512", username: "shop", password },
  }).producer();
  await producer.connect();
  try {
    await producer.send({ topic: "orders", messages: [{ value: "book" }] });
    await assert.rejects(producer.send({ topic: "salaries", messages: [{ value: "1" }] }), /authoriz/i);
  } finally {
    await producer.disconnect();
  }
});
