package shop;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Configuration;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.junit.jupiter.SpringJUnitConfig;
import tidemark.test.EmbeddedTidemark;
import tidemark.test.TidemarkCluster;

/** Spring without Boot. */
@SpringJUnitConfig
@EmbeddedTidemark(bootstrapServersProperty = "shop.brokers")
class DirtiedTest {
    private static TidemarkCluster used;

    @Configuration
    static class Empty {}

    @Test
    @DirtiesContext
    void itHasItsOwnCluster(@Autowired TidemarkCluster cluster, @Value("${shop.brokers}") String brokers) throws Exception {
        used = cluster;
        assertThat(brokers).isEqualTo(cluster.bootstrapServers());
        assertThat(ShopTest.OTHER_ANNOTATION.exchange(cluster, 5, MINUTES)).isNotSameAs(cluster);
    }

    @AfterAll
    static void theClusterEndsWithItsContext() {
        assertThat(used.dataDir()).doesNotExist();
    }
}
