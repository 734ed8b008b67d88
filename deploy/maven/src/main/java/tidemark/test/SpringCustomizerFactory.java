package tidemark.test;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.springframework.beans.factory.support.DefaultSingletonBeanRegistry;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.MutablePropertySources;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.test.context.ContextConfigurationAttributes;
import org.springframework.test.context.ContextCustomizer;
import org.springframework.test.context.ContextCustomizerFactory;
import org.springframework.test.context.MergedContextConfiguration;
import org.springframework.test.context.TestContextAnnotationUtils;
import org.springframework.util.ClassUtils;

/** Serves {@link EmbeddedTidemark} in tests with a Spring context. Spring finds it through {@code spring.factories}. */
final class SpringCustomizerFactory implements ContextCustomizerFactory {
    static final String CLUSTER_BEAN = "tidemarkCluster";

    @Override
    public ContextCustomizer createContextCustomizer(Class<?> testClass, List<ContextConfigurationAttributes> attributes) {
        EmbeddedTidemark annotation = TestContextAnnotationUtils.findMergedAnnotation(testClass, EmbeddedTidemark.class);
        return annotation == null ? null : new Customizer(annotation);
    }

    /** It is a part of the key of Spring's context cache, so classes with equal annotations can share a cluster. */
    private record Customizer(EmbeddedTidemark annotation) implements ContextCustomizer {
        @Override
        public void customizeContext(ConfigurableApplicationContext context, MergedContextConfiguration configuration) {
            ConfigurableEnvironment environment = context.getEnvironment();
            TidemarkCluster cluster = new AnnotationOptions(annotation, environment::resolvePlaceholders).builder().start();
            DefaultSingletonBeanRegistry beans = (DefaultSingletonBeanRegistry) context.getBeanFactory();
            // What is registered first is destroyed last, so the application's clients close while the cluster still runs.
            beans.registerDisposableBean(CLUSTER_BEAN, cluster::close);
            beans.registerSingleton(CLUSTER_BEAN, cluster);
            // The compiler copies the constants of TidemarkKafkaBroker, so naming them does not load that class.
            if (ClassUtils.isPresent(ClusterExtension.SPRING_BROKER, getClass().getClassLoader())) {
                beans.registerSingleton(TidemarkKafkaBroker.BEAN_NAME, new TidemarkKafkaBroker(cluster));
            }

            Map<String, Object> properties = new HashMap<>();
            properties.put(TidemarkKafkaBroker.SPRING_EMBEDDED_KAFKA_BROKERS, cluster.bootstrapServers());
            String named = annotation.bootstrapServersProperty();
            properties.put(named.isBlank() ? TidemarkKafkaBroker.BOOT_PROPERTY : named, cluster.bootstrapServers());
            properties.put("tidemark.schema-registry-url", cluster.schemaRegistryUrl());
            cluster.caFile().ifPresent(file -> properties.put("tidemark.ca-file", file.toString()));
            // Embedded Kafka sets system properties, which the test's own override, as for a proxy in front of the cluster.
            MutablePropertySources sources = environment.getPropertySources();
            MapPropertySource source = new MapPropertySource("tidemark", properties);
            if (sources.contains(StandardEnvironment.SYSTEM_PROPERTIES_PROPERTY_SOURCE_NAME)) {
                sources.addBefore(StandardEnvironment.SYSTEM_PROPERTIES_PROPERTY_SOURCE_NAME, source);
            } else {
                sources.addFirst(source);
            }
        }
    }
}
