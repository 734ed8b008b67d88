// Waits with a cluster until the suite kills this process.

const { writeFileSync } = require("node:fs");
const { setTimeout } = require("node:timers/promises");
const { start } = require("tidemark");

module.exports = start({ nodes: 3 }).then(async () => {
  writeFileSync(`${process.env.READY_DIR}/${process.pid}`, "");
  await setTimeout(600_000);
  throw new Error("the runner was not killed");
});
