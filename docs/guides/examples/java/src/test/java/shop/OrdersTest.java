package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.test.context.ActiveProfiles;
import tidemark.test.EmbeddedTidemark;
import tidemark.test.TidemarkCluster;

@SpringBootTest
@ActiveProfiles("test") // Overrides SPRING_PROFILES_ACTIVE, because this cluster has no TLS.
@EmbeddedTidemark(count = 3, topics = "orders", partitions = 1)
class OrdersTest {
    @Test
    void ordersSurviveTheLeader(@Autowired KafkaTemplate<String, String> kafka, @Autowired TidemarkCluster cluster) {
        kafka.send("orders", "tea").join();
        cluster.killLeader("orders");
        kafka.send("orders", "milk").join();
        assertEquals("tea\nmilk\n", cluster.cli("consume", "orders", "--offset", "0", "-e"));
    }
}
