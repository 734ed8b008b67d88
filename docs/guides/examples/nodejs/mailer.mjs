import { setTimeout } from "node:timers/promises";
import { login, urls } from "./settings.mjs";

const basic = login && Buffer.from(`${login.username}:${login.password}`).toString("base64");
const headers = basic ? { authorization: `Basic ${basic}` } : {};

// Any broker takes any request, so a retry goes to the next one.
async function post(action, body) {
  for (;;) {
    const request = { method: "POST", headers, body: JSON.stringify(body), signal: AbortSignal.timeout(20_000) };
    const reply = await fetch(`${urls[0]}/v1/queues/shop-mailer/${action}`, request)
      .then(async (response) => ({ status: response.status, ...(await response.json()) }))
      .catch((error) => ({ retriable: true, message: String(error.cause ?? error) }));
    if (reply.status === 200 || (reply.status === 409 && action === "acknowledge")) return reply;
    if (!reply.retriable) throw new Error(reply.message);
    console.warn(`retrying: ${reply.message}`);
    urls.push(urls.shift());
    await setTimeout(500);
  }
}

async function sendEmail(address) {
  if (!address?.includes("@")) return "reject"; // A retry would not help.
  console.log(`mailed ${address}`);
  return "accept";
}

for (;;) {
  const { jobs } = await post("receive", { topic: "emails", max_records: 10, wait_ms: 10_000 });
  await Promise.all(
    jobs.map(async ({ record, receipt }) => {
      const outcome = await sendEmail(record.value).catch(() => "release");
      const { status } = await post("acknowledge", { receipts: [receipt], outcome });
      if (status === 409) console.warn(`the lock was lost, so job ${record.offset} will run again`);
    }),
  );
}
