import { kafka } from "./settings.mjs";

const consumer = kafka.consumer({ groupId: "shop-orders" });
consumer.on(consumer.events.CRASH, ({ payload }) => {
  if (!payload.restart) process.exit(1);
});
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => consumer.disconnect());

await consumer.connect();
await consumer.subscribe({ topics: ["orders"], fromBeginning: true });
await consumer.run({
  // The offset is committed only after this function has succeeded.
  eachMessage: async ({ message }) => console.log(`${message.key} ordered ${message.value}`),
});
