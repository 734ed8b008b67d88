// Writes a record every 5 ms with acks=all, and prints a line for each acknowledgement: node producer.js BOOTSTRAP TOPIC.
// Ends with its standard input. All settings are the client's own, acks=all among them.
const { Kafka, logLevel } = require("kafkajs");

const PACE_MS = 5;
const [bootstrap, topic] = process.argv.slice(2);

process.stdin.on("end", () => process.exit(0)).resume();

async function main() {
  const level = process.env.CLIENT_LOG ? logLevel.DEBUG : logLevel.NOTHING;
  // Standard output is for acknowledgements.
  const logCreator = () => (entry) => console.error(entry.log.message);
  const producer = new Kafka({ brokers: bootstrap.split(","), logLevel: level, logCreator }).producer();
  await producer.connect();
  const send = () =>
    producer.send({ topic, messages: [{ value: "x" }] }).then(
      () => process.stdout.write("\n"),
      (error) => console.error(error.message),
    );
  setInterval(send, PACE_MS);
}

main();
