package plain;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import tidemark.test.EmbeddedTidemark;
import tidemark.test.TidemarkCluster;

@EmbeddedTidemark(topics = "orders", partitions = 3, brokerProperties = {"auto.create.topics.enable=false", "log.dir=/nowhere"})
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class AnnotationTest {
    private final TidemarkCluster shared;
    private TidemarkCluster ofOneMethod;

    AnnotationTest(TidemarkCluster shared) {
        this.shared = shared;
    }

    @Test
    void itRunsBesideAnotherClassAndWithoutSpring() throws Exception {
        Meeting.attend(shared);
        assertThrows(ClassNotFoundException.class, () -> Class.forName("org.springframework.core.SpringVersion"));
    }

    @Test
    void theAttributesTakeEffect() throws Exception {
        try (Admin admin = Admin.create(Map.<String, Object>of("bootstrap.servers", shared.bootstrapServers()))) {
            assertEquals(3, admin.describeTopics(List.of("orders")).allTopicNames().get().get("orders").partitions().size());
        }
        assertEquals(List.of("log.dir"), shared.ignoredSettings().stream().map(TidemarkCluster.IgnoredSetting::name).toList());
    }

    @Test
    @EmbeddedTidemark(secure = true, settings = "log_level=info", topics = "secrets")
    void aMethodHasItsOwnCluster(TidemarkCluster own) throws Exception {
        ofOneMethod = own;
        assertNotSame(shared, own);
        assertTrue(Files.readString(own.caFile().orElseThrow()).contains("BEGIN CERTIFICATE"));
        assertTrue(own.schemaRegistryUrl().startsWith("https://"));
        own.cliWithInput("thé\n", "produce", "secrets");
        assertEquals("thé\n", own.cli("consume", "secrets", "--offset", "0", "-e"));
    }

    @AfterAll
    void theClusterOfAMethodEndsWithIt() {
        assertFalse(Files.exists(ofOneMethod.dataDir()));
        assertTrue(ofOneMethod.logs().contains("INFO"), ofOneMethod.logs());
        assertTrue(Files.exists(shared.dataDir()));
    }

    @Nested
    class Inner {
        @Test
        void itSharesTheClusterOfItsClass(TidemarkCluster cluster) {
            assertSame(shared, cluster);
        }
    }
}
