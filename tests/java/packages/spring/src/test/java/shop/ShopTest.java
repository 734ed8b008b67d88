package shop;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.Map;
import java.util.concurrent.Exchanger;
import org.apache.kafka.clients.admin.Admin;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.core.env.Environment;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.test.EmbeddedKafkaBroker;
import tidemark.test.EmbeddedTidemark;
import tidemark.test.TidemarkCluster;

@SpringBootTest
@EmbeddedTidemark(
        count = 3,
        topics = "${shop.topic}",
        brokerProperties = "num.partitions=${shop.partitions}",
        brokerPropertiesLocation = "classpath:broker.properties")
class ShopTest {
    /** Other classes, which run at the same time, show their clusters here. */
    static final Exchanger<TidemarkCluster> SAME_ANNOTATION = new Exchanger<>();
    static final Exchanger<TidemarkCluster> OTHER_ANNOTATION = new Exchanger<>();

    @Autowired
    TidemarkCluster cluster;

    @Test
    void theListenerGetsAnOrderAfterAFailover(
            @Autowired KafkaTemplate<String, String> kafka, @Autowired Shop shop) throws Exception {
        var killed = cluster.killLeader("orders");
        kafka.send("orders", 0, "ann", "tea").join();
        assertThat(shop.received.poll(2, MINUTES)).isEqualTo("tea");
        cluster.restart(killed);
    }

    @Test
    void theContextKnowsTheCluster(@Autowired Environment environment, @Autowired EmbeddedKafkaBroker broker) {
        assertThat(broker.getBrokersAsString()).isEqualTo(cluster.bootstrapServers());
        assertThat(broker.getTopics()).containsExactly("orders");
        assertThat(environment.getProperty("spring.embedded.kafka.brokers")).isEqualTo(cluster.bootstrapServers());
        assertThat(environment.getProperty("tidemark.schema-registry-url")).isEqualTo(cluster.nodes().get(0).url());
    }

    @Test
    void theAttributesTakeEffect() throws Exception {
        cluster.cli("topic", "create", "later");
        try (Admin admin = Admin.create(Map.<String, Object>of("bootstrap.servers", cluster.bootstrapServers()))) {
            var topics = admin.describeTopics(List.of("orders", "later")).allTopicNames().get();
            assertThat(topics.get("orders").partitions()).hasSize(2).allMatch(partition -> partition.replicas().size() == 3);
            assertThat(topics.get("later").partitions()).hasSize(5);
        }
        assertThat(cluster.ignoredSettings()).extracting(TidemarkCluster.IgnoredSetting::name).containsExactly("log.dir");
    }

    @Test
    void onlyEqualAnnotationsShareACluster() throws Exception {
        assertThat(SAME_ANNOTATION.exchange(cluster, 5, MINUTES)).isSameAs(cluster);
        assertThat(OTHER_ANNOTATION.exchange(cluster, 5, MINUTES)).isNotSameAs(cluster);
    }

    @Nested
    class Inner {
        @Test
        void itSharesTheClusterOfItsClass(@Autowired TidemarkCluster inner) {
            assertThat(inner).isSameAs(cluster);
        }
    }
}
