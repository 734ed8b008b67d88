package tidemark;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Reads a partition whose older records are only in the bucket: from offset 0 with {@code read_committed}, and by timestamp.
 *
 * <p>The words are the topic, and a file with the offset, timestamp and value of each committed record. Before the second poll
 * and before the searches it prints {@code paused} and waits for a byte of input, so that the caller can kill the leader.
 */
final class Tiered implements Scenario {
    private static final Duration POLL = Duration.ofSeconds(1);
    private static final int SEARCHES = 8;

    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        var partition = new TopicPartition(words.get(0), 0);
        var expected = Files.readAllLines(Path.of(words.get(1)));
        var settings = cluster.client("isolation.level", "read_committed", "auto.offset.reset", "none");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
                var admin = Admin.create(cluster.client())) {
            long localStart = offset(admin, partition, OffsetSpec.earliestLocal());
            long last = field(expected.get(expected.size() - 1), 0);
            Scenario.check(offset(admin, partition, OffsetSpec.earliest()) == 0, "the log does not start at 0");
            Scenario.check(last / 2 < localStart && localStart < last, "the disk starts at " + localStart + " of " + last);
            Scenario.check(offset(admin, partition, OffsetSpec.latestTiered()) >= localStart - 1, "the bucket ends too early");

            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            int read = consume(consumer, expected, 0, 1);
            pause();
            consume(consumer, expected, read, expected.size());
            pause();
            for (int search = 0; search <= SEARCHES; search++) {
                int index = (expected.size() - 1) * search / SEARCHES;
                var line = expected.get(index);
                var found = consumer.offsetsForTimes(Map.of(partition, field(line, 1))).get(partition);
                Scenario.check(found != null && found.offset() == field(line, 0), found + " instead of " + field(line, 0));
                consumer.seek(partition, found.offset());
                consume(consumer, expected, index, index + 1);
            }
        }
    }

    /** Compares records with the lines from {@code next} to at least {@code end}, and returns how far it came. */
    private static int consume(KafkaConsumer<String, String> consumer, List<String> expected, int next, int end) {
        while (next < end) {
            for (var record : consumer.poll(POLL)) {
                var seen = record.offset() + " " + record.timestamp() + " " + record.value();
                Scenario.check(seen.equals(expected.get(next)), seen + " instead of " + expected.get(next));
                next++;
            }
        }
        return next;
    }

    private static void pause() throws Exception {
        System.out.println("paused");
        Scenario.check(System.in.read() >= 0, "the caller has gone");
    }

    private static long offset(Admin admin, TopicPartition partition, OffsetSpec spec) throws Exception {
        return admin.listOffsets(Map.of(partition, spec)).partitionResult(partition).get().offset();
    }

    private static long field(String line, int index) {
        return Long.parseLong(line.split(" ")[index]);
    }
}
