package tidemark;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BooleanSupplier;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.GroupState;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A group with one of the two protocols: members share the partitions, a member that leaves hands over what it has committed, and
 * nothing is read twice.
 */
final class Handover implements Scenario {
    private static final int PARTITIONS = 4;
    private static final int RECORDS = 400;
    private static final Duration POLL = Duration.ofMillis(50);
    private static final Duration PATIENCE = Duration.ofMinutes(1);

    private final String protocol;

    Handover(String protocol) {
        this.protocol = protocol;
    }

    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        String topic = "orders-" + protocol;
        String group = "shop-" + protocol;
        cluster.createTopic(topic, PARTITIONS);
        Set<String> read = new HashSet<>();
        var first = member(cluster, topic, group);
        try (var second = member(cluster, topic, group)) {
            var both = List.of(first, second);
            await(both, read, () -> both.stream().allMatch(one -> one.assignment().size() == PARTITIONS / 2));
            produce(cluster, topic, 0);
            await(both, read, () -> read.size() == RECORDS);
            first.close(); // commits and leaves
            produce(cluster, topic, RECORDS);
            await(List.of(second), read, () -> read.size() == 2 * RECORDS);
            Scenario.check(second.assignment().size() == PARTITIONS, "the second member has " + second.assignment());
        } finally {
            first.close();
        }
        describe(cluster, topic, group);
    }

    private KafkaConsumer<String, String> member(Cluster cluster, String topic, String group) {
        var settings = cluster.client(
                "group.id", group, "group.protocol", protocol, "auto.offset.reset", "earliest");
        if (protocol.equals("classic")) {
            // How soon it learns that others have come or gone. The new protocol leaves that to the broker.
            settings.put("heartbeat.interval.ms", "100");
        }
        var member = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        member.subscribe(List.of(topic));
        return member;
    }

    private static void produce(Cluster cluster, String topic, int from) {
        try (var producer = new KafkaProducer<>(cluster.client(), new StringSerializer(), new StringSerializer())) {
            for (int index = from; index < from + RECORDS; index++) {
                producer.send(new ProducerRecord<>(topic, index % PARTITIONS, null, "order " + index));
            }
        }
    }

    private static void await(
            List<KafkaConsumer<String, String>> members, Set<String> read, BooleanSupplier isDone) {
        long deadline = System.nanoTime() + PATIENCE.toNanos();
        while (!isDone.getAsBoolean()) {
            var held = new ArrayList<Set<TopicPartition>>();
            for (var member : members) {
                held.add(member.assignment());
            }
            Scenario.check(System.nanoTime() < deadline, read.size() + " were read, members have " + held);
            for (var member : members) {
                for (var record : member.poll(POLL)) {
                    Scenario.check(read.add(record.value()), record + " is read twice");
                }
            }
        }
    }

    /** All is committed, and no member is left. */
    private static void describe(Cluster cluster, String topic, String group) throws Exception {
        try (var admin = Admin.create(cluster.client())) {
            var offsets = admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get();
            long committed = offsets.values().stream().mapToLong(offset -> offset.offset()).sum();
            Scenario.check(committed == 2 * RECORDS, offsets.toString());
            var found = admin.describeConsumerGroups(List.of(group)).describedGroups().get(group).get();
            Scenario.check(found.groupState() == GroupState.EMPTY, found.toString());
            var back = Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(7));
            admin.alterConsumerGroupOffsets(group, back).all().get();
            admin.deleteConsumerGroups(List.of(group)).all().get();
            var left = admin.listGroups().all().get();
            Scenario.check(left.stream().noneMatch(one -> one.groupId().equals(group)), left.toString());
        }
    }
}
