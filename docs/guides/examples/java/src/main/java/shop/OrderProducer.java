package shop;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.concurrent.CompletableFuture;
import org.springframework.boot.CommandLineRunner;
import org.springframework.context.annotation.Profile;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.stereotype.Component;

@Component
@Profile("produce")
record OrderProducer(KafkaTemplate<String, String> kafka) implements CommandLineRunner {
    @Override
    public void run(String... args) {
        var deliveries = new BufferedReader(new InputStreamReader(System.in)).lines()
                .map(line -> line.split(":", 2))
                .map(order -> kafka.send("orders", order[0], order[1]))
                .toList();
        deliveries.forEach(CompletableFuture::join); // Throws if a record has failed.
    }
}
