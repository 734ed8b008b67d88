package tidemark;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Optional;
import java.util.Properties;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;

/**
 * What a Java program does with a broker. It fails by throwing; the last line of one that succeeds is {@code ok}.
 *
 * <p>A new scenario is a class beside this one and a line in {@link Main}.
 */
interface Scenario {
    void run(Cluster cluster, List<String> words) throws Exception;

    /** The brokers' addresses, or a {@code .properties} file with them and a login. Other settings have the client's defaults. */
    record Cluster(String bootstrap) {
        Properties client(String... settings) {
            var properties = new Properties();
            properties.put("bootstrap.servers", bootstrap);
            if (bootstrap.endsWith(".properties")) {
                try (var file = Files.newInputStream(Path.of(bootstrap))) {
                    properties.load(file);
                } catch (IOException error) {
                    throw new UncheckedIOException(error);
                }
            }
            for (int at = 0; at < settings.length; at += 2) {
                properties.put(settings[at], settings[at + 1]);
            }
            return properties;
        }

        void createTopic(String name, int partitions) throws Exception {
            var topic = new NewTopic(name, Optional.of(partitions), Optional.empty());
            try (var admin = Admin.create(client())) {
                admin.createTopics(List.of(topic)).all().get();
            }
        }
    }

    static void check(boolean holds, String otherwise) {
        if (!holds) {
            throw new AssertionError(otherwise);
        }
    }
}
