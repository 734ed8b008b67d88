package tidemark.test;

import java.util.Optional;
import java.util.function.Supplier;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeAllCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;

/** What the JUnit extensions have in common: they start a cluster, inject it, and print its logs after a failure. */
abstract class ClusterExtension implements BeforeAllCallback, BeforeEachCallback, AfterEachCallback, ParameterResolver {
    /** By name, because the project may not have it. */
    static final String SPRING_BROKER = "org.springframework.kafka.test.EmbeddedKafkaBroker";
    private static final ExtensionContext.Namespace NAMESPACE = ExtensionContext.Namespace.create(ClusterExtension.class);

    /** JUnit closes it at the end of the class or test that has stored it. Before 5.13, it ignores {@link AutoCloseable}. */
    record Lease(TidemarkCluster cluster, Runnable release) implements ExtensionContext.Store.CloseableResource, AutoCloseable {
        @Override
        public void close() {
            release.run();
        }
    }

    /** The cluster of this class or test, which the first call starts. It is empty if this extension provides none. */
    abstract Optional<TidemarkCluster> clusterOf(ExtensionContext context);

    /** The cluster that this context or an enclosing one has under the key. If there is none, it acquires and stores one. */
    static TidemarkCluster leased(ExtensionContext context, Object key, Supplier<Lease> acquire) {
        return context.getStore(NAMESPACE).getOrComputeIfAbsent(key, absent -> acquire.get(), Lease.class).cluster();
    }

    @Override
    public void beforeAll(ExtensionContext context) {
        clusterOf(context);
    }

    @Override
    public void beforeEach(ExtensionContext context) {
        clusterOf(context);
    }

    @Override
    public void afterEach(ExtensionContext context) {
        // If the start has failed, this throws the same exception again, which JUnit reports once.
        if (context.getExecutionException().isPresent()) {
            clusterOf(context).ifPresent(cluster -> cluster.printLogs(context.getDisplayName()));
        }
    }

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        Class<?> type = parameter.getParameter().getType();
        return (type == TidemarkCluster.class || type.getName().equals(SPRING_BROKER)) && clusterOf(context).isPresent();
    }

    @Override
    public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
        TidemarkCluster cluster = clusterOf(context).orElseThrow();
        return parameter.getParameter().getType() == TidemarkCluster.class ? cluster : new TidemarkKafkaBroker(cluster);
    }
}
