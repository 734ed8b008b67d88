// The process `tidemarkd --dev`, which supervises the nodes, and its line protocol.
"use strict";

const { spawn } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const readline = require("node:readline");
// Not the globals, which a test may replace with fake timers.
const { clearInterval, clearTimeout, setInterval, setTimeout } = require("node:timers");
const { TidemarkError } = require("./error.js");

const STOP_TIMEOUT_MS = 10_000;
const RUNNER_CHECK_INTERVAL_MS = 100;

/**
 * @import { Socket } from "node:net"
 *
 * @typedef {object} State A line of the protocol that is not an error.
 * @property {string} bootstrap_servers
 * @property {string} schema_registry_url
 * @property {string} data_dir
 * @property {string | null} security_dir
 * @property {string | null} ca_file
 * @property {{id: number, address: string, url: string, console_url: string, pid: number, running: boolean, paused: boolean}[]} nodes
 * @property {{name: string, reason: string}[]} [ignored_settings]
 * @property {number} [node]
 */

class Supervisor {
  /** The latest state, once `ready` has resolved. */
  state = /** @type {State} */ ({});
  #process;
  #input;
  #timeout;
  /** @type {number | undefined} */
  #log = openUnnamedFile();
  #finalLogs = "";
  /** @type {((response: State | {error: string}) => void)[]} Responses come in order, also to requests that have timed out. */
  #waiting = [];
  /** @type {Promise<string>} Resolves to how the process ended. */
  #ended;
  #isStopped = false;

  /**
   * @param {string} program
   * @param {string[]} args
   * @param {number} timeout
   */
  constructor(program, args, timeout) {
    this.#timeout = timeout;
    // In its own session, it outlives a signal to our process group, and cleans up when its input closes.
    this.#process = spawn(program, args, { detached: true, stdio: ["pipe", "pipe", this.#log], env: process.env });
    this.#ended = new Promise((resolve) => {
      this.#process.on("error", (error) => resolve(`cannot run ${program}: ${error.message}`));
      this.#process.on("close", (code, signal) => resolve(`tidemarkd exited with ${signal ?? `code ${code}`}`));
    });
    const [input, output] = /** @type {Socket[]} */ ([this.#process.stdin, this.#process.stdout]);
    // If the process has exited, `#ended` reports that.
    this.#input = input.on("error", () => {});
    readline.createInterface({ input: output }).on("line", (line) => {
      const response = JSON.parse(line);
      if (!("error" in response)) this.state = response;
      this.#waiting.shift()?.(response);
    });
    // Only the timer of a pending call keeps Node.js running, so a forgotten `stop()` does not hang the tests.
    for (const handle of [this.#process, input, output]) handle.unref();
    // Jest and Vitest give their workers an IPC channel, and Node.js's runner sets this variable.
    if (process.send || process.env.NODE_TEST_CONTEXT) this.#endWithRunner();
    this.ready = this.#awaitResponse("the start");
  }

  /** A worker can outlive a test runner that is killed. */
  #endWithRunner() {
    const runner = process.ppid;
    const timer = setInterval(() => process.ppid === runner || this.#process.kill("SIGTERM"), RUNNER_CHECK_INTERVAL_MS).unref();
    this.#ended.then(() => clearInterval(timer));
  }

  /** @param {string} line */
  async request(line) {
    this.checkNotStopped();
    this.#input.write(`${line}\n`);
    return this.#awaitResponse(`\`${line}\``);
  }

  checkNotStopped() {
    if (this.#isStopped) throw new TidemarkError("the cluster is stopped, and its data is deleted; start a new one");
  }

  logs() {
    if (this.#log === undefined) return this.#finalLogs;
    const buffer = Buffer.alloc(fs.fstatSync(this.#log).size);
    // The nodes write at the offset of this same descriptor, which a read with a position leaves alone.
    return buffer.toString("utf8", 0, fs.readSync(this.#log, buffer, { position: 0 }));
  }

  async stop() {
    this.#isStopped = true;
    this.#process.kill("SIGTERM");
    // After SIGKILL, the nodes clean up by themselves.
    const timer = setTimeout(() => this.#process.kill("SIGKILL"), STOP_TIMEOUT_MS);
    const how = await this.#ended;
    clearTimeout(timer);
    for (const node of this.state.nodes ?? []) node.running = node.paused = false;
    if (this.#log === undefined) return;
    this.#finalLogs = this.logs();
    fs.closeSync(this.#log);
    this.#log = undefined;
    if (this.#process.exitCode !== 0) throw this.#failure(how);
  }

  /**
   * @param {string} action
   * @returns {Promise<State>}
   */
  #awaitResponse(action) {
    /** @type {NodeJS.Timeout} */
    let timer;
    return new Promise((resolve, reject) => {
      const tooSlow = `${action} took more than ${this.#timeout} ms; pass a larger \`timeout\` to wait longer`;
      timer = setTimeout(() => reject(this.#failure(tooSlow)), this.#timeout);
      this.#ended.then((how) => reject(this.#failure(`${action} failed: ${how}`)));
      this.#waiting.push((response) => {
        if ("error" in response) reject(new TidemarkError(`${action} failed: ${response.error}`));
        else resolve(response);
      });
    }).finally(() => clearTimeout(timer));
  }

  /** @param {string} message */
  #failure(message) {
    return new TidemarkError(`${message}\n${this.logs()}`.trimEnd());
  }
}

/** Unlike a pipe, a file never fills up while a test blocks the event loop. Without a name, it cannot be left behind. */
function openUnnamedFile() {
  const file = path.join(os.tmpdir(), `tidemark-log-${randomUUID()}`);
  const descriptor = fs.openSync(file, "wx+", 0o600);
  fs.unlinkSync(file);
  return descriptor;
}

module.exports = { Supervisor };
