//! `copier`: a group member that copies one topic to another with exactly-once semantics.
//! `tests/tests/transactions/pipeline.rs` kills, pauses and resumes it.
//!
//! It reports its actions on standard output, one per line: `member`, `commit`, `abort`, `anew` (it
//! starts a new session after an error, which follows on the line), and `fenced`. When its standard
//! input closes, it leaves the group and exits. It does not verify its own output.

use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
    thread,
    time::Duration,
};

use anyhow::{Result, anyhow};
use clap::Parser;
use tidemark_client::{
    Client, ClientConfig, ConsumedRecord, GroupConfig, GroupConsumer, GroupError, Isolation,
    Position, ProducerRecord, TransactionError, TransactionalConfig, TransactionalProducer,
};
use tidemark_tests::random::Random;
use tokio::{sync::watch, time::sleep};

/// The coordinator aborts a transaction that is open for longer, so a worker that is paused in a
/// transaction blocks the others for at most this long.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(4);
/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const POLL_WAIT: Duration = Duration::from_millis(200);
/// The maximum number of records in one transaction.
const RECORDS_MAX: usize = 50;

#[derive(Parser)]
struct Arguments {
    #[arg(long, value_delimiter = ',')]
    brokers: Vec<String>,
    #[arg(long)]
    from: String,
    #[arg(long)]
    to: String,
    #[arg(long)]
    group: String,
    #[arg(long)]
    transactional_id: String,
    /// The seed of the random aborts and delays.
    #[arg(long)]
    seed: u64,
    /// Commit offsets after the transaction instead of in it. This is a control: the test must then
    /// detect duplicates.
    #[arg(long)]
    offsets_apart: bool,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let (stop, stopped) = watch::channel(false);
    thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        // The input is ignored. Only its end matters.
        drop(std::io::stdin().read_to_end(&mut Vec::new()));
        stop.send_replace(true);
    })?;
    let mut random = Random::new(arguments.seed);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        loop {
            match live(&arguments, &mut random, stopped.clone()).await {
                Ok(()) => return Ok(()),
                Err(error) if is_fenced(&error) => {
                    say("fenced");
                    return Err(error);
                }
                Err(error) => say(&format!("anew {error:#}").replace('\n', " ")),
            }
            sleep(RETRY_DELAY).await;
        }
    })
}

fn say(what: &str) {
    println!("{what}");
    // If the flush fails, the parent has exited, and this process will stop when it sees the end of
    // its input.
    drop(std::io::stdout().flush());
}

fn is_fenced(error: &anyhow::Error) -> bool {
    error.downcast_ref::<TransactionError>().is_some_and(TransactionError::is_fenced)
}

/// Joins the group and copies records until the stop signal or the first error.
async fn live(
    arguments: &Arguments,
    random: &mut Random,
    mut stopped: watch::Receiver<bool>,
) -> Result<()> {
    let settings = ClientConfig {
        bootstrap: arguments.brokers.clone(),
        client_id: arguments.transactional_id.clone(),
        connect_timeout: Duration::from_secs(1),
        request_timeout: Duration::from_secs(5),
        ..ClientConfig::default()
    };
    let client = Client::connect(settings).await?;
    let config = TransactionalConfig {
        transaction_timeout: TRANSACTION_TIMEOUT,
        ..TransactionalConfig::new(arguments.transactional_id.as_str())
    };
    let mut producer = client.transactional_producer(config).await?;
    let mut config = GroupConfig::new(arguments.group.as_str()).topic(arguments.from.as_str());
    config.auto_commit = None;
    config.consumer.isolation = Isolation::ReadCommitted;
    config.consumer.poll_records_max = RECORDS_MAX;
    let mut member = client.group_consumer(config);
    say("member");
    loop {
        let polled = tokio::select! {
            polled = member.poll(POLL_WAIT) => polled,
            _ = stopped.wait_for(|stop| *stop) => break,
        };
        let records = match polled {
            Ok(records) => records,
            Err(GroupError::MissedProcessingDeadline { .. }) => continue,
            Err(error) => return Err(error.into()),
        };
        if !records.is_empty()
            && let Err(error) = copy(arguments, random, &mut producer, &mut member, &records).await
        {
            // The abort reveals whether another process has taken over the transactional id. In
            // that case this process must not start a new session.
            return match producer.abort().await {
                Err(fenced) if fenced.is_fenced() => Err(fenced.into()),
                _ => Err(error),
            };
        }
    }
    producer.close().await;
    Ok(member.close().await?)
}

/// Copies the records in one transaction. One in twelve transactions is aborted on purpose.
async fn copy(
    arguments: &Arguments,
    random: &mut Random,
    producer: &mut TransactionalProducer,
    member: &mut GroupConsumer,
    records: &[ConsumedRecord],
) -> Result<()> {
    let (mut begins, mut ends) = (BTreeMap::new(), BTreeMap::new());
    let gives_up = random.one_in(12);
    producer.begin()?;
    for record in records {
        begins.entry(record.partition).or_insert(record.offset);
        ends.insert(record.partition, record.offset + 1);
        let value = record.value.clone().unwrap_or_default();
        // Aborted records have a prefix, so that a reader can tell them apart.
        let value = if gives_up { [b"never ", &value[..]].concat().into() } else { value };
        let copy = ProducerRecord::to(arguments.to.as_str()).partition(record.partition);
        drop(producer.send(copy.value(value)).await?);
    }
    let from = arguments.from.as_str();
    let offsets = ends.iter().map(|(partition, end)| (from, *partition, *end));
    if !arguments.offsets_apart {
        producer.send_offsets(&arguments.group, Some(member.member()), offsets.clone()).await?;
    }
    // The delay gives the test a chance to kill this process in the middle of a transaction.
    sleep(Duration::from_millis(random.between(0, 30))).await;
    if gives_up {
        producer.abort().await?;
        for (partition, begin) in begins {
            member.seek(from, partition, Position::Offset(begin)).await?;
        }
        say("abort");
        return Ok(());
    }
    commit(producer).await?;
    if arguments.offsets_apart {
        sleep(Duration::from_millis(random.between(0, 30))).await;
        member.commit_offsets(offsets.map(|(a, b, c)| (a, b, c, String::new()))).await?;
    }
    say(&format!("commit {}", records.len()));
    Ok(())
}

/// Commits, and retries while the outcome is unknown.
async fn commit(producer: &mut TransactionalProducer) -> Result<()> {
    loop {
        match producer.commit().await {
            Err(error) if error.is_indeterminate() => sleep(RETRY_DELAY).await,
            Err(error) => return Err(anyhow!(error)),
            Ok(()) => return Ok(()),
        }
    }
}
