package tidemark.test;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AdminClientConfig;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicPartition;
import org.springframework.kafka.test.EmbeddedKafkaBroker;

/**
 * Spring's {@link EmbeddedKafkaBroker} on a Tidemark cluster. {@link EmbeddedTidemark} provides one. A test that constructs an
 * {@code EmbeddedKafkaKraftBroker} itself can construct this instead, which then sets the same system properties.
 */
public final class TidemarkKafkaBroker implements EmbeddedKafkaBroker {
    static final String BOOT_PROPERTY = "spring.kafka.bootstrap-servers";
    private static final Duration ASSIGNMENT_TIMEOUT = Duration.ofSeconds(60);
    private static final Duration POLL_INTERVAL = Duration.ofMillis(50);

    private final TidemarkCluster.Builder options = TidemarkCluster.builder();
    private final int partitions;
    private final Set<String> topics;
    private volatile TidemarkCluster cluster;
    private volatile Duration adminTimeout = Duration.ofSeconds(DEFAULT_ADMIN_TIMEOUT);
    private String brokerListProperty = BOOT_PROPERTY;

    /** {@link #afterPropertiesSet()} starts {@code count} nodes, and creates the topics. Spring calls it if this is a bean. */
    public TidemarkKafkaBroker(int count, int partitions, String... topics) {
        this.partitions = partitions;
        this.topics = Set.copyOf(List.of(topics));
        options.nodes(count).partitions(partitions).topics(topics);
    }

    TidemarkKafkaBroker(TidemarkCluster running) {
        partitions = running.partitions;
        topics = running.topics;
        cluster = running;
        adminTimeout = running.timeout;
    }

    /** The running cluster, whose nodes a test can kill and pause. */
    public TidemarkCluster cluster() {
        if (cluster == null) {
            throw new IllegalStateException("the broker is not started: call afterPropertiesSet() first");
        }
        return cluster;
    }

    @Override
    public synchronized void afterPropertiesSet() {
        if (cluster == null) {
            cluster = options.start();
            System.setProperty(brokerListProperty, getBrokersAsString());
            System.setProperty(SPRING_EMBEDDED_KAFKA_BROKERS, getBrokersAsString());
        }
    }

    @Override
    public void destroy() {
        if (cluster != null) {
            cluster.close();
        }
    }

    @Override
    public TidemarkKafkaBroker kafkaPorts(int... ports) {
        return beforeStart(() -> options.ports(ports));
    }

    @Override
    public TidemarkKafkaBroker brokerProperties(Map<String, String> properties) {
        return beforeStart(() -> properties.forEach(options::kafkaSetting));
    }

    /** One broker setting by Kafka's name. */
    public TidemarkKafkaBroker brokerProperty(String name, Object value) {
        return beforeStart(() -> options.kafkaSetting(name, value));
    }

    @Override
    public TidemarkKafkaBroker brokerListProperty(String name) {
        return beforeStart(() -> brokerListProperty = name);
    }

    @Override
    public TidemarkKafkaBroker adminTimeout(int seconds) {
        adminTimeout = Duration.ofSeconds(seconds);
        return this;
    }

    @Override
    public String getBrokersAsString() {
        return cluster().bootstrapServers();
    }

    @Override
    public Set<String> getTopics() {
        return new HashSet<>(cluster == null ? topics : cluster.topics);
    }

    @Override
    public int getPartitionsPerTopic() {
        return partitions;
    }

    @Override
    public void addTopics(String... names) {
        throwAny(addTopicsWithResults(names));
    }

    @Override
    public void addTopics(NewTopic... added) {
        throwAny(addTopicsWithResults(added));
    }

    @Override
    public Map<String, Exception> addTopicsWithResults(String... names) {
        short replicas = (short) cluster().nodes().size();
        return addTopicsWithResults(
                Stream.of(names).distinct().map(name -> new NewTopic(name, partitions, replicas)).toArray(NewTopic[]::new));
    }

    /** As in Spring, a topic that was created maps to null. */
    @Override
    public Map<String, Exception> addTopicsWithResults(NewTopic... added) {
        if (cluster().caFile().isPresent()) {
            throw new TidemarkException(
                    "on a secure cluster, create topics with `topics` or with cli(\"topic\", \"create\", NAME)");
        }
        Map<String, Exception> results = new HashMap<>();
        Admin admin = Admin.create(Map.<String, Object>of(AdminClientConfig.BOOTSTRAP_SERVERS_CONFIG, getBrokersAsString()));
        try {
            admin.createTopics(List.of(added)).values().forEach((name, creation) -> results.put(name, failureOf(creation)));
        } finally {
            admin.close(Duration.ZERO);
        }
        // Spring also lists a topic whose creation has failed, so a test can consume from one that already existed.
        cluster.topics.addAll(results.keySet());
        return results;
    }

    @Override
    public void consumeFromAllEmbeddedTopics(Consumer<?, ?> consumer) {
        consumeFromAllEmbeddedTopics(consumer, false);
    }

    @Override
    public void consumeFromAllEmbeddedTopics(Consumer<?, ?> consumer, boolean seekToEnd) {
        consumeFromEmbeddedTopics(consumer, seekToEnd, getTopics().toArray(String[]::new));
    }

    @Override
    public void consumeFromAnEmbeddedTopic(Consumer<?, ?> consumer, String topic) {
        consumeFromEmbeddedTopics(consumer, false, topic);
    }

    @Override
    public void consumeFromAnEmbeddedTopic(Consumer<?, ?> consumer, boolean seekToEnd, String topic) {
        consumeFromEmbeddedTopics(consumer, seekToEnd, topic);
    }

    @Override
    public void consumeFromEmbeddedTopics(Consumer<?, ?> consumer, String... names) {
        consumeFromEmbeddedTopics(consumer, false, names);
    }

    @Override
    public void consumeFromEmbeddedTopics(Consumer<?, ?> consumer, boolean seekToEnd, String... names) {
        Set<String> unknown = new HashSet<>(List.of(names));
        unknown.removeAll(getTopics());
        if (!unknown.isEmpty()) {
            throw new IllegalStateException(unknown + " are not embedded topics: name them in `topics`, or call addTopics()");
        }
        Collection<TopicPartition> assigned = subscribe(consumer, List.of(names));
        if (seekToEnd) {
            consumer.seekToEnd(assigned);
            // The seek is lazy, and would otherwise skip what the test sends next.
            assigned.forEach(consumer::position);
        } else {
            consumer.seekToBeginning(assigned);
        }
    }

    /** Returns the consumer's first assignment. */
    private static Collection<TopicPartition> subscribe(Consumer<?, ?> consumer, List<String> names) {
        CompletableFuture<Collection<TopicPartition>> assignment = new CompletableFuture<>();
        consumer.subscribe(names, new ConsumerRebalanceListener() {
            @Override
            public void onPartitionsAssigned(Collection<TopicPartition> assigned) {
                assignment.complete(List.copyOf(assigned));
            }

            @Override
            public void onPartitionsRevoked(Collection<TopicPartition> revoked) {
                // Only the first assignment is awaited.
            }
        });
        long began = System.nanoTime();
        while (!assignment.isDone()) {
            if (System.nanoTime() - began > ASSIGNMENT_TIMEOUT.toNanos()) {
                throw new IllegalStateException(
                        "the consumer has no assignment of " + names + " after " + ASSIGNMENT_TIMEOUT.toSeconds() + " s");
            }
            consumer.poll(POLL_INTERVAL);
        }
        return assignment.join();
    }

    private Exception failureOf(KafkaFuture<Void> creation) {
        try {
            creation.get(NANOSECONDS.convert(adminTimeout), NANOSECONDS);
            return null;
        } catch (ExecutionException | TimeoutException error) {
            return error;
        } catch (InterruptedException error) {
            throw TidemarkException.interrupted("the creation of a topic", error);
        }
    }

    private static void throwAny(Map<String, Exception> results) {
        results.forEach((name, error) -> {
            if (error != null) {
                throw new KafkaException("cannot create the topic " + name + ": " + error, error);
            }
        });
    }

    private synchronized TidemarkKafkaBroker beforeStart(Runnable change) {
        if (cluster != null) {
            throw new IllegalStateException(
                    "the broker is already started: set this before afterPropertiesSet(), or in @EmbeddedTidemark");
        }
        change.run();
        return this;
    }
}
