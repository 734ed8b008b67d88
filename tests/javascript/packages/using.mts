// Compiled against the installed package's types, and then run.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { type Node, start } from "tidemark";

let dataDir: string;
{
  await using cluster = await start({ settings: { defaultPartitions: 3 } });
  const paused: Node = await cluster.pause(1);
  assert.ok(paused.paused);
  const killed: Node = await cluster.killLeader();
  assert.equal(killed.id, 1);
  dataDir = cluster.dataDir;
  assert.ok(existsSync(dataDir));
}
assert.ok(!existsSync(dataDir));

// @ts-expect-error The option is called `nodes`.
await assert.rejects(start({ node: 3 }), /unknown option `node`/);
