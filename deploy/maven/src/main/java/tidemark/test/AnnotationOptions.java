package tidemark.test;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.io.StringReader;
import java.net.URI;
import java.time.Duration;
import java.util.Properties;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;

/** Turns an {@link EmbeddedTidemark} into the options of a cluster. {@code placeholders} resolves those in a text. */
record AnnotationOptions(EmbeddedTidemark annotation, UnaryOperator<String> placeholders) {
    TidemarkCluster.Builder builder() {
        if (annotation.value() != 1 && annotation.count() != 1 && annotation.value() != annotation.count()) {
            throw new TidemarkException("`value` and `count` of @EmbeddedTidemark are both the number of nodes: remove one");
        }
        TidemarkCluster.Builder builder = TidemarkCluster.builder()
                .nodes(annotation.value() != 1 ? annotation.value() : annotation.count())
                .ports(annotation.ports())
                .topics(Stream.of(annotation.topics()).map(placeholders).toArray(String[]::new))
                .partitions(annotation.partitions())
                .timeout(Duration.ofSeconds(annotation.adminTimeout()))
                .secure(annotation.secure());
        file().forEach((name, value) -> builder.kafkaSetting((String) name, placeholders.apply((String) value)));
        pairs(annotation.brokerProperties()).forEach((name, value) -> builder.kafkaSetting((String) name, value));
        pairs(annotation.settings()).forEach((name, value) -> builder.setting((String) name, value));
        return builder;
    }

    /** As in Spring, each is a line of a properties file. */
    private Properties pairs(String[] lines) {
        Properties properties = new Properties();
        for (String line : lines) {
            try {
                properties.load(new StringReader(placeholders.apply(line)));
            } catch (IOException | IllegalArgumentException error) {
                throw new TidemarkException("`" + line + "` in @EmbeddedTidemark is not `name=value`", error);
            }
        }
        return properties;
    }

    private Properties file() {
        Properties properties = new Properties();
        String location = placeholders.apply(annotation.brokerPropertiesLocation());
        if (!location.isBlank()) {
            try (InputStream stream = open(location)) {
                properties.load(stream);
            } catch (IOException | IllegalArgumentException error) {
                throw new TidemarkException("cannot read the broker properties " + location + ": " + error.getMessage(), error);
            }
        }
        return properties;
    }

    private static InputStream open(String location) throws IOException {
        if (location.startsWith("file:")) {
            return URI.create(location.replace(" ", "%20")).toURL().openStream();
        }
        String name = location.replaceFirst("^(classpath:)?/?", "");
        InputStream stream = Thread.currentThread().getContextClassLoader().getResourceAsStream(name);
        if (stream == null) {
            throw new FileNotFoundException("it is not on the class path; the path of a file begins with `file:`");
        }
        return stream;
    }
}
