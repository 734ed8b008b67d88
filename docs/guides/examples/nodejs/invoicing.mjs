import { Partitioners } from "kafkajs";
import { kafka } from "./settings.mjs";

const groupId = "shop-invoicing";
const producer = kafka.producer({
  transactionalId: groupId,
  idempotent: true,
  maxInFlightRequests: 1,
  createPartitioner: Partitioners.DefaultPartitioner,
});
await producer.connect();
// Fences the previous run and ends its transaction, before the consumer reads the offsets.
await (await producer.transaction()).abort();

// After a rebalance, KafkaJS can read the offsets from before the last commit.
const committed = new Map();

async function writeInvoices({ topic, partition, messages }) {
  const orders = messages.filter((order) => BigInt(order.offset) >= (committed.get(partition) ?? 0n));
  if (orders.length === 0) return;
  const invoices = orders.map(({ key, value }) => ({ partition, key, value: `invoice for ${value}` }));
  const next = BigInt(orders.at(-1).offset) + 1n;

  const transaction = await producer.transaction();
  await transaction.send({ topic: "invoices", messages: invoices });
  const topics = [{ topic, partitions: [{ partition, offset: String(next) }] }];
  await transaction.sendOffsets({ consumerGroupId: groupId, topics });
  await transaction.commit();
  committed.set(partition, next);
}

function exit(error) {
  console.error(error);
  process.exit(1);
}

const consumer = kafka.consumer({ groupId });
consumer.on(consumer.events.CRASH, ({ payload }) => exit(payload.error));
await consumer.connect();
await consumer.subscribe({ topics: ["orders"], fromBeginning: true });
await consumer.run({ autoCommit: false, eachBatch: ({ batch }) => writeInvoices(batch).catch(exit) });
