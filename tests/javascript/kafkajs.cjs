// KafkaJS's registry client, for `tests/python/gateway/serializers.py`.

const { SchemaRegistry } = require("@kafkajs/confluent-schema-registry");

const task = JSON.parse(process.argv[2]);
const registry = new SchemaRegistry({ host: task.url, auth: { username: task.user, password: task.password } });

async function main() {
  if (task.decode) {
    return JSON.stringify(await registry.decode(Buffer.from(task.decode, "base64")));
  }
  const subject = `kafkajs-money-${task.type}`;
  await registry.register({ type: task.type, schema: task.imported }, { subject });
  const references = [{ name: task.name, subject, version: 1 }];
  const { id } = await registry.register({ type: task.type, schema: task.schema, references }, { subject: `${task.topic}-value` });
  return (await registry.encode(id, JSON.parse(task.encode))).toString("base64");
}

main().then(console.log);
