package shop;

import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Profile;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.util.backoff.ExponentialBackOff;

@Configuration
@Profile("consume")
class OrderListener {
    @KafkaListener(topics = "orders", groupId = "shop-orders")
    void onOrder(ConsumerRecord<String, String> order) {
        System.out.println(order.key() + " ordered " + order.value());
    }

    @Bean
    static DefaultErrorHandler retryUntilItSucceeds() {
        return new DefaultErrorHandler(new ExponentialBackOff());
    }
}
