//! Workers that share a topic. Start several in separate terminals and kill one; the others take
//! over its partitions.
//!
//! `cargo run --release -p tidemark-client --example worker_pool -- [host:port] [name]`
//!
//! Each job goes to one worker. Committed jobs are not repeated; jobs that a killed worker had
//! started are redone by another.

use std::{env, error::Error, time::Duration};

use tidemark_client::{
    AdminError, Client, ClientConfig, ErrorCode, GroupConfig, GroupError, NewTopic, Rebalance,
};

const TOPIC: &str = "jobs";

#[tokio::main]
#[expect(clippy::print_stdout, reason = "an example shows what it does")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:9092".to_owned());
    let name = arguments.next().unwrap_or_else(|| "worker".to_owned());

    let config = ClientConfig { client_id: name.clone(), ..ClientConfig::new(address) };
    let client = Client::connect(config).await?;
    create_topic(&client).await?;

    let mut config = GroupConfig::new("workers").topic(TOPIC);
    // The program commits after each batch of jobs, so that only finished jobs count.
    config.auto_commit = None;
    // Longer than ten jobs take. A worker that takes longer is removed from the group, and others
    // do its jobs again.
    config.max_poll_interval = Duration::from_secs(30);
    // Few at a time, so that few jobs are repeated when a worker dies.
    config.consumer.poll_records_max = 10;
    let mut worker = client.group_consumer(config).on_rebalance(move |rebalance| match rebalance {
        Rebalance::Assigned(partitions) => println!("{name}: I have {partitions:?}"),
        Rebalance::Revoked(partitions) => println!("{name}: I give up {partitions:?}"),
        Rebalance::Lost(partitions) => println!("{name}: I lost {partitions:?}"),
    });

    let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());
    loop {
        let jobs = tokio::select! {
            jobs = worker.poll(Duration::from_secs(1)) => match jobs {
                Ok(jobs) => jobs,
                Err(error @ GroupError::MissedProcessingDeadline { .. }) => {
                    println!("{error}");
                    continue;
                }
                Err(error) => return Err(error.into()),
            },
            _ = &mut interrupt => break,
        };
        for job in &jobs {
            let text = String::from_utf8_lossy(job.value.as_deref().unwrap_or_default());
            println!("{}/{}: {text}", job.partition, job.offset);
        }
        if !jobs.is_empty()
            && let Err(error) = worker.commit().await
        {
            // Other workers have these partitions by now and will do the jobs again: jobs must be
            // safe to repeat.
            println!("not committed: {error}");
        }
    }
    worker.close().await?;
    Ok(())
}

async fn create_topic(client: &Client) -> Result<(), AdminError> {
    match client.admin().create_topic(NewTopic::new(TOPIC).partitions(6)).await {
        Err(error) if error.code() == Some(ErrorCode::TopicExists) => Ok(()),
        created => created.map(drop),
    }
}
