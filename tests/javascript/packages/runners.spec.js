// For Jest and Vitest, which run tests in their own contexts.

const { start } = require("tidemark");

const runner = typeof jest === "undefined" ? vi : jest;

test("a cluster works with fake timers", async () => {
  runner.useFakeTimers();
  const starting = start({ nodes: 3 });
  runner.advanceTimersByTime(3_600_000);
  const cluster = await starting;
  await cluster.cli(["topic", "create", "orders"]);
  expect((await cluster.killLeader("orders")).running).toBe(false);
  await cluster.stop();
  runner.useRealTimers();
});

test("a forgotten cluster does not keep the runner alive", async () => {
  expect((await start()).brokers).toHaveLength(1);
});
