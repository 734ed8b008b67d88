package tidemark;

import java.util.HashMap;
import java.util.List;
import java.util.TreeSet;
import java.util.concurrent.ExecutionException;
import java.util.stream.Stream;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.errors.SaslAuthenticationException;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * For each line {@code NAME PASSWORD} of its input, the producers of that name write a record with each mechanism. Prints
 * {@code delivered}, {@code refused}, or the outcomes if they differ.
 */
final class Rotation implements Scenario {
    @Override
    public void run(Cluster cluster, List<String> words) throws Exception {
        var producers = new HashMap<String, List<KafkaProducer<String, String>>>();
        for (String line; (line = IO.readln()) != null; ) {
            var parts = line.split(" ", 2);
            var outcomes = new TreeSet<String>();
            for (var producer : producers.computeIfAbsent(parts[0], _ -> open(cluster, parts[1]))) {
                outcomes.add(write(producer));
            }
            IO.println(String.join(" ", outcomes));
        }
    }

    private static List<KafkaProducer<String, String>> open(Cluster cluster, String password) {
        return Stream.of("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
                .map(mechanism -> {
                    var module = mechanism.equals("PLAIN") ? "plain.Plain" : "scram.Scram";
                    var settings = Logins.settings(cluster, "shop", module, mechanism, password);
                    // A producer that knows the leader repeats a refused login until its record expires.
                    settings.put("request.timeout.ms", "5000");
                    settings.put("delivery.timeout.ms", "5100");
                    return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
                })
                .toList();
    }

    private static String write(KafkaProducer<String, String> producer) throws InterruptedException {
        try {
            producer.send(new ProducerRecord<>("logins", "x")).get();
            return "delivered";
        } catch (ExecutionException | KafkaException error) {
            var failures = producer.metrics().entrySet().stream()
                    .filter(metric -> metric.getKey().name().equals("failed-authentication-total"))
                    .anyMatch(metric -> (double) metric.getValue().metricValue() > 0);
            return failures || error.getCause() instanceof SaslAuthenticationException ? "refused" : error.toString();
        }
    }
}
