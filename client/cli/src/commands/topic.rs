//! `tidemark topic`: create, list, describe, alter, trim and delete topics. One file per
//! subcommand.

mod add_partitions;
mod alter;
mod copy;
mod create;
mod delete;
mod describe;
mod effects;
mod export;
mod import;
mod list;
mod tail;
mod transfer;
mod trim;

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use tidemark_client::Admin;
use tidemark_formats::topic_changes;
use tidemark_protocol::{
    BrokerId, ErrorCode, Offset, PartitionIndex,
    messages::{DescribeTopicResponse, PartitionReplicas, TopicMetadata, TopicSettings},
};

pub(crate) use self::delete::DELETION_TIMEOUT;
pub(crate) use self::tail::Tail;
use crate::{
    commands::restore,
    exit::{CliError, Exit},
    format::output,
    format::parse_setting,
    placement::{self, Partition},
    session::{self, Session},
};

/// Time limit for a broker to describe its logs. A silent broker is reported elsewhere.
pub(super) const LOGS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub(crate) struct TopicArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Create(create::CreateArgs),
    List(list::ListArgs),
    Describe(describe::DescribeArgs),
    Alter(alter::AlterArgs),
    AddPartitions(add_partitions::AddPartitionsArgs),
    Copy(Box<copy::CopyArgs>),
    Export(export::ExportArgs),
    Import(import::ImportArgs),
    Restore(restore::TopicArgs),
    Trim(trim::TrimArgs),
    Delete(delete::DeleteArgs),
}

impl TopicArgs {
    /// Whether the verb moves records, which takes more than one thread.
    pub(crate) fn moves_records(&self) -> bool {
        matches!(self.verb, Verb::Copy(_) | Verb::Export(_) | Verb::Import(_))
    }
}

pub(crate) async fn run(session: &Session, args: TopicArgs) -> Result<Exit, CliError> {
    match args.verb {
        Verb::Create(args) => create::run(session, args).await,
        Verb::List(args) => list::run(session, args).await,
        Verb::Describe(args) => describe::run(session, args).await,
        Verb::Alter(args) => alter::run(session, args).await,
        Verb::AddPartitions(args) => add_partitions::run(session, args).await,
        Verb::Copy(args) => copy::run(session, *args).await,
        Verb::Export(args) => export::run(session, args).await,
        Verb::Import(args) => import::run(session, args).await,
        Verb::Restore(args) => restore::topic(session, args).await,
        Verb::Trim(args) => trim::run(session, args).await,
        Verb::Delete(args) => delete::run(session, args).await,
    }
}

/// A topic as one broker describes it, with its partitions as their leaders see them.
#[derive(Debug)]
struct Described {
    description: DescribeTopicResponse,
    partitions: Vec<Partition>,
    /// One entry for each partition; `None` if its leader did not answer.
    seen: Vec<Option<PartitionReplicas>>,
    /// Problems that brokers report with their copies.
    troubles: Vec<String>,
}

/// The offsets and size of one partition, from one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extent {
    partition: PartitionIndex,
    log_start_offset: Offset,
    high_watermark: Offset,
    log_end_offset: Offset,
    /// On the disk.
    size_bytes: u64,
    /// Only in the bucket, as far as is known.
    offloaded_bytes: u64,
}

/// Describes a topic. If it does not exist, the error suggests similar names.
async fn description(admin: &Admin, name: &str) -> Result<DescribeTopicResponse, CliError> {
    match admin.describe_topic(name).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            Err(session::unknown_topic(name, &admin.metadata(None).await?))
        }
        answer => Ok(answer?),
    }
}

/// Like [`description`], with the state of each partition.
async fn described(admin: &Admin, name: &str) -> Result<Described, CliError> {
    let description = description(admin, name).await?;
    let partitions = placement::partitions_of(&description.topic);
    let named: Vec<_> = partitions.iter().map(|it| (name, it.index)).collect();
    let seen = admin.describe_replicas(&named).await?;
    let mut troubles = troubles(admin, &description.topic).await;
    troubles.extend(partitions.iter().zip(&seen).filter_map(|(partition, seen)| {
        let error = seen.as_ref().err().filter(|_| !partition.is_leaderless())?;
        Some(format!("the state of {partition} is unknown: {error}"))
    }));
    let seen = seen.into_iter().map(Result::ok).collect();
    Ok(Described { troubles, ..Described::new(description, partitions, seen) })
}

/// Asks all brokers with replicas of a topic for problems with their logs: damage to one replica
/// shows nowhere else.
pub(crate) async fn troubles(admin: &Admin, topic: &TopicMetadata) -> Vec<String> {
    let holders = topic.partitions.iter().flat_map(|it| &it.replicas);
    let described = described_by(admin, &topic.name, holders.copied().collect()).await;
    described.iter().flat_map(|(broker, it)| log_problems(it, Some(*broker))).collect()
}

/// A topic with the logs of each of these brokers that responds.
async fn described_by(
    admin: &Admin,
    name: &str,
    brokers: BTreeSet<BrokerId>,
) -> Vec<(BrokerId, DescribeTopicResponse)> {
    let admin = &admin.clone().with_timeout(LOGS_TIMEOUT);
    let asked = brokers.into_iter().map(|broker| async move {
        Some((broker, admin.describe_topic_on(broker, name).await.ok()?))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// The problems in one broker's answer.
fn log_problems(topic: &DescribeTopicResponse, broker: Option<BrokerId>) -> Vec<String> {
    let name = &topic.topic.name;
    let on = broker.map_or(String::new(), |broker| format!(" on broker {broker}"));
    let troubled = topic.logs.iter().filter_map(|log| Some((log.partition, log.trouble.as_ref()?)));
    troubled.map(|(partition, trouble)| format!("{name}/{partition}{on}: {trouble}")).collect()
}

impl Described {
    fn new(
        description: DescribeTopicResponse,
        partitions: Vec<Partition>,
        mut seen: Vec<Option<PartitionReplicas>>,
    ) -> Self {
        seen.resize(partitions.len(), None);
        let troubles = log_problems(&description, None);
        Self { description, partitions, seen, troubles }
    }

    /// The partition as its leader sees it, or else as the broker that answered sees its own
    /// replica.
    fn extent(&self, partition: PartitionIndex) -> Option<Extent> {
        if let Some(Some(seen)) = self.seen.get(partition as usize) {
            return Some(Extent {
                partition,
                log_start_offset: seen.log_start_offset,
                high_watermark: seen.high_watermark,
                log_end_offset: seen.log_end_offset,
                size_bytes: seen.size_bytes,
                offloaded_bytes: seen.offloaded_bytes.unwrap_or(0),
            });
        }
        let log = self.description.logs.iter().find(|log| log.partition == partition)?;
        Some(Extent {
            partition,
            log_start_offset: log.log_start_offset,
            high_watermark: log.high_watermark,
            log_end_offset: log.log_end_offset,
            size_bytes: log.size_bytes,
            offloaded_bytes: 0,
        })
    }

    fn extents(&self) -> impl Iterator<Item = Extent> {
        self.partitions.iter().filter_map(|it| self.extent(it.index))
    }

    /// Readable records in all partitions, counted by offsets; compaction may have removed some of
    /// them.
    fn record_count(&self) -> u64 {
        self.extents().map(|it| it.high_watermark.saturating_sub(it.log_start_offset)).sum()
    }

    /// Bytes on disk of all partitions, one replica each.
    fn size_bytes(&self) -> u64 {
        self.extents().map(|it| it.size_bytes).sum()
    }

    fn offloaded_bytes(&self) -> u64 {
        self.extents().map(|it| it.offloaded_bytes).sum()
    }
}

/// The settings on the command line. Each may appear once.
fn settings(pairs: Vec<(String, String)>) -> Result<TopicSettings, CliError> {
    topic_changes::settings(pairs).map_err(CliError::usage)
}

async fn warn_of_unknown_racks(admin: &Admin, settings: &TopicSettings) {
    for warning in topic_changes::unknown_racks(admin, settings).await {
        output::note(format_args!("warning: {warning}"));
    }
}

/// The result of a verb over several topics. If nothing was done and there is a single error,
/// returns that error.
pub(crate) fn conclude(done: usize, errors: &[CliError]) -> Result<Exit, CliError> {
    let Some(first) = errors.first().cloned() else { return Ok(Exit::Success) };
    if done == 0 && errors.len() == 1 {
        return Err(first);
    }
    let exit = if done == 0 { first.exit } else { Exit::Partial };
    let mut message = format!("{} of {} failed", errors.len(), errors.len() + done);
    for error in errors {
        message += "\n  ";
        message += &error.message;
    }
    Err(CliError { exit, message, hint: first.hint })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_a_name_and_any_value() {
        assert_eq!(parse_setting("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(parse_setting("a.b=c.d"), Ok(("a_b".to_owned(), "c.d".to_owned())));
        assert_eq!(parse_setting("a="), Ok(("a".to_owned(), String::new())));
        assert!(parse_setting("a").is_err());
        assert!(parse_setting("=b").is_err());
        let twice = vec![("a".to_owned(), "1".to_owned()), ("a".to_owned(), "2".to_owned())];
        assert_eq!(settings(twice).unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn partly_done_work_has_its_own_exit_code() {
        let missing = || CliError::new(Exit::NotFound, "no topic `x`");
        assert_eq!(conclude(2, &[]), Ok(Exit::Success));
        assert_eq!(conclude(0, &[missing()]).unwrap_err(), missing());
        let partial = conclude(1, &[missing()]).unwrap_err();
        assert_eq!(partial.exit, Exit::Partial);
        assert_eq!(partial.message, "1 of 2 failed\n  no topic `x`");
        assert_eq!(conclude(0, &[missing(), missing()]).unwrap_err().exit, Exit::NotFound);
    }
}
