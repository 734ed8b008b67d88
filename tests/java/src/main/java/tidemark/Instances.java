package tidemark;

import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.DescribeStreamsGroupsOptions;
import org.apache.kafka.clients.admin.StreamsGroupMemberAssignment.TaskIds;
import org.apache.kafka.clients.admin.StreamsGroupMemberDescription;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.internals.Exit;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StoreQueryParameters;
import org.apache.kafka.streams.errors.InvalidStateStoreException;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.state.HostInfo;
import org.apache.kafka.streams.state.QueryableStoreTypes;
import org.slf4j.LoggerFactory;

/**
 * Runs instances of {@link Orders} and Kafka's tools for tests/python/streams/jvm.py. A request is a line of words with tabs between
 * them, and its response is a line of JSON.
 */
final class Instances implements Scenario {
    private static final Duration PATIENCE = Duration.ofMinutes(1);
    private static final int DESCRIBE_TIMEOUT_MS = 2_000;

    private record Instance(KafkaStreams streams, List<Throwable> errors) {}

    private final Map<String, Instance> instances = new HashMap<>();
    private Cluster cluster;
    private Admin admin;

    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        this.cluster = cluster;
        // The logger must find the real standard error, before a tool's is captured.
        LoggerFactory.getILoggerFactory();
        var requests = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = requests.readLine()) != null; ) {
            var request = List.of(line.split("\t"));
            var name = request.get(1);
            var rest = request.subList(2, request.size());
            Object response = switch (request.get(0)) {
                case "start" -> start(name, rest);
                case "stop" -> stop(name, rest.get(0));
                case "status" -> status(instances.get(name));
                case "query" -> rest.stream().map(key -> query(instances.get(name).streams(), key)).toList();
                case "describe" -> describe(name);
                case "coordinator" -> coordinator(name, rest.get(0));
                case "tool" -> tool(name, rest);
                default -> throw new IllegalArgumentException(line);
            };
            System.out.println(json(response));
        }
    }

    /**
     * The words are the topics' prefix, the variant, the trace file, the user's properties, and names and values of settings.
     * Returns the error if the client itself refuses the topology.
     */
    private String start(String name, List<String> words) throws IOException {
        var orders = new Orders(words.get(0), words.get(1), new PrintStream(new FileOutputStream(words.get(2), true)));
        var settings = new Cluster(words.get(3)).client(words.subList(4, words.size()).toArray(String[]::new));
        Instance instance;
        try {
            instance = new Instance(new KafkaStreams(orders.builder().build(settings), settings), new CopyOnWriteArrayList<>());
        } catch (UnsupportedOperationException error) {
            return rootCause(error);
        }
        instance.streams().setUncaughtExceptionHandler(error -> {
            instance.errors().add(error);
            return orders.variant().equals("failing")
                    ? StreamThreadExceptionResponse.SHUTDOWN_APPLICATION
                    : StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        instances.put(name, instance);
        instance.streams().start();
        return "";
    }

    private boolean stop(String name, String operation) {
        var options = CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.valueOf(operation));
        return instances.remove(name).streams().close(options.withTimeout(PATIENCE));
    }

    private static Map<String, Object> status(Instance instance) {
        var active = new ArrayList<String>();
        var standby = new ArrayList<String>();
        for (var thread : instance.streams().metadataForLocalThreads()) {
            thread.activeTasks().forEach(task -> active.add(task.taskId().toString()));
            thread.standbyTasks().forEach(task -> standby.add(task.taskId().toString()));
        }
        var errors = instance.errors().stream().map(Instances::rootCause).toList();
        return Map.of("state", instance.streams().state(), "active", active, "standby", standby, "errors", errors);
    }

    private static String rootCause(Throwable error) {
        return error.getCause() == null ? error.getClass().getSimpleName() + ": " + error.getMessage() : rootCause(error.getCause());
    }

    /** The ports of the instances that have the key, and its value if it is active here. Empty during a rebalance. */
    private static Map<String, Object> query(KafkaStreams streams, String key) {
        try {
            var place = streams.queryMetadataForKey(Orders.TOTALS, key, new StringSerializer());
            if (place == null || place.partition() < 0) {
                return Map.of();
            }
            var store = StoreQueryParameters.fromNameAndType(Orders.TOTALS, QueryableStoreTypes.<String, String>keyValueStore());
            var hasTasks = streams.metadataForLocalThreads().stream()
                    .flatMap(thread -> thread.activeTasks().stream())
                    .anyMatch(task -> task.taskId().subtopology() == 1);
            var value = hasTasks ? streams.store(store).get(key) : null;
            return Map.of(
                    "partition", place.partition(),
                    "active", place.activeHost().port(),
                    "standby", place.standbyHosts().stream().map(HostInfo::port).toList(),
                    "value", value == null ? "" : value);
        } catch (InvalidStateStoreException | IllegalStateException error) {
            return Map.of();
        }
    }

    private Admin admin() {
        if (admin == null) {
            admin = Admin.create(cluster.client());
        }
        return admin;
    }

    private int coordinator(String group, String protocol) throws ExecutionException, InterruptedException {
        return protocol.equals("classic")
                ? admin().describeClassicGroups(List.of(group)).all().get().get(group).coordinator().id()
                : admin().describeStreamsGroups(List.of(group)).all().get().get(group).coordinator().id();
    }

    /** If the request fails, the state is the error's class. */
    private Map<String, Object> describe(String group) throws InterruptedException {
        try {
            var options = new DescribeStreamsGroupsOptions().timeoutMs(DESCRIBE_TIMEOUT_MS);
            var described = admin().describeStreamsGroups(List.of(group), options).all().get().get(group);
            return Map.of("state", described.groupState(), "members", described.members().stream().map(Instances::member).toList());
        } catch (ExecutionException error) {
            return Map.of("state", error.getCause().getClass().getSimpleName(), "members", List.of());
        }
    }

    private static Map<String, Object> member(StreamsGroupMemberDescription member) {
        return Map.of(
                "client", member.clientId(),
                "process", member.processId(),
                "instance", member.instanceId().orElse(""),
                "epoch", member.memberEpoch(),
                "port", member.userEndpoint().map(StreamsGroupMemberDescription.Endpoint::port).orElse(0),
                "active", tasks(member.assignment().activeTasks()),
                "standby", tasks(member.assignment().standbyTasks()));
    }

    private static List<String> tasks(List<TaskIds> tasks) {
        return tasks.stream().flatMap(it -> it.partitions().stream().map(partition -> it.subtopologyId() + "_" + partition)).toList();
    }

    /** What the tool printed until its first call of {@link Exit}, and its exit code. */
    private static Map<String, Object> tool(String name, List<String> arguments) throws ReflectiveOperationException {
        var printed = new ByteArrayOutputStream();
        var result = new HashMap<String, Object>();
        Exit.setExitProcedure((code, message) -> {
            result.putIfAbsent("code", code);
            result.putIfAbsent("output", printed.toString(StandardCharsets.UTF_8));
            throw new Tools.Ended();
        });
        PrintStream out = System.out, err = System.err, captured = new PrintStream(printed, true, StandardCharsets.UTF_8);
        System.setOut(captured);
        System.setErr(captured);
        try {
            var main = Class.forName("org.apache.kafka.tools." + Tools.CLASSES.get(name)).getMethod("main", String[].class);
            main.invoke(null, (Object) arguments.toArray(String[]::new));
        } catch (InvocationTargetException error) {
            captured.println("Exception: " + error.getCause());
            result.putIfAbsent("code", 1);
        } finally {
            System.setOut(out);
            System.setErr(err);
        }
        result.putIfAbsent("code", 0);
        result.putIfAbsent("output", printed.toString(StandardCharsets.UTF_8));
        return result;
    }

    private static String json(Object value) {
        if (value instanceof Map<?, ?> map) {
            var entries = map.entrySet().stream().map(entry -> json(entry.getKey()) + ":" + json(entry.getValue()));
            return entries.collect(Collectors.joining(",", "{", "}"));
        }
        if (value instanceof Collection<?> items) {
            return items.stream().map(Instances::json).collect(Collectors.joining(",", "[", "]"));
        }
        if (value instanceof Number || value instanceof Boolean) {
            return value.toString();
        }
        var escaped = value.toString().chars()
                .mapToObj(c -> c < ' ' || c == '"' || c == '\\' ? String.format("\\u%04x", c) : String.valueOf((char) c));
        return escaped.collect(Collectors.joining("", "\"", "\""));
    }
}
