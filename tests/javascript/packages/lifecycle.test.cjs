// Starting, controlling and stopping clusters.

const assert = require("node:assert/strict");
const fs = require("node:fs");
const { test } = require("node:test");
const { start, TidemarkError } = require("tidemark");

const isGone = (cluster) => ![cluster.dataDir, ...cluster.nodes.map((node) => `/proc/${node.pid}`)].some(fs.existsSync);
const supervisorOf = (cluster) => Number(fs.readFileSync(`/proc/${cluster.nodes[0].pid}/stat`, "utf8").split(" ")[3]);

/** Puts a shell script in the place of the programs. */
function substitute(t, script) {
  const directory = fs.mkdtempSync("substitute-");
  for (const name of ["tidemarkd", "tidemark"]) fs.writeFileSync(`${directory}/${name}`, script, { mode: 0o755 });
  process.env.TIDEMARK_BINARIES = directory;
  t.after(() => delete process.env.TIDEMARK_BINARIES);
  return directory;
}

test("stop removes everything once, and keeps the logs", async () => {
  const cluster = await start({ nodes: 3, settings: { logLevel: "info", auto_create_topics: false, rack: undefined } });
  assert.deepEqual(cluster.brokers, cluster.nodes.map((node) => node.address));
  assert.ok(!isGone(cluster));
  await Promise.race([cluster.stop(), cluster.stop()]);
  assert.ok(isGone(cluster) && !cluster.nodes.some((node) => node.running));
  await cluster.stop();
  assert.match(cluster.logs, /INFO/);
  await assert.rejects(cluster.kill(1), /is stopped/);
  await assert.rejects(cluster.cli(["topic", "list"]), /is stopped/);
});

test("a paused node is silent until it is resumed", async (t) => {
  const cluster = await start({ nodes: 3 });
  t.after(() => cluster.stop());
  await cluster.cli(["topic", "create", "orders"]);
  const paused = await cluster.pauseLeader("orders");
  assert.ok(paused.paused && paused.running);
  await assert.rejects(fetch(`${paused.url}/subjects`, { signal: AbortSignal.timeout(500) }), { name: "TimeoutError" });
  await cluster.cli(["produce", "orders"], { input: "book\n" });
  assert.ok(!(await cluster.resume(paused)).paused);
  assert.ok((await fetch(`${paused.url}/subjects`)).ok);
  assert.notEqual((await cluster.pause(1)).url, cluster.schemaRegistryUrl);
  await cluster.stop();
  assert.ok(isGone(cluster) && !cluster.nodes.some((node) => node.paused));
});

test("Kafka's settings are applied or named", async (t) => {
  const cluster = await start({ kafkaSettings: { "num.partitions": 4, "log.dir": "x", port: undefined } });
  t.after(() => cluster.stop());
  assert.match(await cluster.cli(["topic", "create", "orders", "--output", "json"]), /"partitions": 4/);
  assert.deepEqual(Object.keys(cluster.ignoredSettings), ["log.dir"]);
  const port = Number(new URL(cluster.schemaRegistryUrl).port);
  await assert.rejects(start({ ports: [port] }), new RegExp(`cannot listen on port ${port}`));
});

test("concurrent calls get their own responses, and a restarted node has its data", async (t) => {
  const cluster = await start();
  t.after(() => cluster.stop());
  await cluster.cli(["topic", "create", "orders"]);
  await cluster.cli(["produce", "orders"], { input: "Größe\n" });
  const [before] = cluster.nodes;
  const [killed, refused, after] = await Promise.all([cluster.kill(before), cluster.kill(7).catch(String), cluster.restart(1)]);
  assert.deepEqual([killed.running, after.running, after.address], [false, true, before.address]);
  assert.match(String(refused), /TidemarkError: `kill 7` failed/);
  assert.equal(await cluster.cli(["consume", "orders", "--offset", 0, "-e"]), "Größe\n");
});

test("mistakes leave the cluster usable", async (t) => {
  const cluster = await start({ nodes: 3 });
  t.after(() => cluster.stop());
  await assert.rejects(cluster.killLeader("missing"), TidemarkError);
  await assert.rejects(cluster.killLeader("orders\nkill 1"), /not a topic name/);
  // @ts-expect-error
  await assert.rejects(cluster.killLeader({ topic: "orders" }), /"orders".* is not a topic name/);
  await assert.rejects(cluster.cli(["topic", "describe", "missing"]), /exited with code 3.*no topic/s);
  assert.ok(!(await cluster.killLeader()).running);
});

test("the timeout can be unlimited", async (t) => {
  const cluster = await start({ timeout: Infinity });
  t.after(() => cluster.stop());
  assert.match(await cluster.cli(["topic", "create", "orders"]), /created/);
});

test("a failed start says why", async (t) => {
  // @ts-expect-error
  await assert.rejects(start(3), /options as an object/);
  await assert.rejects(start({ timeout: 0 }), /positive number/);
  await assert.rejects(start({ settings: { default_partition: 3 } }), /exited with code 2.*default.partitions/s);
  const directory = substitute(t, "#!/missing/interpreter\n");
  await assert.rejects(start(), /cannot run .*tidemarkd/);
  fs.rmSync(directory, { recursive: true });
  await assert.rejects(start(), /TIDEMARK_BINARIES is .* has no program `tidemarkd`/);
});

test("a start that hangs times out with all its logs", async (t) => {
  substitute(t, "#!/bin/sh\nprintf '%01000000d %s' 0 $$ >&2\nread line\n");
  const [filler, pid] = String(await start({ timeout: 2000 }).catch(String)).split(/\s/).slice(-2);
  assert.equal(filler.length, 1_000_000);
  assert.ok(!fs.existsSync(`/proc/${pid}`));
});

test("calls time out, and a late response is not taken for the next", async (t) => {
  const cluster = await start({ timeout: 5000 });
  t.after(() => cluster.stop());
  await cluster.cli(["topic", "create", "orders"]);
  const supervisor = supervisorOf(cluster);
  process.kill(supervisor, "SIGSTOP");
  await Promise.all([cluster.kill(1), cluster.cli(["consume", "orders"])].map((call) => assert.rejects(call, /more than 5000 ms/)));
  process.kill(supervisor, "SIGCONT");
  assert.ok((await cluster.restart(1)).running);
});

test("a dead supervisor is reported", async () => {
  const cluster = await start();
  process.kill(supervisorOf(cluster), "SIGKILL");
  await assert.rejects(cluster.kill(1), /exited with SIGKILL/);
  await assert.rejects(cluster.stop(), /exited with SIGKILL/);
  await cluster.stop();
});

test("a forgotten cluster does not keep the runner alive", async () => {
  assert.equal((await start()).nodes.length, 1);
});
