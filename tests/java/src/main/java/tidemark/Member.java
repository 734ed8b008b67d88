package tidemark;

import java.time.Duration;
import java.util.List;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Reads at least so many records of a topic in the group {@code shop-java}, prints their partitions and offsets, and commits by
 * closing. The words are the topic and the number.
 */
final class Member implements Scenario {
    private static final Duration PATIENCE = Duration.ofSeconds(90);

    @Override
    public void run(Cluster cluster, List<String> words) {
        var settings = cluster.client("group.id", "shop-java", "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(words.get(0)));
            long deadline = System.nanoTime() + PATIENCE.toNanos();
            for (int missing = Integer.parseInt(words.get(1)); missing > 0; ) {
                Scenario.check(System.nanoTime() < deadline, missing + " records are missing");
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    System.out.println(record.partition() + " " + record.offset());
                    missing--;
                }
            }
        }
    }
}
