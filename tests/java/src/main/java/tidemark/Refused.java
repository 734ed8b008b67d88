package tidemark;

import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.GroupAuthorizationException;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.apache.kafka.common.errors.TransactionalIdAuthorizationException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** What the user {@code shop} may not do is told before any timeout, and its clients go on with what is allowed. */
final class Refused implements Scenario {
    /** Also beside a busy processor. A client that is told nothing waits for a minute. */
    private static final Duration PATIENCE = Duration.ofSeconds(20);
    private static final String PASSWORD = "secret of the shop";

    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        try (var producer = producer(cluster, null)) {
            for (String topic : List.of("hidden", "missing")) {
                told(TopicAuthorizationException.class, () -> send(producer, topic));
            }
            send(producer, "logins");
        }
        for (String protocol : List.of("classic", "consumer")) {
            told(TopicAuthorizationException.class, () -> read(cluster, protocol, "shop-" + protocol, "hidden"));
            told(GroupAuthorizationException.class, () -> read(cluster, protocol, "other", "logins"));
            Scenario.check(read(cluster, protocol, "shop-" + protocol, "logins") > 0, "nothing to read");
        }
        match(cluster);
        try (var producer = producer(cluster, "other")) {
            told(TransactionalIdAuthorizationException.class, () -> {
                producer.initTransactions();
                return null;
            });
        }
        try (var producer = producer(cluster, "shop-java")) {
            producer.initTransactions();
            producer.beginTransaction();
            told(TopicAuthorizationException.class, () -> send(producer, "hidden"));
            producer.abortTransaction();
            producer.beginTransaction();
            send(producer, "logins");
            producer.commitTransaction();
        }
    }

    private static void told(Class<? extends Exception> error, Callable<?> refused) throws Exception {
        try {
            refused.call();
        } catch (Exception thrown) {
            var cause = thrown instanceof ExecutionException ? thrown.getCause() : thrown;
            if (!error.isInstance(cause)) {
                throw thrown;
            }
            return;
        }
        throw new AssertionError("no " + error);
    }

    private static Object send(KafkaProducer<String, String> producer, String topic) throws Exception {
        return producer.send(new ProducerRecord<>(topic, "by Java")).get();
    }

    private static int read(Cluster cluster, String protocol, String group, String topic) {
        var settings = settings(cluster);
        settings.put("group.protocol", protocol);
        settings.put("group.id", group);
        settings.put("auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            return consumer.poll(PATIENCE).count();
        }
    }

    /** The broker matches the pattern, and names only what the user may read. */
    private static void match(Cluster cluster) {
        var settings = settings(cluster);
        settings.put("group.protocol", "consumer");
        settings.put("group.id", "shop-pattern");
        settings.put("auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(new SubscriptionPattern(".*"));
            Scenario.check(!consumer.poll(PATIENCE).isEmpty(), "nothing to read");
            var topics = consumer.assignment().stream().map(TopicPartition::topic).distinct().toList();
            Scenario.check(topics.equals(List.of("logins")), topics.toString());
        }
    }

    private static KafkaProducer<String, String> producer(Cluster cluster, String transactionalId) {
        var settings = settings(cluster);
        if (transactionalId != null) {
            settings.put("transactional.id", transactionalId);
        }
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    private static Properties settings(Cluster cluster) {
        return Logins.settings(cluster, "shop", "scram.Scram", "SCRAM-SHA-256", PASSWORD);
    }
}
