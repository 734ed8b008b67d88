/// <reference lib="esnext.disposable" />

/** Starts a cluster on free loopback ports, and resolves when it is ready. */
export function start(options?: StartOptions): Promise<Cluster>;

export interface StartOptions {
  /** The number of nodes, from 1 to 9. The default is 1. */
  nodes?: number;
  /** Whether to require TLS, authentication and ACLs. */
  secure?: boolean;
  /** Broker settings, such as `{ default_partitions: 3 }` or `{ defaultPartitions: 3 }`. */
  settings?: Record<string, string | number | boolean | undefined>;
  /** Broker settings by Kafka's names, such as `{ "num.partitions": 3 }`. See `Cluster.ignoredSettings`. */
  kafkaSettings?: Record<string, string | number | boolean | undefined>;
  /** A fixed client port for each node, or 0 for any free one. */
  ports?: readonly number[];
  /** The milliseconds to wait for the start, and for each later method call. The default is 60,000. */
  timeout?: number;
}

/** A running cluster. It stops on `stop()`, at the end of `await using`, or when this process ends, which it never delays. */
export interface Cluster extends AsyncDisposable {
  /** The addresses of all nodes. */
  readonly brokers: string[];
  /** The addresses of all nodes, separated by commas. */
  readonly bootstrapServers: string;
  /** The URL of the first node that is neither killed nor paused. Read it again after a fault. */
  readonly schemaRegistryUrl: string;
  /** The CA certificate that clients of a secure cluster must trust. */
  readonly caFile: string | null;
  /** The value of TIDEMARK_SECURITY_DIR that makes `tidemark` the administrator of a secure cluster. */
  readonly securityDir: string | null;
  /** The temporary directory with the data of all nodes. */
  readonly dataDir: string;
  /** All nodes, including killed ones. */
  readonly nodes: Node[];
  /** Those of `kafkaSettings` that do not have their effect, with the reasons. */
  readonly ignoredSettings: Record<string, string>;
  /** What the nodes have logged so far. It remains available after `stop()`. */
  readonly logs: string;

  /** Sends SIGKILL to the leader of a partition (default 0), or without a topic to the node that leads the most partitions. */
  killLeader(topic?: string, partition?: number): Promise<Node>;
  /** Sends SIGKILL to a node. */
  kill(node: Node | number): Promise<Node>;
  /** Starts a killed node with its port and data. Waits until it is ready and, if all nodes run, in every ISR. */
  restart(node: Node | number): Promise<Node>;
  /** Pauses the leader of a partition (default 0), or without a topic the node that leads the most partitions. */
  pauseLeader(topic?: string, partition?: number): Promise<Node>;
  /** Sends SIGSTOP to a node. Like a hung host, it keeps its connections open and never responds. */
  pause(node: Node | number): Promise<Node>;
  /** Lets a paused node continue, and waits as `restart()` does. */
  resume(node: Node | number): Promise<Node>;
  /** Runs `tidemark` as this cluster's administrator, and resolves to its output: `cli(["topic", "create", "orders"])`. */
  cli(args: readonly (string | number)[], options?: { input?: string }): Promise<string>;
  /** Kills the nodes and deletes their data. A second call does nothing. */
  stop(): Promise<void>;
}

/** A node, as it was after the latest command. */
export interface Node {
  readonly id: number;
  /** `HOST:PORT` for Kafka clients. */
  readonly address: string;
  /** The schema registry and the HTTP API. */
  readonly url: string;
  /** The web console, metrics and health checks. */
  readonly consoleUrl: string;
  readonly pid: number;
  /** Whether the process exists, as it does while it is paused. */
  readonly running: boolean;
  readonly paused: boolean;
}

/** A cluster did not start, or a command failed. The message includes what the program reported. */
export class TidemarkError extends Error {}
