package tidemark;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** What goes on in a cluster while {@link Tools} look at it: members of groups, open transactions, and nodes that die. */
final class Stage implements AutoCloseable {
    private final Scenario.Cluster cluster;
    private final List<String> pids;
    private final List<Runnable> ends = new ArrayList<>();

    Stage(Scenario.Cluster cluster, List<String> pids) {
        this.cluster = cluster;
        this.pids = pids;
    }

    /** Carries a command out, and says whether it is one of these. */
    boolean sets(String[] words) throws Exception {
        switch (words[0]) {
            case "member" -> join(words[1], words[2], words[3]);
            case "transaction" -> begin(words[1], words[2]);
            case "kill" -> ProcessHandle.of(Long.parseLong(pids.get(Integer.parseInt(words[1]) - 1))).orElseThrow().destroyForcibly();
            default -> {
                return false;
            }
        }
        return true;
    }

    /** The member reads one record, commits, and stays: its heartbeats need no further call. */
    private void join(String group, String topic, String protocol) {
        var settings = cluster.client("group.id", group, "client.id", "member", "group.protocol", protocol,
                "auto.offset.reset", "earliest", "enable.auto.commit", "false", "max.poll.records", "1");
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        ends.add(() -> consumer.close(CloseOptions.timeout(Duration.ZERO)));
        consumer.subscribe(List.of(topic));
        Scenario.check(!consumer.poll(Duration.ofMinutes(1)).isEmpty(), group + " reads nothing");
        consumer.commitSync();
    }

    /** The producer writes one record, and leaves its transaction open. */
    private void begin(String id, String topic) throws Exception {
        var producer = new KafkaProducer<>(cluster.client("transactional.id", id), new StringSerializer(), new StringSerializer());
        ends.add(() -> producer.close(Duration.ZERO));
        producer.initTransactions();
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(topic, "open")).get();
    }

    @Override
    public void close() {
        ends.forEach(Runnable::run);
    }
}
