import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import org.apache.flink.avro.shaded.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.avro.shaded.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.avro.AvroSchema;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.CachedSchemaRegistryClient;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.entities.SchemaReference;
import org.apache.flink.avro.shaded.org.apache.avro.Schema;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericDatumReader;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericDatumWriter;
import org.apache.flink.avro.shaded.org.apache.avro.io.DecoderFactory;
import org.apache.flink.avro.shaded.org.apache.avro.io.EncoderFactory;

/** Confluent's Java client, for `tests/python/gateway/serializers.py`. */
public final class Avro {
  public static void main(String[] arguments) throws Exception {
    JsonNode task = new ObjectMapper().readTree(arguments[0]);
    Map<String, String> settings =
        Map.of(
            "basic.auth.credentials.source", "USER_INFO",
            "basic.auth.user.info", task.get("user").asText() + ":" + task.get("password").asText(),
            "schema.registry.ssl.truststore.type", "PEM",
            "schema.registry.ssl.truststore.location", task.get("ca").asText());
    var client = new CachedSchemaRegistryClient(task.get("url").asText(), 100, settings);
    System.out.println(task.has("encode") ? encode(client, task) : decode(client, task));
  }

  private static String encode(CachedSchemaRegistryClient client, JsonNode task) throws Exception {
    String subject = task.get("topic").asText() + "-value";
    client.register("java-money", new AvroSchema(task.get("imported").asText()));
    var references = List.of(new SchemaReference(task.get("name").asText(), "java-money", 1));
    var parsed = (AvroSchema) client.parseSchema("AVRO", task.get("schema").asText(), references).orElseThrow();
    int id = client.register(subject, parsed);
    // Kafka Connect looks up the schema that it has fetched, and generated classes have references inline.
    if (client.getVersion(subject, client.getSchemaById(id)) != 1
        || client.getId(subject, new AvroSchema(parsed.rawSchema().toString())) != id) {
      throw new AssertionError("the registered schema is not found again");
    }
    Schema schema = parsed.rawSchema();
    var json = DecoderFactory.get().jsonDecoder(schema, task.get("encode").asText());
    var bytes = new ByteArrayOutputStream();
    bytes.write(ByteBuffer.allocate(5).put((byte) 0).putInt(id).array());
    Object value = new GenericDatumReader<>(schema).read(null, json);
    new GenericDatumWriter<>(schema).write(value, EncoderFactory.get().directBinaryEncoder(bytes, null));
    return Base64.getEncoder().encodeToString(bytes.toByteArray());
  }

  private static Object decode(CachedSchemaRegistryClient client, JsonNode task) throws Exception {
    byte[] bytes = Base64.getDecoder().decode(task.get("decode").asText());
    Schema schema = (Schema) client.getSchemaById(ByteBuffer.wrap(bytes).getInt(1)).rawSchema();
    return new GenericDatumReader<>(schema).read(null, DecoderFactory.get().binaryDecoder(bytes, 5, bytes.length - 5, null));
  }
}
