package tidemark;

import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.AbortTransactionSpec;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListTransactionsOptions;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.ProducerState;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ElectionNotNeededException;
import org.apache.kafka.common.errors.InvalidProducerEpochException;
import org.apache.kafka.common.errors.InvalidReplicaAssignmentException;
import org.apache.kafka.common.errors.UnknownTopicOrPartitionException;
import org.apache.kafka.common.serialization.StringSerializer;

/** Placed topics, elections, and transactions that hang: what Kafka's tools do with their admin client. */
final class Administration implements Scenario {
    private static final TopicPartition PAYMENTS = new TopicPartition("payments", 1);

    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        try (var admin = Admin.create(cluster.client())) {
            int broker = admin.describeCluster().nodes().get().iterator().next().id();
            placeReplicas(admin, broker);
            electLeaders(admin);
            endTransactions(cluster, admin);
        }
    }

    private static void placeReplicas(Admin admin, int broker) throws Exception {
        var here = List.of(broker);
        var placed = new NewTopic(PAYMENTS.topic(), Map.of(0, here, 1, here));
        admin.createTopics(List.of(placed)).all().get();
        var more = NewPartitions.increaseTo(3, List.of(here));
        admin.createPartitions(Map.of(PAYMENTS.topic(), more)).all().get();
        var found = admin.describeTopics(List.of(PAYMENTS.topic())).allTopicNames().get();
        int partitions = found.get(PAYMENTS.topic()).partitions().size();
        Scenario.check(partitions == 3, partitions + " partitions");

        var nowhere = new NewTopic("nowhere", Map.of(0, List.of(broker + 1)));
        fails(InvalidReplicaAssignmentException.class, admin.createTopics(List.of(nowhere)).all());
    }

    private static void electLeaders(Admin admin) throws Exception {
        var missing = new TopicPartition("nobody", 0);
        var elected = admin.electLeaders(ElectionType.PREFERRED, Set.of(PAYMENTS, missing)).partitions().get();
        Scenario.check(elected.get(PAYMENTS).get() instanceof ElectionNotNeededException, elected.toString());
        Scenario.check(elected.get(missing).get() instanceof UnknownTopicOrPartitionException, elected.toString());
    }

    private static void endTransactions(Cluster cluster, Admin admin) throws Exception {
        var settings = cluster.client("transactional.id", "pay-1");
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(PAYMENTS.topic(), PAYMENTS.partition(), "k", "v")).get();

            var open = producer(admin);
            Scenario.check(open.currentTransactionStartOffset().getAsLong() == 0, open.toString());
            int listed = listed(admin, new ListTransactionsOptions().filterOnTransactionalIdPattern("pay-.*"));
            Scenario.check(listed == 1, listed + " ids match");
            listed = listed(admin, new ListTransactionsOptions().filterOnTransactionalIdPattern("pay"));
            Scenario.check(listed == 0, "a pattern matches whole ids");
            listed = listed(admin, new ListTransactionsOptions().filterOnDuration(3_600_000));
            Scenario.check(listed == 0, "no transaction is so old");

            short epoch = (short) open.producerEpoch();
            // Kafka's tool sends 0 for an unknown coordinator. One that is too high must not fence it.
            fails(InvalidProducerEpochException.class, abort(admin, open, (short) (epoch + 1), 0));
            abort(admin, open, epoch, Integer.MAX_VALUE).get();
            Scenario.check(producer(admin).currentTransactionStartOffset().isEmpty(), "it is still open");

            producer.commitTransaction();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(PAYMENTS.topic(), PAYMENTS.partition(), "k", "v")).get();
            admin.forceTerminateTransaction("pay-1").result().get();
            var ended = admin.describeTransactions(List.of("pay-1")).description("pay-1").get();
            boolean isOver = ended.state() == TransactionState.EMPTY && ended.transactionStartTimeMs().isEmpty();
            Scenario.check(isOver, ended.toString());
        }
    }

    private static ProducerState producer(Admin admin) throws Exception {
        var found = admin.describeProducers(List.of(PAYMENTS)).partitionResult(PAYMENTS).get().activeProducers();
        Scenario.check(found.size() == 1, found.toString());
        return found.get(0);
    }

    private static int listed(Admin admin, ListTransactionsOptions options) throws Exception {
        return admin.listTransactions(options).all().get().size();
    }

    private static KafkaFuture<Void> abort(Admin admin, ProducerState open, short epoch, int coordinator) {
        var spec = new AbortTransactionSpec(PAYMENTS, open.producerId(), epoch, coordinator);
        return admin.abortTransaction(spec).all();
    }

    private static void fails(Class<? extends Exception> expected, KafkaFuture<Void> future) throws Exception {
        Optional<Throwable> cause = Optional.empty();
        try {
            future.get();
        } catch (ExecutionException failed) {
            cause = Optional.of(failed.getCause());
        }
        Scenario.check(cause.filter(expected::isInstance).isPresent(), expected + " was expected, not " + cause);
    }
}
