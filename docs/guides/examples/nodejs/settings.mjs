import { readFileSync } from "node:fs";
import { Kafka } from "kafkajs";

const path = process.env.KAFKA_CONFIG;
const text = path ? readFileSync(path, "utf8") : "bootstrap.servers=localhost:9092";
const config = Object.fromEntries([...text.matchAll(/^([\w.]+)=(.*)$/gm)].map((match) => match.slice(1)));

const brokers = config["bootstrap.servers"].split(",");
const ssl = config["security.protocol"] === "SASL_SSL";
export const login = config["sasl.username"] && { username: config["sasl.username"], password: config["sasl.password"] };
export const kafka = new Kafka({ brokers, ssl, sasl: login && { mechanism: "scram-sha-256", ...login } });
// The schema registry and the HTTP API use the same ports.
export const urls = brokers.map((broker) => `${ssl ? "https" : "http"}://${broker}`);
