//! What a broker tells Kafka's clients just after a leader has died.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tidemark_client::NewTopic;
use tidemark_tests::{
    cluster::{self, ClusterConfig},
    conformance::{connection::Connection, schema},
};

/// How long a broker waits for the controller before it returns a dead leader anyway.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(1);

/// librdkafka stalls for a second or two if it gets the dead leader again, or if that broker is
/// missing from the list.
#[test]
fn a_client_that_has_just_lost_a_leader_is_not_sent_back_to_it() -> Result<()> {
    let apis = schema::load()?;
    let metadata = apis.get("Metadata").context("the API is in Kafka's schemas")?;
    let question = json!({"topics": [{"name": "orders"}], "allowAutoTopicCreation": false});
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        cluster.create_topic(NewTopic::new("orders").replication_factor(3))?;
        for _ in 0..3 {
            cluster.await_in_sync("orders")?;
            let dead = cluster.await_leader("orders", 0, None)?;
            let mut other = Connection::open(cluster.addresses(dead % 3 + 1)?.listen)?;
            let killed_at = Instant::now();
            cluster.kill(dead)?;
            other.send(metadata, 12, &question, true)?;
            let response = other.receive()?;
            let leader = &response["topics"][0]["partitions"][0]["leaderId"];
            ensure!(leader.is_i64(), "{response}");
            ensure!(*leader != dead || killed_at.elapsed() >= SUCCESSOR_WAIT, "{response}");
            let mut brokers = response["brokers"].as_array().into_iter().flatten();
            ensure!(brokers.any(|broker| broker["nodeId"] == dead), "{response}");
            cluster.await_leader("orders", 0, Some(dead))?;
            cluster.start_node(dead)?;
        }
        Ok(())
    })
}

/// Java's share consumer stays with a dead leader for as long as that broker is listed.
#[test]
fn a_dead_broker_is_not_listed_for_the_java_client() -> Result<()> {
    let apis = schema::load()?;
    let api = |name| apis.get(name).context("the API is in Kafka's schemas");
    let question = json!({"topics": [{"name": "orders"}], "allowAutoTopicCreation": false});
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        cluster.create_topic(NewTopic::new("orders").replication_factor(3))?;
        cluster.await_in_sync("orders")?;
        let dead = cluster.await_leader("orders", 0, None)?;
        cluster.kill(dead)?;
        let leader = cluster.await_leader("orders", 0, Some(dead))?;
        cluster.cli().pipe(&["produce", "orders"], b"the new leader has the new metadata").exits(0);
        for (software, listed) in [("apache-kafka-java", 2), ("librdkafka", 3)] {
            let mut connection = Connection::open(cluster.addresses(leader)?.listen)?;
            let client = json!({"clientSoftwareName": software, "clientSoftwareVersion": "1"});
            connection.send(api("ApiVersions")?, 3, &client, true)?;
            connection.receive()?;
            connection.send(api("Metadata")?, 12, &question, true)?;
            let response = connection.receive()?;
            let brokers = response["brokers"].as_array().map(Vec::len);
            ensure!(brokers == Some(listed), "{software}: {response}");
        }
        Ok(())
    })
}
