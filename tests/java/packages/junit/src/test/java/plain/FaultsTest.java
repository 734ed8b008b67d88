package plain;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.SocketTimeoutException;
import java.net.URI;
import java.net.URLConnection;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import tidemark.test.TidemarkCluster;
import tidemark.test.TidemarkCluster.Node;
import tidemark.test.TidemarkExtension;

/** Each test has its own three nodes. */
class FaultsTest {
    @RegisterExtension
    final TidemarkExtension kafka = new TidemarkExtension(TidemarkCluster.builder().nodes(3).topics("orders"));

    @Test
    void ordersSurviveAKilledLeader(TidemarkCluster cluster) throws Exception {
        Meeting.attend(cluster);
        try (var producer = producer()) {
            producer.send(new ProducerRecord<>("orders", "before")).get();
            Node killed = cluster.killLeader("orders");
            assertFalse(killed.running());
            producer.send(new ProducerRecord<>("orders", "after")).get();
            Node restarted = cluster.restart(killed);
            assertTrue(restarted.running());
            assertNotEquals(killed.pid(), restarted.pid());
            assertFalse(cluster.kill(restarted).running());
        }
        assertEquals("before\nafter\n", cluster.cli("consume", "orders", "--offset", "0", "-e"));
    }

    @Test
    void ordersSurviveAPausedLeader(TidemarkCluster cluster) throws Exception {
        try (var producer = producer()) {
            producer.send(new ProducerRecord<>("orders", "before")).get();
            Node paused = cluster.pauseLeader("orders");
            assertTrue(paused.paused());
            assertThrows(SocketTimeoutException.class, () -> subjects(paused, 500));
            producer.send(new ProducerRecord<>("orders", "after")).get();
            assertEquals("before\nafter\n", cluster.cli("consume", "orders", "--offset", "0", "-e"));
            assertFalse(cluster.resume(paused).paused());
            assertEquals("[]", subjects(paused, 60_000));
        }
        // The cluster must also stop with a paused node.
        assertTrue(cluster.pause(2).paused());
    }

    private KafkaProducer<String, String> producer() {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", kafka.cluster().bootstrapServers(),
                "request.timeout.ms", 2000,
                "socket.connection.setup.timeout.ms", 2000);
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    private static String subjects(Node node, int timeoutMs) throws Exception {
        URLConnection connection = URI.create(node.url() + "/subjects").toURL().openConnection();
        connection.setReadTimeout(timeoutMs);
        try (var body = connection.getInputStream()) {
            return new String(body.readAllBytes());
        }
    }
}
