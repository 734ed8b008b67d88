package tidemark.test;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/**
 * A running, Kafka-compatible cluster on loopback ports. It stops and deletes its data on {@link #close()}, or when the JVM ends.
 * Any thread may use it, and a failure throws {@link TidemarkException}.
 *
 * <pre>{@code
 * try (var cluster = TidemarkCluster.builder().nodes(3).topics("orders").start()) {
 *     runMyApplication(cluster.bootstrapServers());
 * }
 * }</pre>
 */
public final class TidemarkCluster implements AutoCloseable {
    /**
     * A node, as it was after the latest command.
     *
     * @param address {@code HOST:PORT} for Kafka clients
     * @param url the schema registry and the HTTP API
     * @param consoleUrl the web console, metrics and health checks
     */
    public record Node(int id, String address, String url, String consoleUrl, long pid, boolean running, boolean paused) {}

    /** One of Kafka's broker settings that was passed, and has no effect here. */
    public record IgnoredSetting(String name, String reason) {}

    /** Those of the builder, and those that Spring's {@code EmbeddedKafkaBroker} has added. */
    final Set<String> topics = ConcurrentHashMap.newKeySet();
    /** The partitions of each of them. */
    final int partitions;
    final Duration timeout;
    private final Programs programs = Programs.find();
    private final Supervisor supervisor;

    private TidemarkCluster(Builder options) {
        topics.addAll(options.topics);
        partitions = options.partitions.orElse(1);
        timeout = options.timeout;
        supervisor = new Supervisor(options.command(programs), timeout);
    }

    /** Without further options, it starts one node. */
    public static Builder builder() {
        return new Builder();
    }

    /** The addresses of all nodes, separated by commas. */
    public String bootstrapServers() {
        return field("bootstrap_servers").orElseThrow();
    }

    /** The URL of the first node that is neither killed nor paused. Read it again after a fault. */
    public String schemaRegistryUrl() {
        return field("schema_registry_url").orElseThrow();
    }

    /** The CA certificate, in PEM format, that clients of a secure cluster must trust. */
    public Optional<Path> caFile() {
        return field("ca_file").map(Path::of);
    }

    /** The value of {@code TIDEMARK_SECURITY_DIR} that makes {@code tidemark} the administrator of a secure cluster. */
    public Optional<Path> securityDir() {
        return field("security_dir").map(Path::of);
    }

    /** The temporary directory with the data of all nodes. */
    public Path dataDir() {
        return Path.of(field("data_dir").orElseThrow());
    }

    /** All nodes, including killed ones. Their ids begin at 1. */
    public List<Node> nodes() {
        return nodesOf(supervisor.state());
    }

    /** The Kafka settings that have no effect here. The start also logs each as a warning. */
    public List<IgnoredSetting> ignoredSettings() {
        return objects(supervisor.state().get("ignored_settings"))
                .map(setting -> new IgnoredSetting((String) setting.get("name"), (String) setting.get("reason")))
                .toList();
    }

    /** What the nodes have logged so far. It remains available after {@link #close()}. */
    public String logs() {
        return supervisor.logs();
    }

    /** Sends SIGKILL to a node. */
    public Node kill(int id) {
        return request("kill " + id);
    }

    /** Sends SIGKILL to a node. */
    public Node kill(Node node) {
        return kill(node.id());
    }

    /** Kills the node that leads the most partitions. */
    public Node killLeader() {
        return request("kill-leader");
    }

    /** Kills the leader of partition 0. */
    public Node killLeader(String topic) {
        return killLeader(topic, 0);
    }

    /** Kills the leader of a partition. */
    public Node killLeader(String topic, int partition) {
        return request("kill-leader " + checked(topic) + " " + partition);
    }

    /** Starts a killed node with its port and data. Waits until it is ready and, if all nodes run, in every ISR. */
    public Node restart(int id) {
        return request("start " + id);
    }

    /** See {@link #restart(int)}. */
    public Node restart(Node node) {
        return restart(node.id());
    }

    /** Freezes a node. Its connections stay open and get no response, so clients must notice by their timeouts. */
    public Node pause(int id) {
        return request("pause " + id);
    }

    /** See {@link #pause(int)}. */
    public Node pause(Node node) {
        return pause(node.id());
    }

    /** Pauses the node that leads the most partitions. */
    public Node pauseLeader() {
        return request("pause-leader");
    }

    /** Pauses the leader of partition 0. */
    public Node pauseLeader(String topic) {
        return pauseLeader(topic, 0);
    }

    /** Pauses the leader of a partition. */
    public Node pauseLeader(String topic, int partition) {
        return request("pause-leader " + checked(topic) + " " + partition);
    }

    /** Lets a paused node continue, and waits as {@link #restart(int)} does. */
    public Node resume(int id) {
        return request("resume " + id);
    }

    /** See {@link #resume(int)}. */
    public Node resume(Node node) {
        return resume(node.id());
    }

    /** Runs {@code tidemark} as the administrator, and returns its output: {@code cli("topic", "create", "orders")}. */
    public String cli(String... arguments) {
        return cliWithInput("", arguments);
    }

    /** Like {@link #cli}, with this text on standard input: {@code cliWithInput("tea\n", "produce", "orders")}. */
    public String cliWithInput(String input, String... arguments) {
        if (supervisor.isStopped()) {
            throw new TidemarkException("the cluster is stopped");
        }
        // A paused node would accept the connection, and never respond.
        String responsive = nodes().stream().filter(node -> !node.paused()).map(Node::address).collect(Collectors.joining(","));
        Map<String, String> variables = new HashMap<>();
        variables.put("TIDEMARK_BROKERS", responsive.isEmpty() ? bootstrapServers() : responsive);
        variables.put("TIDEMARK_PROFILE", "none");
        securityDir().ifPresent(directory -> variables.put("TIDEMARK_SECURITY_DIR", directory.toString()));
        return new Cli(programs.cli(), variables, timeout).run(List.of(arguments), input);
    }

    /** Kills the nodes and deletes their data. A second call does nothing. */
    @Override
    public void close() {
        supervisor.stop();
    }

    @Override
    public String toString() {
        return "TidemarkCluster[" + bootstrapServers() + "]";
    }

    /** Test runners attach standard error to the report of the current test. */
    void printLogs(String failedTest) {
        String logs = logs();
        if (!logs.isEmpty()) {
            System.err.println("Logs of " + this + " after the failure of " + failedTest + ":\n" + logs);
        }
    }

    private void createTopics() {
        if (topics.isEmpty()) {
            return;
        }
        Stream<String> command =
                Stream.of("topic", "create", "--partitions=" + partitions, "--replication-factor=" + nodes().size(), "--");
        cli(Stream.concat(command, topics.stream()).toArray(String[]::new));
    }

    private Node request(String line) {
        Map<?, ?> response = supervisor.request(line);
        int id = ((Number) response.get("node")).intValue();
        return nodesOf(response).stream().filter(node -> node.id() == id).findFirst().orElseThrow();
    }

    private List<Node> nodesOf(Map<?, ?> report) {
        boolean live = !supervisor.isStopped();
        return objects(report.get("nodes"))
                .map(node -> new Node(
                        ((Number) node.get("id")).intValue(),
                        (String) node.get("address"),
                        (String) node.get("url"),
                        (String) node.get("console_url"),
                        ((Number) node.get("pid")).longValue(),
                        live && Boolean.TRUE.equals(node.get("running")),
                        live && Boolean.TRUE.equals(node.get("paused"))))
                .toList();
    }

    private Optional<String> field(String name) {
        return Optional.ofNullable((String) supervisor.state().get(name));
    }

    private static Stream<Map<?, ?>> objects(Object array) {
        return array == null ? Stream.empty() : ((List<?>) array).stream().map(item -> (Map<?, ?>) item);
    }

    /** White space would end the argument, or the command. */
    private static String checked(String topic) {
        if (!topic.matches("(?U)\\S+")) {
            throw new TidemarkException("`" + topic + "` is not a topic name");
        }
        return topic;
    }

    /** The options of a cluster. One builder can start any number of clusters. */
    public static final class Builder {
        private final Map<String, String> settings = new LinkedHashMap<>();
        private final Map<String, String> kafkaSettings = new LinkedHashMap<>();
        private final Set<String> topics = new LinkedHashSet<>();
        private int nodes = 1;
        private boolean secure;
        private List<String> ports = List.of();
        private Optional<Integer> partitions = Optional.empty();
        private Duration timeout = Duration.ofSeconds(60);

        private Builder() {}

        /** From 1 to 9. A failover needs at least 3. */
        public Builder nodes(int count) {
            nodes = count;
            return this;
        }

        /** Whether to require TLS, authentication and ACLs. */
        public Builder secure(boolean required) {
            secure = required;
            return this;
        }

        /** A broker setting by Tidemark's name, such as {@code setting("auto_create_topics", false)}. */
        public Builder setting(String name, Object value) {
            settings.put(name.replace('_', '-'), value.toString());
            return this;
        }

        /** A broker setting by Kafka's name, such as {@code kafkaSetting("auto.create.topics.enable", false)}. */
        public Builder kafkaSetting(String name, Object value) {
            kafkaSettings.put(name, value.toString());
            return this;
        }

        /** The client port of each node. 0, the default, takes a free one. */
        public Builder ports(int... numbers) {
            boolean anyFree = IntStream.of(numbers).allMatch(port -> port == 0);
            ports = anyFree ? List.of() : IntStream.of(numbers).mapToObj(String::valueOf).toList();
            return this;
        }

        /** Topics to create at the start, with a replica on every node. */
        public Builder topics(String... names) {
            topics.addAll(List.of(names));
            return this;
        }

        /** The partitions of each of these topics, by default 1. Unless a setting says otherwise, later topics get as many. */
        public Builder partitions(int count) {
            partitions = Optional.of(count);
            return this;
        }

        /** Limits the start and each later call. The default is 60 s. */
        public Builder timeout(Duration limit) {
            timeout = limit;
            return this;
        }

        /** Returns when the cluster is ready and has its topics. */
        public TidemarkCluster start() {
            TidemarkCluster cluster = new TidemarkCluster(this);
            try {
                for (IgnoredSetting ignored : cluster.ignoredSettings()) {
                    System.getLogger(TidemarkCluster.class.getName())
                            .log(System.Logger.Level.WARNING, "Tidemark ignores " + ignored.name() + ": " + ignored.reason());
                }
                cluster.createTopics();
                return cluster;
            } catch (RuntimeException error) {
                try (cluster) {
                    throw error;
                }
            }
        }

        private List<String> command(Programs programs) {
            List<String> command = new ArrayList<>(List.of(programs.broker(), "--dev", "--nodes=" + nodes));
            if (secure) {
                command.add("--secure");
            }
            if (!ports.isEmpty()) {
                command.add("--ports=" + String.join(",", ports));
            }
            if (!settings.containsKey("default-partitions") && !kafkaSettings.containsKey("num.partitions")) {
                partitions.ifPresent(count -> command.add("--default-partitions=" + count));
            }
            settings.forEach((name, value) -> command.add("--" + name + "=" + value));
            kafkaSettings.forEach((name, value) -> command.add("--kafka-setting=" + name + "=" + value));
            return command;
        }
    }
}
