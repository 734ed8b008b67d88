//! `tidemark cluster restore` and `tidemark topic restore`: restore from the brokers' bucket, in steps
//! that can all be repeated.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tidemark_client::{Admin, AdminError};
use tidemark_protocol::{
    ErrorCode, TimestampMs, TopicId,
    messages::{BackupTopic, RestoreResponse, RestoreStep},
};

use crate::{
    confirm::Consent,
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Rows, Tone},
        progress, quantity,
    },
    position,
    session::{self, Session},
};

const STEP_TIMEOUT: Duration = Duration::from_mins(5);
/// Partitions of one step, unless a single topic has more.
const STEP_PARTITIONS: u32 = 512;

/// Restore all topics, group offsets, ACLs and quotas from the backup of another cluster
///
/// Start a new cluster with the same `bucket_url` first, and let no application use it yet. Records
/// keep their offsets. No data is moved, except that leaders download compacted topics in the
/// background. If the command is interrupted, run it again.
///
/// Passwords are not backed up: the command lists the users to create again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark cluster restore --dry-run
  tidemark cluster restore
  tidemark cluster restore s3://acme/tidemark/CLUSTER_ID --at 2026-02-14T10:30:00Z")]
pub(crate) struct ClusterArgs {
    /// The lost cluster's id, or its URL [default: the only other cluster in the bucket]
    #[arg(value_name = "CLUSTER")]
    source: Option<String>,

    #[command(flatten)]
    time: Time,

    #[command(flatten)]
    consent: Consent,
}

/// Restore a deleted topic, or a topic as it was at some time, from the bucket
///
/// Records keep their offsets, and no existing topic is changed. Under its own name, a topic also gets
/// its groups' offsets back.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark topic restore orders
  tidemark topic restore orders --at -1h --as orders-before")]
pub(crate) struct TopicArgs {
    /// The topic's name in the backup
    #[arg(value_name = "TOPIC")]
    name: String,

    /// The name of the new topic [default: the same]
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,

    /// The id or the URL of another cluster in the bucket [default: this cluster]
    #[arg(long, value_name = "CLUSTER")]
    from: Option<String>,

    #[command(flatten)]
    time: Time,
}

#[derive(Debug, Args)]
struct Time {
    /// As of this time: -1h, 2026-02-14T10:30:00Z (UTC without a zone) or Unix milliseconds [default:
    /// everything that was copied]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_time)]
    at: Option<TimestampMs>,
}

fn parse_time(text: &str) -> Result<TimestampMs, String> {
    let now_ms = session::now_ms();
    match position::timestamp(text.strip_prefix('@').unwrap_or(text), now_ms) {
        Some(ms) if ms <= now_ms => Ok(ms),
        Some(_) => Err("that time is in the future; a time without a zone is UTC".to_owned()),
        None => Err("write it like -1h, 2026-02-14T10:30:00Z or 1771065000000".to_owned()),
    }
}

#[derive(Default, Serialize)]
struct Restored {
    dry_run: bool,
    source: String,
    at_ms: Option<TimestampMs>,
    topics: Vec<Topic>,
    group_offsets: u64,
    schema_versions: u64,
    acls_and_quotas: u64,
    /// Their passwords are not backed up.
    missing_users: Vec<String>,
    /// They have members, so their offsets were not restored.
    active_groups: Vec<String>,
}

#[derive(Serialize)]
struct Topic {
    name: String,
    partitions: u32,
    replication_factor: u16,
    /// Counted by offsets.
    records: u64,
    max_timestamp_ms: Option<TimestampMs>,
}

impl From<BackupTopic> for Topic {
    fn from(topic: BackupTopic) -> Self {
        let BackupTopic { name, partitions, records, max_timestamp_ms, .. } = topic;
        Self {
            name,
            partitions,
            replication_factor: topic.replication_factors.1,
            records,
            max_timestamp_ms,
        }
    }
}

impl Report for Restored {
    const SCHEMA: &'static str = "tidemark/restore/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&["TOPIC", ">PARTITIONS", ">REPLICAS", ">RECORDS", "NEWEST"]);
        for topic in &self.topics {
            rows.push(vec![
                topic.name.clone(),
                topic.partitions.to_string(),
                topic.replication_factor.to_string(),
                if self.dry_run { "-".to_owned() } else { quantity::count(topic.records) },
                topic.max_timestamp_ms.map_or("-".to_owned(), quantity::timestamp),
            ]);
        }
        page.table(&rows);
        let (topics, source) = (quantity::counted(self.topics.len() as u64, "topic"), &self.source);
        if self.dry_run {
            return page
                .line(&format!("would restore {topics} from cluster {source}"), Tone::Plain);
        }
        let offsets = quantity::counted(self.group_offsets, "group offset");
        let access = match self.acls_and_quotas {
            0 => String::new(),
            count => format!(", and {count} ACLs and quotas,"),
        };
        page.line(
            &format!("restored {topics} and {offsets}{access} from cluster {source}"),
            Tone::Good,
        );
        if self.schema_versions > 0 {
            let versions = quantity::counted(self.schema_versions, "schema version");
            page.line(&format!("restored {versions}"), Tone::Good);
        }
        if !self.missing_users.is_empty() {
            let users = self.missing_users.join(", ");
            page.line(
                &format!("passwords are not backed up; `tidemark user create` again: {users}"),
                Tone::Bad,
            );
        }
        if !self.active_groups.is_empty() {
            let groups = self.active_groups.join(", ");
            page.line(
                &format!("these groups have members, so their offsets were not restored: {groups}"),
                Tone::Bad,
            );
        }
    }

    fn names(&self) -> Vec<String> {
        self.topics.iter().map(|topic| topic.name.clone()).collect()
    }
}

/// A restore in progress.
struct Restore {
    admin: Admin,
    /// The cluster's id, once a step has found it.
    source: Option<String>,
    report: Restored,
    group_partitions: u32,
}

impl Restore {
    async fn begin(
        session: &Session,
        source: Option<String>,
        time: &Time,
    ) -> Result<Self, CliError> {
        let admin = session.admin().await?.with_timeout(session.timeout.unwrap_or(STEP_TIMEOUT));
        let report = Restored { at_ms: time.at, ..Restored::default() };
        Ok(Self { admin, source, report, group_partitions: 0 })
    }

    async fn step(&mut self, step: RestoreStep) -> Result<RestoreResponse, CliError> {
        let response = self.admin.restore(self.source.as_deref(), self.report.at_ms, step).await;
        let response = response.map_err(explain)?;
        self.source = Some(response.cluster_id.clone());
        self.report.source.clone_from(&response.cluster_id);
        self.group_partitions = response.group_partitions;
        Ok(response)
    }

    async fn topics(&mut self, planned: Vec<BackupTopic>) -> Result<(), CliError> {
        let (waiting, total) = (progress::Status::new(), planned.len());
        let mut rest = planned.into_iter().peekable();
        while rest.peek().is_some() {
            waiting.show(format!("restoring topics: {} of {total}", self.report.topics.len()));
            let mut partitions = 0;
            let mut fits = |topic: &BackupTopic| {
                let is_first = partitions == 0;
                partitions += topic.partitions.max(1);
                is_first || partitions <= STEP_PARTITIONS
            };
            let topics = std::iter::from_fn(|| rest.next_if(&mut fits)).map(|it| (it.id, it.name));
            let restored = self.step(RestoreStep::Topics { topics: topics.collect() }).await?;
            self.report.topics.extend(restored.topics.into_iter().map(Topic::from));
        }
        Ok(())
    }

    async fn groups(&mut self, topic: Option<TopicId>) -> Result<(), CliError> {
        let (waiting, total) = (progress::Status::new(), self.group_partitions);
        for partition in 0..total {
            waiting.show(format!("restoring group offsets: part {} of {total}", partition + 1));
            let response = self.step(RestoreStep::Groups { partition, topic }).await?;
            self.report.group_offsets += response.restored;
            self.report.active_groups.extend(response.active_groups);
        }
        Ok(())
    }

    fn end(&self, session: &Session) -> Result<Exit, CliError> {
        session.output.print(&self.report)?;
        Ok(if self.report.active_groups.is_empty() { Exit::Success } else { Exit::Partial })
    }
}

/// The usual hints are about a broker's disk and topics, not about a bucket.
fn explain(error: AdminError) -> CliError {
    let hint = match error.code() {
        Some(ErrorCode::TopicExists) => Some("choose another name with --as, or delete that topic"),
        Some(ErrorCode::NotReady | ErrorCode::Timeout) | None => {
            Some("run the command again to resume")
        }
        Some(ErrorCode::UnsupportedApi) => Some("upgrade the brokers"),
        Some(_) => None,
    };
    CliError { hint: hint.map(str::to_owned), ..error.into() }
}

fn warn_of_fewer_replicas(planned: &[BackupTopic]) {
    let mut fewer = planned.iter().filter(|it| it.replication_factors.1 < it.replication_factors.0);
    if let Some(BackupTopic { name, replication_factors: (before, now), .. }) = fewer.next() {
        let more = match fewer.count() as u64 {
            0 => String::new(),
            count => format!(", and so do {}", quantity::counted(count, "more topic")),
        };
        output::note(format_args!(
            "warning: too few brokers have started: {name} gets {now} of its {before} replicas{more}"
        ));
    }
}

pub(crate) async fn cluster(session: &Session, args: ClusterArgs) -> Result<Exit, CliError> {
    let mut restore = Restore::begin(session, args.source, &args.time).await?;
    let mut planned: Vec<BackupTopic> = Vec::new();
    let catalog_ms = loop {
        let after = planned.last().map(|last| last.name.clone()).unwrap_or_default();
        let page = restore.step(RestoreStep::Plan { after }).await?;
        if page.topics.is_empty() {
            break page.catalog_ms;
        }
        planned.extend(page.topics);
    };
    if let Some(taken) = planned.iter().find(|topic| topic.is_name_taken) {
        let message = format!("topic `{}` already exists; nothing was restored", taken.name);
        return Err(CliError::new(Exit::Conflict, message).with_hint(
            "stop the applications that create it and delete it, or use `tidemark topic restore --as`",
        ));
    }
    warn_of_fewer_replicas(&planned);
    if args.consent.dry_run {
        restore.report.dry_run = true;
        restore.report.topics = planned.into_iter().map(Topic::from).collect();
        return restore.end(session);
    }
    if !args.consent.yes {
        let (topics, source) =
            (quantity::counted(planned.len() as u64, "topic"), &restore.report.source);
        let seen = quantity::ago(catalog_ms, session::now_ms());
        output::note(format_args!("This restores {topics} of cluster {source}, last seen {seen}."));
    }
    args.consent.obtain("Restore?")?;
    // First, or a producer could register a schema under an id that restored records use.
    restore.report.schema_versions = restore.step(RestoreStep::Schemas).await?.restored;
    restore.topics(planned).await?;
    restore.groups(None).await?;
    let access = restore.step(RestoreStep::Access).await?;
    restore.report.acls_and_quotas = access.restored;
    restore.report.missing_users = access.missing_users;
    restore.end(session)
}

pub(crate) async fn topic(session: &Session, args: TopicArgs) -> Result<Exit, CliError> {
    let mut restore = Restore::begin(session, args.from, &args.time).await?;
    let plan = restore.step(RestoreStep::PlanTopic { name: args.name.clone() }).await?;
    let (mut planned, name) = (plan.topics, args.new_name.unwrap_or_else(|| args.name.clone()));
    for topic in &mut planned {
        topic.name.clone_from(&name);
    }
    warn_of_fewer_replicas(&planned);
    let id = planned.first().map(|topic| topic.id);
    restore.topics(planned).await?;
    if name == args.name {
        restore.groups(id).await?;
    }
    restore.end(session)
}
