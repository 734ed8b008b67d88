//! Metadata that exceeds one response. The longest topic names get there with the fewest topics.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use kafka_protocol::{messages::MetadataResponse, protocol::Decodable as _};
use tidemark_client::NewTopic;
use tidemark_protocol::{
    ErrorCode,
    api::Api,
    limits::TOPIC_NAME_BYTES_MAX,
    messages::{CreateTopicRequest, MetadataRequest, TopicSettings},
};
use tidemark_tests::{
    cluster::{self, ClusterConfig},
    http,
    process::Broker,
    raw::Raw,
};

const TOPICS: usize = 15_000;
/// How many topics are created concurrently.
const PIPELINED: usize = 250;

fn create(broker: &Broker, names: &[String]) -> Result<()> {
    let mut raw = Raw::open(broker)?;
    for names in names.chunks(PIPELINED) {
        let mut correlations = Vec::new();
        for name in names {
            let request = CreateTopicRequest {
                name: name.clone(),
                partitions: Some(1),
                replication_factor: Some(1),
                settings: TopicSettings::new(),
                validate_only: false,
                timeout_ms: 60_000,
            };
            correlations.push(raw.request(Api::CreateTopic.number(), &request, &[])?);
        }
        for correlation in correlations {
            raw.response::<CreateTopicRequest>(correlation)?.0?;
        }
    }
    Ok(())
}

/// The number of topics in Kafka's Metadata response of version 0.
fn kafka_topics(broker: &Broker) -> Result<usize> {
    let mut stream = TcpStream::connect(broker.address())?;
    // The request has a length, the API key, the version, a correlation id, an empty client id, and
    // an empty list, which means all topics.
    stream.write_all(&[0, 0, 0, 14, 0, 3, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0])?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response)?;
    Ok(MetadataResponse::decode(&mut Bytes::from(response).slice(4..), 0)?.topics.len())
}

#[test]
fn every_client_and_a_new_broker_get_all_topics() -> Result<()> {
    let config = ClusterConfig::apart(1, 1).flag("broker-session-timeout", "1m");
    cluster::with(config, |cluster| {
        let names: Vec<_> = (0..TOPICS).map(|n| format!("{n:0TOPIC_NAME_BYTES_MAX$}")).collect();
        let broker = cluster.broker(2)?;
        create(broker, &names)?;
        let unpaged = Raw::open(broker)?.call(&MetadataRequest::default(), &[])?.0;
        ensure!(unpaged.is_err_and(|failure| failure.code == ErrorCode::TooLarge));

        let cli = cluster.cli();
        let listed = cli.done(&["topic", "list", "-o", "json", "--timeout", "2m"]).json();
        let listed = listed["topics"].as_array().context("topics")?;
        ensure!(listed.iter().map(|topic| &topic["name"]).eq(&names));
        ensure!(listed.iter().all(|topic| topic["records"] == 0));
        // A controller that is busy with the new topics may miss the three-second health probe.
        let health = cli.run(&["cluster", "health", "-o", "json", "--timeout", "2m"]);
        let health = health.exits_among(&[0, 6]).json();
        ensure!(health["topics"] == TOPICS, "{health}");
        let console = http::get(broker.http_address(), "/console/api/topics")?;
        ensure!(console.status == 200, "{}", console.body);
        ensure!(serde_json::from_str::<Vec<serde_json::Value>>(&console.body)?.len() == TOPICS);
        ensure!(kafka_topics(broker)? == TOPICS);

        cluster.ask(async |admin| {
            // Without an id any node could respond, including the controller, which has no
            // partitions.
            let dirs = admin.describe_log_dirs(Some(2)).await?.dirs;
            ensure!(dirs[0].topics.iter().map(|topic| &topic.name).eq(&names));
            let by_name = admin.metadata(Some(names.clone())).await?.topics;
            ensure!(by_name.iter().map(|topic| &topic.name).eq(&names));
            ensure!(admin.topic_names(by_name.iter().map(|topic| topic.id)).await?.len() == TOPICS);
            Ok(())
        })?;

        let added = cluster.add_node()?;
        ensure!(kafka_topics(cluster.broker(added)?)? == TOPICS);
        Ok(())
    })
}

#[test]
fn a_topic_with_several_pages_of_partitions_is_described() -> Result<()> {
    const PARTITIONS: u32 = 45_000;
    cluster::with(ClusterConfig::nodes(1).flag("broker-session-timeout", "1m"), |cluster| {
        let described = cluster.ask(async |admin| {
            // A debug build needs ten seconds of CPU time, and shares the machine with other tests.
            let admin = admin.with_timeout(Duration::from_mins(5));
            admin.create_topic(NewTopic::new("wide").partitions(PARTITIONS)).await?;
            Ok(admin.describe_topic("wide").await?)
        })?;
        ensure!(described.topic.partitions.len() == PARTITIONS as usize);
        ensure!(described.logs.iter().map(|log| log.partition).eq(0..PARTITIONS));
        Ok(())
    })
}
