package tidemark;

import java.nio.file.Files;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.LongDeserializer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.Stores;

/**
 * An application that counts words, exactly once. It ends, and another one without any state goes on counting where it was: it
 * restores the counts from the topic of their changes. With the word 1 or 2, only that one of them runs.
 */
final class Streams implements Scenario {
    private static final String WORDS = "words";
    private static final String COUNTS = "counts";
    private static final int RECORDS = 300;
    private static final List<String> VOCABULARY = List.of("tide", "mark", "moon");
    private static final Duration PATIENCE = Duration.ofMinutes(1);

    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        var lives = words.isEmpty() ? List.of(1, 2) : List.of(Integer.parseInt(words.get(0)));
        if (lives.contains(1)) {
            cluster.createTopic(WORDS, 2);
            cluster.createTopic(COUNTS, 1);
        }
        var settings = cluster.client("isolation.level", "read_committed");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new LongDeserializer())) {
            var counts = new TopicPartition(COUNTS, 0);
            consumer.assign(List.of(counts));
            consumer.seekToBeginning(List.of(counts));
            for (int life : lives) {
                count(cluster, consumer, (long) life * RECORDS / VOCABULARY.size());
            }
        }
    }

    /** Runs the application until it has counted each word so often. */
    private static void count(Cluster cluster, KafkaConsumer<String, Long> consumer, long expected) throws Exception {
        try (var producer = new KafkaProducer<>(cluster.client(), new StringSerializer(), new StringSerializer())) {
            for (int index = 0; index < RECORDS; index++) {
                String word = VOCABULARY.get(index % VOCABULARY.size());
                producer.send(new ProducerRecord<>(WORDS, null, word));
            }
        }
        var state = Files.createTempDirectory("streams");
        var settings = cluster.client(
                "application.id", "counter",
                "state.dir", state.toString(),
                "processing.guarantee", "exactly_once_v2",
                "commit.interval.ms", "50",
                "heartbeat.interval.ms", "100");
        var application = new KafkaStreams(topology().build(), settings);
        try {
            application.start();
            Map<String, Long> found = new HashMap<>();
            long deadline = System.nanoTime() + PATIENCE.toNanos();
            while (VOCABULARY.stream().anyMatch(word -> found.getOrDefault(word, 0L) < expected)) {
                Scenario.check(System.nanoTime() < deadline, found + " of " + expected + ", " + application.state());
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    Long before = found.put(record.key(), record.value());
                    Scenario.check(before == null || before < record.value(), "state was lost: " + record);
                }
            }
            Scenario.check(found.values().stream().allMatch(count -> count == expected), "too often: " + found);
        } finally {
            application.close(CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP)
                    .withTimeout(PATIENCE));
            application.cleanUp();
            Files.delete(state);
        }
    }

    private static StreamsBuilder topology() {
        var builder = new StreamsBuilder();
        builder.stream(WORDS, Consumed.with(Serdes.String(), Serdes.String()))
                .groupBy((key, word) -> word, Grouped.with(Serdes.String(), Serdes.String()))
                .count(Materialized.<String, Long>as(Stores.inMemoryKeyValueStore("counted"))
                        .withKeySerde(Serdes.String())
                        .withValueSerde(Serdes.Long()))
                .toStream()
                .to(COUNTS, Produced.with(Serdes.String(), Serdes.Long()));
        return builder;
    }
}
