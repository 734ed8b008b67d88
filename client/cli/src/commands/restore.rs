//! `tidemark cluster restore` and `tidemark topic restore`: restore from the brokers' bucket, in steps
//! that can all be repeated.

mod downloads;
mod report;
mod uploads;

use std::time::{Duration, Instant};

use clap::Args;
use tidemark_client::{Admin, AdminError};
use tidemark_protocol::{
    ErrorCode, PartitionIndex, TimestampMs, TopicId,
    ids::{GROUPS_TOPIC, REGISTRY_TOPIC},
    messages::{BackupTopic, RestoreRequest, RestoreResponse, RestoreStep, RestoredState},
};

use self::{
    report::{Restored, Topic},
    uploads::{Wanted, await_upload},
};
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{output, progress, quantity},
    position,
    session::{self, Session},
};

const STEP_TIMEOUT: Duration = Duration::from_mins(5);
const RETRY_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];
/// Partitions of one step, unless a single topic has more.
const STEP_PARTITIONS: u32 = 512;
const CLUSTER_TAKEN_HINT: &str =
    "stop the applications that create it and delete it, or use `tidemark topic restore --as`";
const TOPIC_TAKEN_HINT: &str = "for a deleted topic whose name was used again, give the id that \
                                `tidemark bucket list` shows in place of its name; if the name is taken, \
                                choose another with --as";

/// Restore all topics, schemas, groups, ACLs and quotas from the backup of another cluster
///
/// Start a new cluster with the same `bucket_url` first, and let no application use it yet. Records
/// keep their offsets. No data is moved, except that leaders download compacted topics; the command
/// waits for that at its end. If it is interrupted, run it again: what you have changed or deleted
/// since it was restored stays so.
///
/// It restores a consistent cut: one moment, as a crash could have left it. Kafka Connect then skips nothing,
/// and exactly-once applications count nothing twice. If there is no recent cut, it exits with 4 and changes
/// nothing. Users are restored only if the brokers have the key that the backup was written with; otherwise the
/// command lists the users to create again.
///
/// Damage in the backup does not stop the rest. The command lists every shortfall, and then exits
/// with 7. So does --dry-run, for the damage that it finds.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark cluster restore --dry-run
  tidemark cluster restore
  tidemark cluster restore --latest
  tidemark cluster restore s3://acme/tidemark/CLUSTER_ID --at 2026-02-14T10:30:00Z")]
pub(crate) struct ClusterArgs {
    /// The lost cluster's id, or its URL [default: the only other cluster in the bucket]
    #[arg(value_name = "CLUSTER")]
    source: Option<String>,

    /// Also restore what an earlier run has restored, and you have deleted since
    #[arg(long)]
    again: bool,

    #[command(flatten)]
    choice: Choice,

    #[command(flatten)]
    consent: Consent,
}

/// Restore a deleted topic, or a topic as it was at some time, from the bucket
///
/// Records keep their offsets, and no existing topic is changed. Under its own name, a topic also gets
/// its groups' offsets and queue progress back. With --at, it gets the settings of the last cut before
/// that time, and its retention and compaction are suspended until you set them again.
///
/// A topic that still exists is restored from a consistent cut. --at implies --latest, unless --consistent is
/// given. The subjects TOPIC-key and TOPIC-value are imported with their ids, if this cluster lacks them.
///
/// Exits with 4 before any change if a group that would get offsets has members, or if a schema id of
/// another cluster is taken here.
///
/// Exits with 7 if the backup lacks a part of the topic, or if its schemas cannot be imported.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark topic restore orders
  tidemark topic restore orders --at -1h --as orders-before")]
pub(crate) struct TopicArgs {
    /// The topic's name in the backup, or its id, which `tidemark bucket list` shows
    #[arg(value_name = "TOPIC")]
    name: String,

    /// The name of the new topic [default: the same]
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,

    /// The id or the URL of another cluster in the bucket [default: this cluster]
    #[arg(long, value_name = "CLUSTER")]
    from: Option<String>,

    /// Restore although schema ids of that cluster mean other schemas here, because no record names those ids
    #[arg(long, requires = "from")]
    allow_id_overlap: bool,

    #[command(flatten)]
    choice: Choice,
}

/// The flags that both commands have.
#[derive(Debug, Args)]
struct Choice {
    /// As of this time: -1h, 2026-02-14T10:30:00Z (UTC without a zone) or Unix milliseconds [default: the
    /// newest state]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_time)]
    at: Option<TimestampMs>,

    /// Restore the last consistent cut, however old it is
    #[arg(long, conflicts_with = "latest")]
    consistent: bool,

    /// Restore every record in the bucket, or up to --at. Consumers may repeat work, and transactions may be split
    #[arg(long)]
    latest: bool,

    /// Restore although the source enforced its ACLs and this cluster does not, so that everyone can read it
    #[arg(long)]
    allow_open: bool,
}

fn parse_time(text: &str) -> Result<TimestampMs, String> {
    let now_ms = session::now_ms();
    match position::timestamp(text.strip_prefix('@').unwrap_or(text), now_ms) {
        Some(ms) if ms <= now_ms => Ok(ms),
        Some(_) => Err("that time is in the future; a time without a zone is UTC".to_owned()),
        None => Err("write it like -1h, 2026-02-14T10:30:00Z or 1771065000000".to_owned()),
    }
}

/// A restore in progress.
struct Restore {
    admin: Admin,
    step_timeout: Duration,
    /// What the next step is sent with: the source's id and its cut, once a step has found them.
    request: RestoreRequest,
    /// Whether the operator accepts a consistent cut of any age.
    accepts_any_cut: bool,
    report: Restored,
    /// The partitions that serve only once they are downloaded.
    downloads: Vec<(String, PartitionIndex)>,
    group_partitions: u32,
    /// Whether a step may have changed the cluster.
    has_begun: bool,
    /// The hint if a topic exists already.
    name_taken_hint: &'static str,
}

impl Restore {
    async fn begin(
        session: &Session,
        source: Option<String>,
        choice: &Choice,
        name_taken_hint: &'static str,
    ) -> Result<Self, CliError> {
        let step_timeout = session.timeout.unwrap_or(STEP_TIMEOUT);
        let mut request = RestoreRequest::new(source, choice.at, RestoreStep::Access, 0);
        (request.state, request.allows_open) = (RestoredState::Latest, choice.allow_open);
        Ok(Self {
            admin: session.admin().await?.with_timeout(step_timeout),
            step_timeout,
            request,
            accepts_any_cut: choice.consistent,
            report: Restored { at_ms: choice.at, ..Restored::default() },
            downloads: Vec::new(),
            group_partitions: 0,
            has_begun: false,
            name_taken_hint,
        })
    }

    fn choose_consistent_cut(&mut self) {
        (self.request.state, self.report.consistent) =
            (RestoredState::Consistent { number: None }, true);
    }

    async fn step(&mut self, step: RestoreStep) -> Result<RestoreResponse, CliError> {
        self.has_begun |= !step.only_reads();
        let mut request = self.request.clone();
        (request.step, request.accepts_shortfalls) = (step, true);
        let response = send(&self.admin, &request, self.step_timeout).await.map_err(|error| {
            // The report is not printed after an error.
            self.report.note_findings();
            explain(error, self.name_taken_hint, self.has_begun)
        })?;
        if let RestoredState::Consistent { number } = &mut self.request.state {
            let unnamed = || CliError::error("the broker has not named the cut that it restores");
            let used = response.consistent_cut.ok_or_else(unnamed)?;
            *number = Some(used);
        }
        self.request.base_cut = Some(response.consistent_cut.unwrap_or(0));
        if response.is_cut_outdated && !self.accepts_any_cut && !self.has_begun {
            return Err(outdated_cut(response.cut_ms.unwrap_or(0)));
        }
        if !response.checks_deletions && !self.has_begun {
            self.refuse_unchecked_exposure(&response.cluster_id).await?;
        }
        self.request.source = Some(response.cluster_id.clone());
        self.group_partitions = response.group_partitions;
        self.report.add(&response);
        Ok(response)
    }

    /// A broker of 0.5.0 would restore the backup of a secured cluster into an open one.
    async fn refuse_unchecked_exposure(&self, source: &str) -> Result<(), CliError> {
        if self.request.allows_open
            || self.admin.newest_metadata(None).await?.cluster_id == source
            || self.admin.describe_access(None).await?.enforced
        {
            return Ok(());
        }
        let message = "this cluster enforces no ACLs, and its broker runs release 0.5.0, which does not check \
                       whether the source did; nothing was restored";
        Err(CliError::new(Exit::Conflict, message)
            .with_hint("upgrade the brokers, or add --allow-open"))
    }

    /// Returns the topics that the broker has described.
    async fn survey(&mut self, planned: &[BackupTopic]) -> Result<Vec<BackupTopic>, CliError> {
        let waiting = progress::Status::new();
        let mut surveyed = Vec::new();
        let mut count = 0;
        for topics in pages(planned) {
            waiting.show(format!("inspecting topics: {count} of {}", planned.len()));
            count += topics.len();
            let response = self.step(RestoreStep::Survey { topics }).await?;
            self.report.cut_ms = response.cut_ms;
            surveyed.extend(response.topics);
        }
        Ok(surveyed)
    }

    async fn topics(&mut self, planned: &[BackupTopic]) -> Result<(), CliError> {
        let waiting = progress::Status::new();
        let total = planned.len();
        for topics in pages(planned).into_iter().filter(|page| !page.is_empty()) {
            waiting.show(format!("restoring topics: {} of {total}", self.report.topics.len()));
            let restored = self.step(RestoreStep::Topics { topics }).await?;
            for topic in restored.topics.iter().filter(|topic| topic.is_downloaded) {
                self.downloads.extend((0..topic.partitions).map(|it| (topic.name.clone(), it)));
            }
            self.report.topics.extend(restored.topics.into_iter().map(Topic::from));
        }
        Ok(())
    }

    /// A running group would jump to the end of a restored topic before it could be given its offsets.
    async fn refuse_running_groups(&mut self, topic: Option<TopicId>) -> Result<(), CliError> {
        let all = self.admin.list_groups().await?.groups;
        let groups: Vec<_> = all
            .into_iter()
            .filter(|summary| summary.members > 0)
            .map(|summary| summary.group)
            .collect();
        let mut affected = Vec::new();
        for partition in (0..self.group_partitions).filter(|_| !groups.is_empty()) {
            let step = RestoreStep::SurveyGroups { partition, topic, groups: groups.clone() };
            affected.extend(self.step(step).await?.active_groups);
        }
        if affected.is_empty() {
            return Ok(());
        }
        let message = format!(
            "these groups have members, so they cannot get their offsets: {}; nothing was restored",
            affected.join(", ")
        );
        Err(CliError::new(Exit::Conflict, message)
            .with_hint("stop their consumers and workers, and run the command again"))
    }

    async fn groups(&mut self, topic: Option<TopicId>) -> Result<(), CliError> {
        let waiting = progress::Status::new();
        let total = self.group_partitions;
        for partition in 0..total {
            waiting.show(format!("restoring group offsets: part {} of {total}", partition + 1));
            let response = self.step(RestoreStep::Groups { partition, topic }).await?;
            self.report.group_offsets += response.restored;
            self.report.queue_partitions += response.queue_partitions;
            self.report.active_groups.extend(response.active_groups);
        }
        Ok(())
    }

    async fn end(mut self, session: &Session) -> Result<Exit, CliError> {
        downloads::await_all(&self.admin, self.downloads, self.step_timeout, &mut self.report)
            .await;
        session.output.print(&self.report)?;
        Ok(if self.report.is_complete() { Exit::Success } else { Exit::Partial })
    }
}

/// Repeats a step after a failure that may pass, such as a failed request to the store or a lost node.
async fn send(
    admin: &Admin,
    request: &RestoreRequest,
    step_timeout: Duration,
) -> Result<RestoreResponse, AdminError> {
    let began = Instant::now();
    for pause in RETRY_PAUSES {
        match admin.restore(request.clone()).await {
            Err(error)
                if matches!(error.code(), Some(ErrorCode::NotReady) | None)
                    && began.elapsed() < step_timeout / 2 =>
            {
                tokio::time::sleep(pause).await;
            }
            outcome => return outcome,
        }
    }
    admin.restore(request.clone()).await
}

/// Divides topics among steps. There is at least one page, so that a survey always finds a cut.
fn pages(planned: &[BackupTopic]) -> Vec<Vec<(TopicId, String)>> {
    let mut pages = Vec::new();
    let mut page = Vec::new();
    let mut partitions = 0;
    for topic in planned {
        let size = topic.partitions.max(1);
        if !page.is_empty() && partitions + size > STEP_PARTITIONS {
            pages.push(std::mem::take(&mut page));
            partitions = 0;
        }
        page.push((topic.id, topic.name.clone()));
        partitions += size;
    }
    pages.push(page);
    pages
}

/// The usual hints are about a broker's disk and topics, not about a bucket.
fn explain(error: AdminError, name_taken_hint: &str, has_begun: bool) -> CliError {
    let hint = match error.code() {
        Some(ErrorCode::TopicExists) => Some(name_taken_hint),
        Some(ErrorCode::NotReady | ErrorCode::Timeout) | None if has_begun => {
            Some("run the command again to resume")
        }
        Some(ErrorCode::NotReady | ErrorCode::Timeout) | None => {
            Some("nothing was restored; run the command again")
        }
        Some(ErrorCode::CorruptData) => Some("`tidemark bucket verify URL` lists the damage"),
        Some(_) => None,
    };
    CliError { hint: hint.map(str::to_owned), ..error.into() }
}

fn outdated_cut(cut_ms: TimestampMs) -> CliError {
    let message = format!(
        "the last consistent cut is from {}, much earlier than the wanted state; nothing was restored",
        quantity::timestamp(cut_ms)
    );
    CliError::new(Exit::Conflict, message).with_hint(
        "--consistent restores that cut, and --latest restores the later records too, which can split \
         transactions",
    )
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
    let mut restore =
        Restore::begin(session, args.source, &args.choice, CLUSTER_TAKEN_HINT).await?;
    restore.request.ignores_receipts = args.again;
    if !args.choice.latest {
        restore.choose_consistent_cut();
    }
    let mut planned: Vec<BackupTopic> = Vec::new();
    let catalog_ms = loop {
        let after = planned.last().map_or_default(|last| last.name.clone());
        let page = restore.step(RestoreStep::Plan { after }).await?;
        if page.topics.is_empty() {
            break page.catalog_ms;
        }
        planned.extend(page.topics);
    };
    if let Some(taken) = planned.iter().find(|topic| topic.is_name_taken) {
        let message = format!("topic `{}` already exists; nothing was restored", taken.name);
        return Err(CliError::new(Exit::Conflict, message).with_hint(CLUSTER_TAKEN_HINT));
    }
    warn_of_fewer_replicas(&planned);
    let surveyed = restore.survey(&planned).await?;
    restore.refuse_running_groups(None).await?;
    if args.consent.dry_run {
        restore.report.dry_run = true;
        restore.report.has_counts = !surveyed.is_empty();
        let shown = if surveyed.is_empty() { planned } else { surveyed };
        restore.report.topics = shown.into_iter().map(Topic::from).collect();
        return restore.end(session).await;
    }
    if !args.consent.yes {
        let topics = quantity::counted(planned.len() as u64, "topic");
        let source = &restore.report.source;
        let seen = quantity::ago(catalog_ms, session::now_ms());
        output::note(format_args!("This restores {topics} of cluster {source}, last seen {seen}."));
        let left_out = surveyed.iter().map(|topic| topic.left_out).sum();
        restore.report.describe_consistent_cut(left_out).into_iter().for_each(output::note);
        restore.report.note_findings();
    }
    args.consent.obtain(&Question::new(session, &restore.admin, "Restore?"))?;
    // Schemas come first, or a producer could register a schema under an id that restored records
    // use.
    restore.report.schema_versions = restore.step(RestoreStep::Schemas).await?.restored;
    // A later restore of this cluster must know the ids that are now reserved, to reserve other ones.
    if let Err(why) =
        await_upload(&restore.admin, Wanted::Records(&[REGISTRY_TOPIC], Duration::ZERO)).await
    {
        let consequence = "register no schema yet, because the backup may lack the reserved ids";
        restore.report.warnings.push(format!("{consequence}: {why}"));
    }
    restore.topics(&planned).await?;
    restore.groups(None).await?;
    let access = restore.step(RestoreStep::Access).await?;
    restore.report.acls_and_quotas = access.restored;
    restore.report.users = access.users;
    restore.report.missing_users = access.missing_users;
    restore.end(session).await
}

pub(crate) async fn topic(session: &Session, args: TopicArgs) -> Result<Exit, CliError> {
    let Choice { at, consistent, latest, .. } = args.choice;
    let mut restore =
        Restore::begin(session, args.from.clone(), &args.choice, TOPIC_TAKEN_HINT).await?;
    let metadata = restore.admin.newest_metadata(None).await?;
    let is_own =
        args.from.is_none_or(|from| from.trim_end_matches('/').ends_with(&metadata.cluster_id));
    let live = metadata
        .topics
        .iter()
        .find(|topic| topic.name == args.name || topic.id.to_string() == args.name);
    let prefers_cut = !latest && at.is_none();
    let names: Vec<_> = live.iter().map(|it| &*it.name).chain([GROUPS_TOPIC]).collect();
    let age = Duration::from_millis(at.map_or(0, |at_ms| session::now_ms().abs_diff(at_ms)));
    let needs_cut = at.is_none() && (consistent || prefers_cut && live.is_some());
    let wanted = if needs_cut { Wanted::Cut } else { Wanted::Records(&names, age) };
    let uploaded = if is_own { await_upload(&restore.admin, wanted).await } else { Ok(()) };
    let RestoreResponse { topics: mut planned, checks_deletions, .. } =
        restore.step(RestoreStep::PlanTopic { name: args.name }).await?;
    let is_gone = |id| is_own && !metadata.topics.iter().any(|topic| topic.id == id);
    let is_deleted = planned.iter().any(|topic| topic.is_deleted || is_gone(topic.id));
    if consistent || prefers_cut && !is_deleted {
        restore.choose_consistent_cut();
    }
    let keeps_name = |it: &&BackupTopic| args.new_name.as_ref().is_none_or(|name| *name == it.name);
    let with_groups = planned.first().filter(keeps_name).map(|topic| topic.id);
    if is_deleted && !checks_deletions {
        let why =
            "the broker runs release 0.5.0, which does not upload a topic before its deletion";
        restore.report.shortfalls.push(format!("the topic may lack its last records: {why}"));
    }
    let has_schemas = metadata.topics.iter().any(|topic| topic.name == REGISTRY_TOPIC);
    if at.is_some() && has_schemas && !checks_deletions {
        let why = "the broker runs release 0.5.0, which does not restore deleted ones";
        restore.report.shortfalls.push(format!("schemas may be missing: {why}"));
    }
    // A deletion has uploaded the records and the offsets, or the broker reports that.
    if let Some(why) = uploaded.err().filter(|_| !is_deleted) {
        restore.report.shortfalls.push(format!("the records may be older ones: {why}"));
    }
    if let (Some(topic), Some(name)) = (planned.first_mut(), args.new_name) {
        topic.name = name;
    }
    warn_of_fewer_replicas(&planned);
    let surveyed = restore.survey(&planned).await?;
    // Unless this resumes a restore, the topic is wanted whatever became of an earlier copy.
    restore.request.ignores_receipts = !surveyed.iter().any(|topic| topic.is_restored);
    restore.request.imports_subjects = true;
    restore.request.allows_id_overlap = args.allow_id_overlap;
    if with_groups.is_some() {
        restore.refuse_running_groups(with_groups).await?;
    }
    restore.topics(&planned).await?;
    if with_groups.is_some() && !restore.report.topics.is_empty() {
        restore.groups(with_groups).await?;
    }
    restore.end(session).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_a_limited_number_of_partitions_or_one_topic() {
        let lengths = |partitions: &[u32]| {
            let topic =
                |count: &u32| BackupTopic::new(TopicId::ZERO, String::new(), *count, (1, 1));
            let planned: Vec<_> = partitions.iter().map(topic).collect();
            pages(&planned).iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(lengths(&[]), [0]);
        assert_eq!(lengths(&[2000, 500, 12, 1]), [1, 2, 1]);
        assert_eq!(lengths(&[0; 1001]), [512, 489]);
    }
}
