package tidemark;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.InvalidRegularExpression;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The words are patterns that the broker evaluates. Prints a line for each: the topics that it selects, or {@code invalid}. */
final class Patterns implements Scenario {
    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        var subscriptions = new ArrayList<Callable<String>>();
        for (String pattern : words) {
            String group = "pattern-" + subscriptions.size();
            subscriptions.add(() -> selection(cluster, group, pattern));
        }
        try (var threads = Executors.newCachedThreadPool()) {
            for (var selection : threads.invokeAll(subscriptions)) {
                System.out.println("selects " + selection.get());
            }
        }
    }

    private static String selection(Cluster cluster, String group, String pattern) {
        var settings = cluster.client("group.id", group, "group.protocol", "consumer", "enable.auto.commit", "false");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(new SubscriptionPattern(pattern));
            while (consumer.assignment().isEmpty()) {
                consumer.poll(Duration.ofMillis(100));
            }
            return String.join(" ", consumer.assignment().stream().map(TopicPartition::topic).sorted().toList());
        } catch (InvalidRegularExpression _) {
            return "invalid";
        }
    }
}
