package shop;

import java.util.HashMap;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Profile;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.ShareKafkaListenerContainerFactory;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.DefaultShareConsumerFactory;

@Configuration
@Profile("mailer")
class Mailer {
    @KafkaListener(topics = "emails", groupId = "shop-mailer", containerFactory = "queue")
    void sendEmail(String address) {
        if (!address.contains("@")) {
            throw new IllegalArgumentException("invalid address: " + address);
        }
        System.out.println("mailed " + address);
    }

    @Bean
    static ShareKafkaListenerContainerFactory<String, String> queue(ConsumerFactory<?, ?> consumers) {
        var config = new HashMap<>(consumers.getConfigurationProperties());
        // A share consumer refuses these. They are settings of its group.
        config.remove("auto.offset.reset");
        config.remove("isolation.level");
        var factory = new ShareKafkaListenerContainerFactory<String, String>(new DefaultShareConsumerFactory<>(config));
        factory.setShareConsumerRecordRecoverer((job, error) ->
                NestedExceptionUtils.getMostSpecificCause(error) instanceof IllegalArgumentException
                        ? AcknowledgeType.REJECT // A retry would not help.
                        : AcknowledgeType.RELEASE);
        return factory;
    }
}
