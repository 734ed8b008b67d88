package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.Map;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.junit.jupiter.api.Test;
import org.springframework.kafka.test.EmbeddedKafkaBroker;
import org.springframework.kafka.test.utils.KafkaTestUtils;
import tidemark.test.EmbeddedTidemark;
import tidemark.test.TidemarkCluster;
import tidemark.test.TidemarkKafkaBroker;

/** Spring's interface without an application context. */
@EmbeddedTidemark(topics = "orders", partitions = 1)
class BrokerTest {
    @Test
    void aConsumerBeginsAtEitherEnd(EmbeddedKafkaBroker broker, TidemarkCluster cluster) {
        cluster.cliWithInput("earlier\n", "produce", "orders");
        try (var first = consumer(broker, "first"); var last = consumer(broker, "last")) {
            broker.consumeFromAnEmbeddedTopic(first, "orders");
            assertThat(KafkaTestUtils.getSingleRecord(first, "orders").value()).isEqualTo("earlier");
            broker.consumeFromAnEmbeddedTopic(last, true, "orders");
            cluster.cliWithInput("later\n", "produce", "orders");
            assertThat(KafkaTestUtils.getSingleRecord(last, "orders").value()).isEqualTo("later");
            assertThatThrownBy(() -> broker.consumeFromAnEmbeddedTopic(last, "absent"))
                    .hasMessageContaining("[absent] are not embedded");
        }
    }

    @Test
    void topicsCanBeAdded(EmbeddedKafkaBroker broker, TidemarkCluster cluster) {
        broker.addTopics(new NewTopic("wide", 4, (short) 1));
        var results = broker.addTopicsWithResults("wide", "narrow");
        assertThat(results).containsEntry("narrow", null);
        assertThat(results.get("wide")).hasCauseInstanceOf(TopicExistsException.class);
        assertThatThrownBy(() -> broker.addTopics("wide")).hasRootCauseInstanceOf(TopicExistsException.class);
        assertThat(broker.getTopics()).containsExactlyInAnyOrder("orders", "wide", "narrow");
        assertThat(cluster.cli("topic", "list", "--output", "name").lines())
                .containsExactlyInAnyOrder("orders", "wide", "narrow");
    }

    @Test
    void aTestCanConstructTheBroker() {
        var broker = new TidemarkKafkaBroker(1, 2, "own").brokerListProperty("own.brokers")
                .brokerProperties(Map.of("log.dir", "/nowhere"));
        broker.afterPropertiesSet();
        assertThat(System.getProperty("own.brokers")).isEqualTo(broker.getBrokersAsString());
        assertThat(broker.cluster().cli("topic", "list", "--output", "name")).isEqualTo("own\n");
        assertThat(broker.cluster().ignoredSettings()).hasSize(1);
        assertThatThrownBy(() -> broker.kafkaPorts(0)).hasMessageContaining("already started");
        broker.destroy();
        assertThat(broker.cluster().dataDir()).doesNotExist();
    }

    private static KafkaConsumer<String, String> consumer(EmbeddedKafkaBroker broker, String group) {
        Map<String, Object> settings = Map.of("bootstrap.servers", broker.getBrokersAsString(), "group.id", group);
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }
}
