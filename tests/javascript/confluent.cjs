// Confluent's JavaScript client, for `tests/python/gateway/serializers.py`.

const { create, createFileRegistry, fromJson, toJson } = require("@bufbuild/protobuf");
const { FileDescriptorSetSchema } = require("@bufbuild/protobuf/wkt");
const registry = require("@confluentinc/schemaregistry");

const task = JSON.parse(process.argv[2]);
const client = new registry.SchemaRegistryClient({
  baseURLs: [task.url],
  basicAuthCredentials: { credentialsSource: "USER_INFO", userInfo: `${task.user}:${task.password}` },
});
const [Serializer, Deserializer] = {
  AVRO: [registry.AvroSerializer, registry.AvroDeserializer],
  PROTOBUF: [registry.ProtobufSerializer, registry.ProtobufDeserializer],
  JSON: [registry.JsonSerializer, registry.JsonDeserializer],
}[task.type];

// What generated code would hold.
function protobufTypes() {
  const field = (name, number, type, typeName) => ({ name, jsonName: name, number, label: 1, type, typeName });
  const file = (name, dependency, message) => ({ name, dependency, package: "shop", syntax: "proto3", messageType: [message] });
  const payment = { name: "Payment", field: [field("id", 1, 9), field("amount", 2, 11, ".shop.Money")] };
  const files = [file("money.proto", [], { name: "Money", field: [field("cents", 1, 5)] }), file("payment.proto", ["money.proto"], payment)];
  return createFileRegistry(create(FileDescriptorSetSchema, { file: files }));
}

async function encode(value) {
  if (task.type === "PROTOBUF") {
    const type = protobufTypes().getMessage("shop.Payment");
    const serializer = new Serializer(client, registry.SerdeType.VALUE, { autoRegisterSchemas: true });
    serializer.registry.add(type);
    return serializer.serialize(task.topic, fromJson(type, value));
  }
  const subject = `money-${task.type}`;
  await client.register(subject, { schemaType: task.type, schema: task.imported });
  const references = [{ name: task.name, subject, version: 1 }];
  await client.register(`${task.topic}-value`, { schemaType: task.type, schema: task.schema, references });
  return new Serializer(client, registry.SerdeType.VALUE, { useLatestVersion: true }).serialize(task.topic, value);
}

async function main() {
  if (task.encode) {
    return (await encode(JSON.parse(task.encode))).toString("base64");
  }
  const deserializer = new Deserializer(client, registry.SerdeType.VALUE, {});
  const value = await deserializer.deserialize(task.topic, Buffer.from(task.decode, "base64"));
  return JSON.stringify(task.type === "PROTOBUF" ? toJson(protobufTypes().getMessage("shop.Payment"), value) : value);
}

main().then(console.log);
