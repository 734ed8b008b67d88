package tidemark;

import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.HashMap;
import java.util.List;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * A share consumer that accepts records until it is killed. The words are the topic and the group. It prints the lines that
 * tests/python/queues/workers.py reads.
 */
final class Worker implements Scenario {
    @Override
    public void run(Cluster cluster, List<String> words) {
        var settings = cluster.client("group.id", words.get(1));
        try (var consumer = new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(words.get(0)));
            while (true) {
                var offsets = new HashMap<Integer, StringBuilder>();
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    offsets.computeIfAbsent(record.partition(), key -> new StringBuilder()).append(' ').append(record.offset());
                }
                if (offsets.isEmpty()) {
                    continue;
                }
                offsets.forEach((partition, text) -> report("got", partition, text));
                consumer.commitSync().forEach((partition, error) -> {
                    if (error.isEmpty() && offsets.containsKey(partition.partition())) {
                        report("accepted", partition.partition(), offsets.get(partition.partition()));
                    }
                });
            }
        }
    }

    private static void report(String event, int partition, CharSequence offsets) {
        System.out.println(event + " " + ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now()) + " " + partition + offsets);
    }
}
