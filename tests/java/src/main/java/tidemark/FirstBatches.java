package tidemark;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/** A new producer's first batch is too large and is split, while its second batch is in flight. All records arrive in order. */
final class FirstBatches implements Scenario {
    private static final String TOPIC = "first-batches";
    private static final int PRODUCERS = 5;
    /** They fill one batch of the default size, and a small part of another. */
    private static final int RECORDS = 18;

    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        try (var admin = Admin.create(cluster.client())) {
            var topic = new NewTopic(TOPIC, Optional.of(1), Optional.empty()).configs(Map.of("max.message.bytes", "10000"));
            admin.createTopics(List.of(topic)).all().get();
        }
        long expected = 0;
        for (int round = 0; round < PRODUCERS; round++) {
            try (var producer = new KafkaProducer<>(cluster.client(), new StringSerializer(), new StringSerializer())) {
                var sent = new ArrayList<Future<RecordMetadata>>();
                for (int count = 0; count < RECORDS; count++) {
                    sent.add(producer.send(new ProducerRecord<>(TOPIC, "key", "x".repeat(1000))));
                }
                producer.flush();
                for (var record : sent) {
                    long offset = record.get(1, TimeUnit.MINUTES).offset();
                    Scenario.check(offset == expected, "record " + expected + " is at offset " + offset);
                    expected++;
                }
            }
        }
    }
}
