// `start()`, and the cluster that it returns. types.d.ts documents both.
"use strict";

const { execFile } = require("node:child_process");
const { TidemarkError } = require("./error.js");
const { findProgram } = require("./programs.js");
const { Supervisor } = require("./supervisor.js");

/**
 * @import * as Api from "./types.js"
 * @import { State } from "./supervisor.js"
 */

/** @type {typeof Symbol.asyncDispose} Where Node.js lacks the symbol, compilers of `await using` look for this one. */
const asyncDispose = Symbol.asyncDispose ?? Symbol.for("Symbol.asyncDispose");

/** A timer with a longer delay fires at once. */
const TIMEOUT_MS_MAX = 2 ** 31 - 1;

/** @param {Api.StartOptions} options */
async function start(options = {}) {
  if (typeof options !== "object" || options === null) throw new TidemarkError("pass the options as an object: start({ nodes: 3 })");
  const { nodes = 1, secure = false, settings = {}, kafkaSettings = {}, ports = [], timeout: wanted = 60_000, ...unknown } = options;
  if (!(wanted > 0)) throw new TidemarkError("`timeout` must be a positive number of milliseconds");
  const timeout = Math.min(Math.ceil(wanted), TIMEOUT_MS_MAX);
  for (const name of Object.keys(unknown)) {
    throw new TidemarkError(`unknown option \`${name}\`: the options are nodes, secure, settings, kafkaSettings, ports and timeout`);
  }
  if (!Array.isArray(ports)) throw new TidemarkError("pass `ports` as an array, with one for each node: [9092]");
  const [broker, cli] = [findProgram("tidemarkd"), findProgram("tidemark")];
  const args = ["--dev", `--nodes=${nodes}`];
  if (secure) args.push("--secure");
  for (const [name, value] of Object.entries(settings)) {
    if (value !== undefined) args.push(`--${name.replace(/_|(?=[A-Z])/g, "-").toLowerCase()}=${value}`);
  }
  for (const [name, value] of Object.entries(kafkaSettings)) {
    if (value !== undefined) args.push(`--kafka-setting=${name}=${value}`);
  }
  if (ports.length > 0) args.push(`--ports=${ports.join(",")}`);
  const supervisor = new Supervisor(broker, args, timeout);
  try {
    await supervisor.ready;
  } catch (error) {
    await supervisor.stop().catch(() => {});
    throw error;
  }
  return new Cluster(supervisor, cli, timeout);
}

class Cluster {
  #supervisor;
  #cli;
  #timeout;

  /**
   * @param {InstanceType<typeof Supervisor>} supervisor
   * @param {string} cli
   * @param {number} timeout
   */
  constructor(supervisor, cli, timeout) {
    this.#supervisor = supervisor;
    this.#cli = cli;
    this.#timeout = timeout;
  }

  get brokers() {
    return this.bootstrapServers.split(",");
  }

  get bootstrapServers() {
    return this.#supervisor.state.bootstrap_servers;
  }

  get schemaRegistryUrl() {
    return this.#supervisor.state.schema_registry_url;
  }

  get caFile() {
    return this.#supervisor.state.ca_file;
  }

  get securityDir() {
    return this.#supervisor.state.security_dir;
  }

  get dataDir() {
    return this.#supervisor.state.data_dir;
  }

  get nodes() {
    return nodesOf(this.#supervisor.state);
  }

  get ignoredSettings() {
    return Object.fromEntries((this.#supervisor.state.ignored_settings ?? []).map(({ name, reason }) => [name, reason]));
  }

  get logs() {
    return this.#supervisor.logs();
  }

  /** @param {string} [topic] */
  killLeader(topic, partition = 0) {
    return topic === undefined ? this.#request("kill-leader") : this.#request("kill-leader", topic, partition);
  }

  /** @param {Api.Node | number} node */
  kill(node) {
    return this.#request("kill", node);
  }

  /** @param {Api.Node | number} node */
  restart(node) {
    return this.#request("start", node);
  }

  /** @param {string} [topic] */
  pauseLeader(topic, partition = 0) {
    return topic === undefined ? this.#request("pause-leader") : this.#request("pause-leader", topic, partition);
  }

  /** @param {Api.Node | number} node */
  pause(node) {
    return this.#request("pause", node);
  }

  /** @param {Api.Node | number} node */
  resume(node) {
    return this.#request("resume", node);
  }

  /**
   * @param {readonly (string | number)[]} args
   * @returns {Promise<string>}
   */
  async cli(args, { input = "" } = {}) {
    this.#supervisor.checkNotStopped();
    if (!Array.isArray(args)) throw new TidemarkError('pass the arguments as an array: cli(["topic", "list"])');
    const shown = `\`tidemark ${args.join(" ")}\``;
    // The developer's own variables may name another cluster or user.
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("TIDEMARK_")));
    env.TIDEMARK_BROKERS = this.bootstrapServers;
    env.TIDEMARK_PROFILE = "none";
    if (this.securityDir) env.TIDEMARK_SECURITY_DIR = this.securityDir;
    // On SIGTERM, `tidemark consume` would exit with 0.
    const options = { env, timeout: this.#timeout, killSignal: /** @type {const} */ ("SIGKILL"), maxBuffer: Infinity };
    return new Promise((resolve, reject) => {
      const child = execFile(this.#cli, args.map(String), options, (error, output, errors) => {
        if (!error) return resolve(output);
        const problem = error.killed
          ? `took more than ${this.#timeout} ms; pass a larger \`timeout\` to wait longer`
          : `exited with ${error.signal ?? `code ${error.code}`}`;
        reject(new TidemarkError(`${shown} ${problem}\n${errors}${output}`.trimEnd()));
      });
      // A command may exit without reading its input.
      child.stdin?.on("error", () => {}).end(input);
    });
  }

  stop() {
    return this.#supervisor.stop();
  }

  [asyncDispose]() {
    return this.stop();
  }

  /** @param {(string | number | Api.Node)[]} args */
  async #request(...args) {
    const words = args.map((arg) => (typeof arg === "object" ? String(arg?.id ?? "") : String(arg)));
    const invalid = words.findIndex((word) => !/^\S+$/.test(word));
    if (invalid >= 0) throw new TidemarkError(`${JSON.stringify(args[invalid])} is not a topic name or a number`);
    const response = await this.#supervisor.request(words.join(" "));
    return nodesOf(response).filter((node) => node.id === response.node)[0];
  }
}

/** @param {State} state */
function nodesOf(state) {
  return state.nodes.map(({ console_url: consoleUrl, ...node }) => ({ ...node, consoleUrl }));
}

// Node.js finds the names for `import` in this literal.
module.exports = { start, TidemarkError };
