package tidemark.test;

import java.util.Optional;
import org.junit.jupiter.api.extension.ExtensionContext;

/**
 * A JUnit extension for options that an annotation cannot express. In a static field it gives the class a cluster, and in an
 * instance field it gives each test one. Parameters of type {@link TidemarkCluster} receive it.
 *
 * <pre>
 * &#64;RegisterExtension
 * static final TidemarkExtension KAFKA = new TidemarkExtension(TidemarkCluster.builder().nodes(3));
 * </pre>
 */
public final class TidemarkExtension extends ClusterExtension {
    private final TidemarkCluster.Builder options;
    private TidemarkCluster cluster;
    /** Classes that inherit one static field can run at the same time. They then share the cluster. */
    private int leases;

    /** One node. {@code @ExtendWith(TidemarkExtension.class)} uses this. */
    public TidemarkExtension() {
        this(TidemarkCluster.builder());
    }

    public TidemarkExtension(TidemarkCluster.Builder options) {
        this.options = options;
    }

    /** The running cluster. */
    public synchronized TidemarkCluster cluster() {
        if (leases == 0) {
            throw new TidemarkException("the cluster runs only during the tests, and only if the field has @RegisterExtension");
        }
        return cluster;
    }

    @Override
    Optional<TidemarkCluster> clusterOf(ExtensionContext context) {
        return Optional.of(leased(context, this, this::acquire));
    }

    private synchronized Lease acquire() {
        if (leases == 0) {
            cluster = options.start();
        }
        leases++;
        return new Lease(cluster, this::release);
    }

    private synchronized void release() {
        if (--leases == 0) {
            cluster.close();
        }
    }
}
