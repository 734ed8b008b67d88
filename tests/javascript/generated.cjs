// Confluent's Protobuf serializer and deserializer, for `tests/python/gateway/generated.py`.

const { readFileSync } = require("node:fs");
const { create, createFileRegistry, fromBinary, fromJson, toJson } = require("@bufbuild/protobuf");
const { FileDescriptorProtoSchema, FileDescriptorSetSchema } = require("@bufbuild/protobuf/wkt");
const { ProtobufDeserializer, ProtobufSerializer, SchemaRegistryClient, SerdeType } = require("@confluentinc/schemaregistry");

const task = JSON.parse(readFileSync(0, "utf8"));
const client = new SchemaRegistryClient({ baseURLs: [task.url] });
const file = task.files.map((it) => fromBinary(FileDescriptorProtoSchema, Buffer.from(it, "base64")));
const types = createFileRegistry(create(FileDescriptorSetSchema, { file }));

async function encode() {
  const serializer = new ProtobufSerializer(client, SerdeType.VALUE, { autoRegisterSchemas: true });
  const records = {};
  for (const [name, value] of Object.entries(task.encode)) {
    serializer.registry.add(types.getMessage(name));
    records[name] = (await serializer.serialize(task.topic, fromJson(types.getMessage(name), value))).toString("base64");
  }
  return records;
}

// Returns the name and the JSON of each message.
async function decode() {
  const deserializer = new ProtobufDeserializer(client, SerdeType.VALUE, {});
  const values = [];
  for (const [topic, record] of task.decode) {
    const value = await deserializer.deserialize(topic, Buffer.from(record, "base64"));
    values.push([value.$typeName, toJson(types.getMessage(value.$typeName), value, { useProtoFieldName: true })]);
  }
  return values;
}

(task.encode ? encode() : decode()).then((it) => console.log(JSON.stringify(it)));
