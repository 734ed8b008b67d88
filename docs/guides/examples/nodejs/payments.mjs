import { SchemaRegistry, SchemaType } from "@kafkajs/confluent-schema-registry";
import { Partitioners } from "kafkajs";
import { kafka, login, urls } from "./settings.mjs";

const fields = [{ name: "customer", type: "string" }, { name: "cents", type: "long" }];
const schema = JSON.stringify({ type: "record", name: "Payment", fields });

const registry = new SchemaRegistry({ host: urls[0], auth: login });
const { id } = await registry.register({ type: SchemaType.AVRO, schema }, { subject: "payments-value" });
const value = await registry.encode(id, { customer: "ann", cents: 1250 });

const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
await producer.connect();
await producer.send({ topic: "payments", messages: [{ value }] }).finally(() => producer.disconnect());

const payment = await registry.decode(value); // A consumer does the same with message.value.
console.log(`${payment.customer} paid ${payment.cents}`);
