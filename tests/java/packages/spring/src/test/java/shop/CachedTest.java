package shop;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import tidemark.test.EmbeddedTidemark;
import tidemark.test.TidemarkCluster;

@SpringBootTest
@EmbeddedTidemark(
        count = 3,
        topics = "${shop.topic}",
        brokerProperties = "num.partitions=${shop.partitions}",
        brokerPropertiesLocation = "classpath:broker.properties")
class CachedTest {
    @Test
    void itSharesTheClusterOfAnEqualAnnotation(@Autowired TidemarkCluster cluster) throws Exception {
        assertThat(ShopTest.SAME_ANNOTATION.exchange(cluster, 5, MINUTES)).isSameAs(cluster);
    }
}
