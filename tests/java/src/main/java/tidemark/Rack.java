package tidemark;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Reads the topic {@code orders} with {@code client.rack}, once at each isolation level, until it is killed. Prints the level, the
 * partition and the key of each record. The words are a file of settings and the rack.
 */
final class Rack implements Scenario {
    private static final Duration POLL = Duration.ofMillis(20);

    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        var consumers = new LinkedHashMap<String, KafkaConsumer<String, String>>();
        for (String isolation : List.of("read_uncommitted", "read_committed")) {
            var settings = new Properties();
            try (var file = Files.newBufferedReader(Path.of(words.get(0)))) {
                settings.load(file);
            }
            settings.put("client.rack", words.get(1));
            settings.put("isolation.level", isolation);
            var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
            var partitions = consumer.partitionsFor("orders").stream()
                    .map(one -> new TopicPartition(one.topic(), one.partition())).toList();
            consumer.assign(partitions);
            partitions.forEach(partition -> consumer.seek(partition, 0));
            consumers.put(isolation, consumer);
        }
        while (true) {
            consumers.forEach((isolation, consumer) -> {
                for (var record : consumer.poll(POLL)) {
                    System.out.println(isolation + " " + record.partition() + " " + record.key());
                }
            });
        }
    }
}
