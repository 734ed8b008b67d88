import { createInterface } from "node:readline";
import { Partitioners } from "kafkajs";
import { kafka } from "./settings.mjs";

const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
await producer.connect();
try {
  for await (const line of createInterface({ input: process.stdin })) {
    const [key, value] = line.split(/:(.*)/);
    // Resolves when the record is committed, and rejects when the retries are used up.
    await producer.send({ topic: "orders", messages: [{ key, value }] });
  }
} finally {
  await producer.disconnect();
}
