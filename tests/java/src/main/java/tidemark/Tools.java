package tidemark;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs the commands of a file, those of Kafka's {@code bin} folder, and prints the file as it is with their answers: what differs
 * from run to run, and the words of errors, are left out. Its words are the file and the process ids of the nodes.
 */
final class Tools implements Scenario {
    /** Stands for the brokers in the file. */
    private static final String BROKERS = "localhost:9092";

    private static final Duration PATIENCE = Duration.ofSeconds(20);
    /** For a tool in a Java machine of its own, which takes its time to start beside a busy processor. */
    private static final Duration START_PATIENCE = Duration.ofMinutes(1);

    private static final int LINES_SHOWN_MAX = 20;

    /** Where a tool says which error has ended it: in its log, or in a stack trace. */
    private static final Pattern LOGGED = Pattern.compile(
            "(?:\\[.*\\] ERROR org\\.apache\\.kafka\\.tools\\S* - |java\\.util\\.).*?(org\\.apache\\.kafka\\.common\\.errors\\.\\w+).*");

    static final Map<String, String> CLASSES = Map.ofEntries(
            Map.entry("kafka-acls", "AclCommand"),
            Map.entry("kafka-broker-api-versions", "BrokerApiVersionsCommand"),
            Map.entry("kafka-client-compatibility-test", "ClientCompatibilityTest"),
            Map.entry("kafka-client-metrics", "ClientMetricsCommand"),
            Map.entry("kafka-cluster", "ClusterTool"),
            Map.entry("kafka-configs", "ConfigCommand"),
            Map.entry("kafka-console-consumer", "consumer.ConsoleConsumer"),
            Map.entry("kafka-console-producer", "ConsoleProducer"),
            Map.entry("kafka-console-share-consumer", "consumer.ConsoleShareConsumer"),
            Map.entry("kafka-consumer-groups", "consumer.group.ConsumerGroupCommand"),
            Map.entry("kafka-consumer-perf-test", "ConsumerPerformance"),
            Map.entry("kafka-delegation-tokens", "DelegationTokenCommand"),
            Map.entry("kafka-delete-records", "DeleteRecordsCommand"),
            Map.entry("kafka-e2e-latency", "EndToEndLatency"),
            Map.entry("kafka-features", "FeatureCommand"),
            Map.entry("kafka-get-offsets", "GetOffsetShell"),
            Map.entry("kafka-groups", "GroupsCommand"),
            Map.entry("kafka-leader-election", "LeaderElectionCommand"),
            Map.entry("kafka-log-dirs", "LogDirsCommand"),
            Map.entry("kafka-metadata-quorum", "MetadataQuorumCommand"),
            Map.entry("kafka-producer-perf-test", "ProducerPerformance"),
            Map.entry("kafka-reassign-partitions", "reassign.ReassignPartitionsCommand"),
            Map.entry("kafka-share-groups", "consumer.group.ShareGroupCommand"),
            Map.entry("kafka-streams-application-reset", "StreamsResetter"),
            Map.entry("kafka-streams-groups", "streams.StreamsGroupCommand"),
            Map.entry("kafka-topics", "TopicCommand"),
            Map.entry("kafka-transactions", "TransactionsCommand"));

    /** Tools that leave threads behind, or go on until they are killed. */
    private static final Map<String, String> ENDLESS = Map.of(
            "kafka-replica-verification", "ReplicaVerificationTool",
            "kafka-verifiable-consumer", "VerifiableConsumer",
            "kafka-verifiable-producer", "VerifiableProducer");

    /** What the first call of {@link Exit} asked for. Some tools catch it, and call it once more. */
    private Integer code;

    private int length;
    private final ByteArrayOutputStream said = new ByteArrayOutputStream();

    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        var file = Path.of(words.get(0));
        var real = System.out;
        var captured = new PrintStream(said, true, StandardCharsets.UTF_8);
        Exit.setExitProcedure((status, message) -> {
            if (code == null) {
                code = status;
                length = said.size();
            }
            throw new Ended();
        });
        System.setOut(captured);
        System.setErr(captured);
        try (var stage = new Stage(cluster, words.subList(1, words.size()))) {
            for (String entry : Files.readString(file).split("(?m)^(?=\\$ )")) {
                var parts = entry.split("\n", 2);
                var line = parts[0].substring("$ ".length());
                real.println(parts[0]);
                if (!stage.sets(line.split(" "))) {
                    real.print(answer(line, parts[1], cluster.bootstrap(), file.resolveSibling("tools")));
                }
            }
        } finally {
            System.setOut(real);
        }
    }

    /**
     * {@code until COMMAND | FILTER | FILTER…}, of which only the command is needed. Brokers learn of a change one after the other, so
     * {@code until} repeats the command until it says what is kept, or anything if nothing is.
     */
    private String answer(String line, String kept, String bootstrap, Path folder) throws Exception {
        var parts = List.of(line.replaceFirst("^until ", "").split(" \\| (?=grep -o |hide |sort$)"));
        var words = List.of(parts.get(0).replace(BROKERS, bootstrap).split(" "));
        if (ENDLESS.containsKey(words.get(0))) {
            return firstMatch(words, Pattern.compile(parts.get(1).substring("grep -o ".length())));
        }
        var deadline = Instant.now().plus(PATIENCE);
        while (true) {
            said.reset();
            code = null;
            execute(parts.get(0), bootstrap, folder);
            var text = normal(bootstrap);
            for (String filter : parts.subList(1, parts.size())) {
                text = filtered(text, filter);
            }
            var hasFailed = code != null && code != 0;
            text += hasFailed ? "exit code " + code + "\n" : "";
            var isAwaited = kept.isEmpty() ? !text.isEmpty() && !hasFailed : text.equals(kept);
            if (isAwaited || !line.startsWith("until ") || Instant.now().isAfter(deadline)) {
                return text;
            }
        }
    }

    private static String filtered(String text, String filter) {
        if (filter.equals("sort")) {
            return text.lines().map(line -> line.strip() + "\n").sorted().collect(Collectors.joining());
        }
        var found = Pattern.compile(filter.replaceFirst("^(grep -o|hide) ", ""), Pattern.MULTILINE).matcher(text);
        if (filter.startsWith("hide ")) {
            return found.replaceAll("...");
        }
        return found.results().map(match -> match.group() + "\n").collect(Collectors.joining());
    }

    /** Runs a tool in a Java machine of its own, until it has said this. If it never does, the answer is what it said instead. */
    private static String firstMatch(List<String> words, Pattern pattern) throws Exception {
        var main = "org.apache.kafka.tools." + ENDLESS.get(words.get(0));
        var builder = new ProcessBuilder("java", "-XX:TieredStopAtLevel=1", "-cp", System.getProperty("java.class.path"), main);
        builder.command().addAll(words.subList(1, words.size()));
        var tool = builder.redirectErrorStream(true).start();
        CompletableFuture.delayedExecutor(START_PATIENCE.toSeconds(), TimeUnit.SECONDS).execute(tool.toHandle()::destroyForcibly);
        var instead = new LinkedHashSet<String>();
        try (var lines = tool.inputReader()) {
            for (String line; (line = lines.readLine()) != null; instead.add(line)) {
                var found = pattern.matcher(line);
                if (found.find()) {
                    return found.group() + "\n";
                }
            }
            var first = instead.stream().limit(LINES_SHOWN_MAX).map(line -> line + "\n").collect(Collectors.joining());
            return first + "exit code " + tool.waitFor() + "\n";
        } finally {
            tool.destroyForcibly();
        }
    }

    /** {@code echo RECORD | TOOL WORD…}, or without the first part. A file's name is that of one in {@code folder}. */
    private void execute(String line, String bootstrap, Path folder) throws Exception {
        var parts = line.split(" \\| ", 2);
        var input = parts.length == 2 ? parts[0].substring("echo ".length()) + "\n" : "";
        System.setIn(new ByteArrayInputStream(input.getBytes(StandardCharsets.UTF_8)));
        var words = parts[parts.length - 1].split(" ");
        var main = Class.forName("org.apache.kafka.tools." + CLASSES.get(words[0])).getMethod("main", String[].class);
        var arguments = Arrays.stream(words).skip(1).map(word -> word.replace(BROKERS, bootstrap));
        var placed = arguments.map(word -> word.matches(".*\\.(json|csv)") ? folder.resolve(word).toString() : word);
        try {
            main.invoke(null, (Object) placed.toArray(String[]::new));
        } catch (InvocationTargetException error) {
            if (!(error.getCause() instanceof Ended)) {
                // As when the Java machine ends with it.
                System.out.println("Exception: " + error.getCause());
                length = said.size();
                code = 1;
            }
        }
    }

    private String normal(String bootstrap) {
        var text = said.toString(StandardCharsets.UTF_8);
        if (code != null) {
            text = new String(said.toByteArray(), 0, length, StandardCharsets.UTF_8);
        }
        var normal = new StringBuilder();
        for (String line : text.replace(bootstrap, BROKERS).split("\n")) {
            var logged = LOGGED.matcher(line);
            if (logged.matches()) {
                normal.append(logged.group(1)).append('\n');
                continue;
            }
            var words = line.replaceAll("TopicId: \\S+", "TopicId: ID")
                    .replaceAll("127\\.0\\.0\\.1:\\d+", "ADDRESS")
                    .replaceAll(": .*(org\\.apache\\.kafka\\.common\\.errors\\.\\w+).*", ": $1")
                    .replaceAll("(errors\\.\\w+|^Error[^:]*): (?!org).*", "$1")
                    .stripTrailing();
            // Neither where an error was thrown nor what the client logs.
            if (!words.isEmpty() && !words.matches("\\s+(at |\\.\\.\\. ).*|Caused by: .*|\\[.*\\] (WARN|ERROR) .*|java\\.util\\..*")) {
                normal.append(words).append('\n');
            }
        }
        return normal.toString();
    }

    /** The end of a tool, where the Java machine goes on. */
    static final class Ended extends Error {
        private static final long serialVersionUID = 1;
    }
}
