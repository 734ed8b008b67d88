// The cluster page: health, traffic in the last hour, and brokers. An empty cluster also shows quick-start examples.

import { useRef } from './hooks.mjs';
import { bytes, count, counted } from './format.js';
import { Command, Curve, Notes, Status, html, withCode } from './parts.js';
import { useApi } from './requests.js';

/** An outdated verdict is unknown. There is none for a user who may not describe the cluster. */
export const verdict = (cluster, isOutdated) => cluster?.verdict && (isOutdated ? 'unknown' : cluster.verdict);

function Begin({ address }) {
  const examples = [
    ['Command line', `tidemark -b ${address} topic create greetings\ntidemark -b ${address} produce greetings --value hello\ntidemark -b ${address} consume greetings --exit-at-end`],
    ['Python, with kafka-python', `from kafka import KafkaConsumer, KafkaProducer\nKafkaProducer(bootstrap_servers="${address}").send("greetings", b"hello").get()\nprint(next(KafkaConsumer("greetings", bootstrap_servers="${address}", auto_offset_reset="earliest")).value)`],
    ['Rust, with tidemark-client, after creating the topic', `let client = Client::connect(ClientConfig::new("${address}")).await?;\nclient.send(ProducerRecord::to("greetings").value("hello")).await?;\nprintln!("{:?}", client.read("greetings", Position::Earliest).await?.poll(Duration::from_secs(5)).await?);`],
    ['Java, or any other Kafka client', `bootstrap.servers=${address}`],
  ];
  return html`<section class="begin">
    <h2>Produce and consume your first record</h2>
    <p class="about">Copy and run any of these examples.</p>
    ${examples.map(([name, text]) => html`<h3>${name}</h3><pre class="card">${text}</pre>`)}
  </section>`;
}

function Curves() {
  const history = useApi('history', 10000);
  const { current: data } = history;
  if (!data) return html`<${Status} of=${history} />`;
  const common = { points: data.points, intervalMs: data.interval_ms };
  const rate = (show) => (value) => `${show(value)}/s`;
  return html`<section class="curves" aria-label="The last hour of the cluster">
    <${Curve} ...${common} title="Bytes in" pick=${(it) => it.bytes_in} show=${rate(bytes)} />
    <${Curve} ...${common} title="Bytes out" pick=${(it) => it.bytes_out} show=${rate(bytes)} />
    <${Curve} ...${common} title="Records in" pick=${(it) => it.records_in} show=${rate(count)} />
    <${Curve} ...${common} title="Produce latency" pick=${(it) => it.produce_ms} show=${(ms) => `${ms.toFixed(ms < 10 ? 1 : 0)} ms`} />
  </section><${Notes} notes=${data.notes} />`;
}

/** A disk of which more than this is used is nearly full. */
const FULL = 0.9;

function Disk({ free, total }) {
  if (!total) return '–';
  const used = 1 - free / total;
  return html`<svg class="disk ${used > FULL ? 'full' : ''}" viewBox="0 0 100 1" preserveAspectRatio="none" aria-hidden="true">
    <rect width=${used * 100} height="1" /></svg>${bytes(free)} free of ${bytes(total)}`;
}

const Broker = ({ broker, isThis }) => html`<tr class=${['ok', 'unknown'].includes(broker.state) ? '' : 'bad'}>
  <th scope="row">${broker.id}</th>
  <td>${broker.address}${isThis && html` <small>this broker</small>`}</td>
  <td>${broker.state}${broker.is_controller && html` <small>active controller</small>`}</td>
  <td class="wide">${broker.rack ?? '–'}</td>
  <td class="number wide"><${Disk} free=${broker.disk_free_bytes} total=${broker.disk_total_bytes} /></td>
</tr>`;

const UNKNOWN = { state: 'unknown', is_controller: false };

const Brokers = ({ cluster, isOutdated }) => html`
  <h2>Brokers</h2>
  <div class="scroll"><table>
    <thead><tr><th>ID</th><th>Address</th><th>State</th><th class="wide">Rack</th><th class="number wide">Disk</th></tr></thead>
    <tbody>${cluster.brokers.map((broker) => html`<${Broker} key=${broker.id} broker=${{ ...broker, ...(isOutdated && UNKNOWN) }} isThis=${broker.id === cluster.broker_id} />`)}</tbody>
  </table></div>`;

/** For a user who may not describe the cluster. */
const Restricted = ({ cluster }) => html`
  <h1>Cluster</h1>
  <p class="about">You can see <a href="#/topics">${counted(cluster.topics, 'topic')}</a>. Viewing health, traffic and disk usage requires the ACL <code>describe cluster</code>.</p>
  <${Brokers} cluster=${cluster} />`;

export function Overview({ cluster, isOutdated }) {
  // The first topic does not take away the lines that are being followed.
  const isNew = useRef(false);
  isNew.current ||= cluster?.topics === 0;
  if (!cluster) return html`<p class="loading">Loading…</p>`;
  if (cluster.is_healthy === null) return html`<${Restricted} cluster=${cluster} />`;
  const health = verdict(cluster, isOutdated);
  const isHealthy = health === 'healthy';
  return html`
    <div class="state">
      <svg viewBox="0 0 32 32" class=${isHealthy ? 'good' : 'bad'} aria-hidden="true"><circle cx="16" cy="16" r="16" /><path d=${isHealthy ? 'M9.5 16.5l4.5 4.5 8.5-9.5' : 'M16 8.5v9M16 23v.1'} /></svg>
      <div>
        <h1>${health === 'unknown' ? 'Cluster health is unknown' : `Cluster is ${health}`}</h1>
        <p class="about">${counted(cluster.brokers.length, 'broker')}, ${counted(cluster.topics, 'topic')}, ${counted(cluster.partitions, 'partition')}</p>
      </div>
    </div>
    <ul class="problems">${cluster.problems.map((text) => html`<li class="bad">${withCode(text)}</li>`)}${cluster.notes.map((text) => html`<li>${withCode(text)}</li>`)}</ul>
    <${Command} cluster=${cluster} words=${['cluster', 'health']} />
    ${isNew.current && !cluster.user && html`<${Begin} address=${cluster.address} />`}
    ${!isOutdated && html`<h2>Last hour <small>all brokers</small></h2><${Curves} />`}
    <${Brokers} cluster=${cluster} isOutdated=${isOutdated} />
    <${Command} cluster=${cluster} words=${['broker', 'list']} />`;
}
