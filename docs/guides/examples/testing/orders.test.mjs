import assert from "node:assert/strict";
import { test } from "node:test";
import { Kafka } from "kafkajs";
import { start } from "tidemark";

test("orders survive the leader", async (t) => {
  const cluster = await start({ nodes: 3 });
  t.after(() => cluster.stop());
  await cluster.cli(["topic", "create", "orders"]);

  const producer = new Kafka({ brokers: cluster.brokers }).producer();
  await producer.connect();
  await producer.send({ topic: "orders", messages: [{ value: "before" }] });
  await cluster.killLeader("orders");
  await producer.send({ topic: "orders", messages: [{ value: "after" }] });
  await producer.disconnect();

  assert.equal(await cluster.cli(["consume", "orders", "--offset", "0", "-e"]), "before\nafter\n");
});
