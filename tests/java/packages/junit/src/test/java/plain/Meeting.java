package plain;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertNotEquals;

import java.util.concurrent.Exchanger;
import java.util.concurrent.TimeoutException;
import tidemark.test.TidemarkCluster;

/** Two classes wait here for each other, which proves that they run at the same time, each with its own cluster. */
final class Meeting {
    private static final Exchanger<String> ADDRESSES = new Exchanger<>();

    private Meeting() {}

    static void attend(TidemarkCluster cluster) throws InterruptedException, TimeoutException {
        assertNotEquals(cluster.bootstrapServers(), ADDRESSES.exchange(cluster.bootstrapServers(), 5, MINUTES));
    }
}
