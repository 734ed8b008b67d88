package shop;

import java.util.List;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Profile;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.ContainerCustomizer;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;

@Configuration
@Profile("invoicing")
class Invoicing {
    private final KafkaTemplate<String, String> kafka;

    Invoicing(KafkaTemplate<String, String> kafka) {
        this.kafka = kafka;
    }

    @KafkaListener(topics = "orders", groupId = "shop-invoicing", batch = "true")
    void onOrders(List<ConsumerRecord<String, String>> orders) {
        // If a send fails, so does the commit, and the batch is delivered again.
        orders.forEach(order -> kafka.send("invoices", order.key(), "invoice for " + order.value()));
    }

    @Bean
    static ContainerCustomizer<Object, Object, ConcurrentMessageListenerContainer<Object, Object>> stopWhenFenced() {
        return container -> container.getContainerProperties().setStopContainerWhenFenced(true);
    }
}
