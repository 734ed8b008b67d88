package tidemark.test;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.extension.ExtendWith;

/**
 * Gives a test a cluster. The attributes have the names and meanings of those of Spring's {@code @EmbeddedKafka}.
 *
 * <p>In a Spring test, the cluster belongs to the application context, and is cached with it. {@link TidemarkCluster} is a
 * bean, and so is an {@code EmbeddedKafkaBroker} if the project has {@code spring-kafka-test}. The context's environment has
 * the properties {@code spring.embedded.kafka.brokers}, {@link #bootstrapServersProperty()},
 * {@code tidemark.schema-registry-url} and, if the cluster is secure, {@code tidemark.ca-file}. They are not system properties,
 * because parallel tests would overwrite each other's. Topics and settings may contain placeholders.
 *
 * <p>In any other JUnit test, the cluster lasts as long as the annotated class or method, and a parameter of either type
 * receives it.
 */
@Target({ElementType.TYPE, ElementType.METHOD})
@Retention(RetentionPolicy.RUNTIME)
@Documented
@Inherited
@ExtendWith(AnnotationExtension.class)
public @interface EmbeddedTidemark {
    /** The same as {@link #count()}. */
    int value() default 1;

    /** The number of nodes, from 1 to 9. A failover needs at least 3. */
    int count() default 1;

    /** The client port of each node. 0 takes a free one. */
    int[] ports() default {0};

    /** Topics to create at the start, with a replica on every node. */
    String[] topics() default {};

    /** The partitions of each of these topics. Unless a setting says otherwise, later topics get as many. */
    int partitions() default 2;

    /** Broker settings by Kafka's names, each as {@code name=value}. Those without an effect are logged. */
    String[] brokerProperties() default {};

    /** A file with more of them, such as {@code classpath:broker.properties}. {@link #brokerProperties()} override it. */
    String brokerPropertiesLocation() default "";

    /** The Spring property that receives the addresses of the nodes. */
    String bootstrapServersProperty() default "spring.kafka.bootstrap-servers";

    /** The seconds to wait for the start, and for each later call. */
    int adminTimeout() default 60;

    /** Broker settings by Tidemark's names, each as {@code name=value}. */
    String[] settings() default {};

    /** Whether to require TLS, authentication and ACLs. */
    boolean secure() default false;
}
