package shop;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Map;
import org.apache.avro.Schema;
import org.apache.avro.SchemaBuilder;
import org.apache.avro.generic.*;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.EncoderFactory;
import org.springframework.boot.CommandLineRunner;
import org.springframework.context.annotation.Profile;
import org.springframework.core.env.Environment;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.stereotype.Component;
import org.springframework.web.client.RestClient;

@Component
@Profile("payments")
class Payments implements CommandLineRunner {
    static final Schema SCHEMA =
            SchemaBuilder.record("Payment").fields().requiredString("customer").requiredLong("cents").endRecord();

    record Registered(Integer id, String schema) {}

    private final KafkaTemplate<String, byte[]> kafka;
    private final RestClient registry;
    private final int id;

    Payments(KafkaTemplate<String, byte[]> kafka, RestClient.Builder http, Environment env) {
        this.kafka = kafka;
        if (env.containsProperty("registry.user")) {
            http.defaultHeaders(it -> it.setBasicAuth(env.getProperty("registry.user"), env.getProperty("registry.password")));
        }
        registry = http.baseUrl(env.getRequiredProperty("registry.url")).build();
        id = registry.post().uri("/subjects/payments-value/versions").body(Map.of("schema", SCHEMA.toString()))
                .retrieve().body(Registered.class).id();
    }

    byte[] serialize(GenericRecord payment) throws IOException {
        var bytes = new ByteArrayOutputStream();
        bytes.write(ByteBuffer.allocate(5).put((byte) 0).putInt(id).array());
        new GenericDatumWriter<>(SCHEMA).write(payment, EncoderFactory.get().directBinaryEncoder(bytes, null));
        return bytes.toByteArray();
    }

    // A consumer decodes with the schema that the record names, and should cache it by its ID.
    GenericRecord deserialize(byte[] value) throws IOException {
        var written = registry.get().uri("/schemas/ids/{id}", ByteBuffer.wrap(value).getInt(1)).retrieve().body(Registered.class);
        var reader = new GenericDatumReader<GenericRecord>(new Schema.Parser().parse(written.schema()), SCHEMA);
        return reader.read(null, DecoderFactory.get().binaryDecoder(value, 5, value.length - 5, null));
    }

    @Override
    public void run(String... args) throws IOException {
        byte[] value = serialize(new GenericRecordBuilder(SCHEMA).set("customer", "ann").set("cents", 1250L).build());
        kafka.send("payments", value).join();
        var payment = deserialize(value);
        System.out.println(payment.get("customer") + " paid " + payment.get("cents"));
    }
}
