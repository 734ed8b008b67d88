package tidemark.test;

import static org.junit.platform.commons.support.AnnotationSupport.findAnnotation;
import static org.junit.platform.commons.support.AnnotationSupport.findRepeatableAnnotations;

import java.util.Objects;
import java.util.Optional;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.ExtensionContext;

/** Serves {@link EmbeddedTidemark} in tests without a Spring context. The annotation nearest to a test counts. */
final class AnnotationExtension extends ClusterExtension {
    private static final String SPRING_EXTENSION = "org.springframework.test.context.junit.jupiter.SpringExtension";

    @Override
    Optional<TidemarkCluster> clusterOf(ExtensionContext context) {
        return outwards(context).filter(scope -> annotationOf(scope).isPresent()).findFirst().flatMap(owner -> {
            if (!isSpringTest(owner)) {
                return Optional.of(leased(owner, owner.getUniqueId(), () -> start(annotationOf(owner).orElseThrow())));
            }
            if (owner.getTestMethod().isPresent()) {
                throw new TidemarkException(
                        "in a Spring test, the cluster belongs to the context: move @EmbeddedTidemark to the class");
            }
            return Optional.empty();
        });
    }

    private static Lease start(EmbeddedTidemark annotation) {
        TidemarkCluster cluster = new AnnotationOptions(annotation, UnaryOperator.identity()).builder().start();
        return new Lease(cluster, cluster::close);
    }

    private static Optional<EmbeddedTidemark> annotationOf(ExtensionContext context) {
        return findAnnotation(context.getElement(), EmbeddedTidemark.class);
    }

    private static boolean isSpringTest(ExtensionContext context) {
        return outwards(context)
                .flatMap(scope -> findRepeatableAnnotations(scope.getElement(), ExtendWith.class).stream())
                .flatMap(extendWith -> Stream.of(extendWith.value()))
                .flatMap(extension -> Stream.<Class<?>>iterate(extension, Objects::nonNull, Class::getSuperclass))
                .anyMatch(type -> type.getName().equals(SPRING_EXTENSION));
    }

    private static Stream<ExtensionContext> outwards(ExtensionContext context) {
        return Stream.iterate(context, Objects::nonNull, scope -> scope.getParent().orElse(null));
    }
}
