package tidemark.test;

import static org.junit.platform.commons.support.AnnotationSupport.findAnnotation;
import static org.junit.platform.commons.support.AnnotationSupport.findRepeatableAnnotations;
import static org.junit.platform.commons.support.ReflectionSupport.tryToLoadClass;

import java.lang.reflect.AnnotatedElement;
import java.util.Objects;
import java.util.Optional;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.springframework.core.annotation.AnnotatedElementUtils;

/** Serves {@link EmbeddedTidemark} in tests without a Spring context. The annotation nearest to a test counts. */
final class AnnotationExtension extends ClusterExtension {
    private static final String SPRING_EXTENSION = "org.springframework.test.context.junit.jupiter.SpringExtension";
    private static final String SPRING_ANNOTATIONS = "org.springframework.core.annotation.AnnotatedElementUtils";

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
        Optional<EmbeddedTidemark> found = findAnnotation(context.getElement(), EmbeddedTidemark.class);
        if (found.isEmpty() || tryToLoadClass(SPRING_ANNOTATIONS).toOptional().isEmpty()) {
            return found;
        }
        return context.getElement().map(Spring::merged).or(() -> found);
    }

    /** Loaded only if the tests have Spring. */
    private static final class Spring {
        /** Applies the {@code @AliasFor} attributes of composed annotations. */
        static EmbeddedTidemark merged(AnnotatedElement element) {
            return AnnotatedElementUtils.findMergedAnnotation(element, EmbeddedTidemark.class);
        }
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
