package tidemark;

import java.time.Duration;
import java.util.List;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A consumer with the default settings. The words are a topic, a group, and {@code subscribe} or {@code assign}. It prints {@code ready}
 * once it has found the end of the topic, and then {@code record VALUE} until it is killed.
 */
final class Follow implements Scenario {
    @Override
    public void run(Cluster cluster, List<String> words) {
        var settings = cluster.client("group.id", words.get(1));
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            if (words.get(2).equals("assign")) {
                var partitions = consumer.partitionsFor(words.get(0)).stream();
                consumer.assign(partitions.map(it -> new TopicPartition(it.topic(), it.partition())).toList());
            } else {
                consumer.subscribe(List.of(words.get(0)));
            }
            for (boolean isReady = false; ; ) {
                poll(consumer).forEach(record -> System.out.println("record " + record.value()));
                if (!isReady && !consumer.assignment().isEmpty()) {
                    consumer.assignment().forEach(consumer::position);
                    System.out.println("ready");
                    isReady = true;
                }
            }
        }
    }

    /**
     * Survives a bug of kafka-clients 4.4.0, as "Switching by DNS" advises. On {@code REBOOTSTRAP_REQUIRED} the client closes all its
     * connections, and then fails on the other responses that it has already received.
     */
    private static ConsumerRecords<String, String> poll(KafkaConsumer<String, String> consumer) {
        try {
            return consumer.poll(Duration.ofSeconds(1));
        } catch (IllegalStateException error) {
            if (!String.valueOf(error.getMessage()).startsWith("There are no in-flight requests")) {
                throw error;
            }
            error.printStackTrace();
            return ConsumerRecords.empty();
        }
    }
}
