package tidemark;

import java.io.IOException;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Writes a record every 5 ms, and prints a line for each acknowledgement: {@code java tidemark.Producer BOOTSTRAP TOPIC}.
 * Ends with its standard input. All settings are the client's own, {@code acks=all} among them.
 */
public final class Producer {
    private static final long PACE_MS = 5;

    private Producer() {}

    public static void main(String[] arguments) throws InterruptedException {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", System.getenv("CLIENT_LOG") == null ? "off" : "debug");
        var watch = new Thread(Producer::endWithInput);
        watch.setDaemon(true);
        watch.start();
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        while (true) {
            producer.send(new ProducerRecord<>(arguments[1], "x"), (receipt, error) -> {
                if (error == null) {
                    System.out.println();
                } else {
                    System.err.println(error);
                }
            });
            Thread.sleep(PACE_MS);
        }
    }

    private static void endWithInput() {
        try {
            while (System.in.read() >= 0) {
                // Nothing is said to it.
            }
        } catch (IOException closed) {
            // The same as its end.
        }
        Runtime.getRuntime().halt(0);
    }
}
