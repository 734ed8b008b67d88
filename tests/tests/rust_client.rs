//! The application layer of the Rust client, against `tidemarkd --dev`.

mod cancellation;
mod faults;
mod formats;
mod guide;
mod handles;
mod logins;
mod runner;

use std::{ops::Range, time::Duration};

use futures_util::future::try_join_all;
use tidemark_client::{
    BoxError, Client, Json, NewTopic, Topic,
    testing::{Cluster, Options},
};
use tidemark_tests::process::program;

type Outcome<T = ()> = Result<T, BoxError>;
type Numbers = Topic<Json<u32>>;

const TIMEOUT: Duration = Duration::from_mins(3);

fn nodes(count: u16) -> Options {
    Options::nodes(count).binaries(program("tidemarkd").parent().unwrap())
}

/// One node, and its topic `numbers`.
async fn single(partitions: u32) -> Outcome<(Cluster, Client, Numbers)> {
    let cluster = nodes(1).start().await?;
    let client = cluster.client().await?;
    let numbers = create(&client, "numbers", partitions).await?;
    Ok((cluster, client, numbers))
}

async fn create(client: &Client, name: &str, partitions: u32) -> Outcome<Numbers> {
    client.admin().create_topic(NewTopic::new(name).partitions(partitions)).await?;
    Ok(client.topic(name))
}

/// Each number is its own key.
async fn fill(topic: &Numbers, numbers: Range<u32>) -> Outcome {
    let mut deliveries = Vec::new();
    for number in numbers {
        deliveries.push(topic.enqueue(number.to_string(), &number).await?);
    }
    try_join_all(deliveries).await?;
    Ok(())
}

/// The committed numbers, sorted.
async fn read(cluster: &Cluster, topic: &str) -> Outcome<Vec<u32>> {
    let text = cluster.cli(["consume", topic, "-e", "--timeout", "1m"]).await?;
    let mut numbers = text.lines().map(str::parse).collect::<Result<Vec<_>, _>>()?;
    numbers.sort_unstable();
    Ok(numbers)
}

/// The group's offset in each partition of its topic.
async fn committed(cluster: &Cluster, group: &str) -> Vec<Option<u64>> {
    let text = cluster.cli(["group", "lag", group, "-o", "json"]).await.unwrap_or_default();
    let report: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let partitions = report["partitions"].as_array().into_iter().flatten();
    partitions.map(|it| it["committed"].as_u64()).collect()
}

/// Polls, for states that announce themselves by no event.
async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling)
        .await
        .unwrap_or_else(|_| panic!("waited in vain for {what}"));
}
