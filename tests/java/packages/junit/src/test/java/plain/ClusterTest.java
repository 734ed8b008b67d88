package plain;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.time.Duration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.function.Executable;
import tidemark.test.TidemarkCluster;
import tidemark.test.TidemarkException;
import tidemark.test.TidemarkExtension;

class ClusterTest {
    @RegisterExtension
    static final TidemarkExtension KAFKA = new TidemarkExtension();

    @Test
    void aFailedCommandSaysWhyAndLeavesTheClusterRunning() {
        TidemarkCluster cluster = KAFKA.cluster();
        assertFails("there is no node 7", () -> cluster.kill(7));
        assertFails("is not a topic name", () -> cluster.killLeader("orders\nkill 1"));
        assertFails("absent", () -> cluster.cli("topic", "describe", "absent"));
        assertEquals("", cluster.cli("topic", "list", "--output", "name"));
    }

    @Test
    void aFailedStartSaysWhy() {
        assertFails("--no-such-setting", TidemarkCluster.builder().setting("no_such_setting", 1)::start);
        assertFails("not a name", TidemarkCluster.builder().topics("not a name")::start);
        assertFails("the start took more than 0 ms", TidemarkCluster.builder().timeout(Duration.ZERO)::start);
    }

    @Test
    void aPortThatIsTakenIsNamed() throws Exception {
        try (var taken = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            assertFails(String.valueOf(taken.getLocalPort()),
                    TidemarkCluster.builder().nodes(3).ports(0, taken.getLocalPort(), 0)::start);
        }
    }

    @Test
    void anInterruptedThreadStillDeletesItsCluster() {
        TidemarkCluster cluster = TidemarkCluster.builder().start();
        Thread.currentThread().interrupt();
        cluster.close();
        assertTrue(Thread.interrupted());
        assertFalse(Files.exists(cluster.dataDir()));
        assertFalse(cluster.nodes().get(0).running());
        assertFails("the cluster is stopped", () -> cluster.kill(1));
        cluster.close();
    }

    private static void assertFails(String expected, Executable action) {
        String message = assertThrows(TidemarkException.class, action).getMessage();
        assertTrue(message.contains(expected), message);
    }
}
