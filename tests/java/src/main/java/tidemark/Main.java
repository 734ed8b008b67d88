package tidemark;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** {@code java tidemark.Main SCENARIO BOOTSTRAP WORD…}: one scenario, or several with commas between them, at the same time. */
public final class Main {
    private static final Map<String, Scenario> SCENARIOS = Map.ofEntries(
            Map.entry("administration", new Administration()),
            Map.entry("classic-group", new Handover("classic")),
            Map.entry("consumer-group", new Handover("consumer")),
            Map.entry("feed", new Feed()),
            Map.entry("first-batches", new FirstBatches()),
            Map.entry("follow", new Follow()),
            Map.entry("groups", new Groups()),
            Map.entry("instances", new Instances()),
            Map.entry("logins", new Logins()),
            Map.entry("member", new Member()),
            Map.entry("patterns", new Patterns()),
            Map.entry("pipeline", new Pipeline()),
            Map.entry("rack", new Rack()),
            Map.entry("refused", new Refused()),
            Map.entry("rotation", new Rotation()),
            Map.entry("settings", new Settings()),
            Map.entry("streams", new Streams()),
            Map.entry("tiered", new Tiered()),
            Map.entry("tokens", new Tokens()),
            Map.entry("tools", new Tools()),
            Map.entry("transactions", new Transactions()),
            Map.entry("worker", new Worker()));

    private Main() {}

    public static void main(String[] arguments) throws Exception {
        var words = Arrays.asList(arguments);
        var threads = Executors.newCachedThreadPool();
        try {
            var running = new ArrayList<Future<Void>>();
            for (String name : words.get(0).split(",")) {
                var scenario = SCENARIOS.get(name);
                Scenario.check(scenario != null, "there is no scenario " + name);
                Callable<Void> work = () -> run(scenario, words.subList(1, words.size()));
                running.add(threads.submit(work));
            }
            for (var one : running) {
                one.get();
            }
        } finally {
            threads.shutdownNow();
        }
        System.out.println("ok");
    }

    private static Void run(Scenario scenario, List<String> words) throws Exception {
        scenario.run(new Scenario.Cluster(words.get(0)), words.subList(1, words.size()));
        return null;
    }
}
