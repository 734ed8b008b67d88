//! `tidemark topic delete`: delete topics with all their records.

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_formats::{dependents::Dependents, topic_changes::late_backup};
use tidemark_protocol::{
    TopicId,
    messages::{DeleteTopicResponse, TopicMetadata},
};

use super::Described;
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Rows, Tone},
        quantity,
    },
    pattern,
    session::Session,
};

/// Most topics whose groups are looked up concurrently.
const LOOKUPS_MAX: usize = 32;
/// The broker may wait for half of this timeout, which is longer than the usual timeout of a
/// transaction.
pub(crate) const DELETION_TIMEOUT: Duration = Duration::from_mins(3);

/// Permanently delete topics and all their records
///
/// Shows what will be deleted, and which groups, queues and mirrors use it, and asks for confirmation.
/// Without a terminal, --yes is required.
///
/// A cluster with a bucket uploads their last records first, and keeps the backup for `bucket_keep_deleted`;
/// see `tidemark topic restore`. If that upload fails for 30 s, they are deleted all the same, and the
/// command exits with 7. If a transaction stays open in one for 90 s, that topic is not deleted.
#[derive(Debug, Args)]
#[command(
    visible_alias = "rm",
    after_help = "\
Examples:
  tidemark topic delete orders
  tidemark topic delete orders payments --dry-run
  tidemark topic delete scratch --if-exists --yes"
)]
pub(crate) struct DeleteArgs {
    /// Topic names; `*` is a wildcard
    #[arg(required = true, value_name = "TOPIC")]
    names: Vec<String>,

    /// Ignore topics that do not exist
    #[arg(long)]
    if_exists: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Deleted {
    dry_run: bool,
    topics: Vec<DeletedTopic>,
}

#[derive(Serialize)]
struct DeletedTopic {
    name: String,
    #[serde(serialize_with = "as_text")]
    id: TopicId,
    partitions: usize,
    records: u64,
    size_bytes: u64,
    /// The partitions that no replica has described. `records` and `size_bytes` leave them out.
    uncounted_partitions: usize,
    deleted: bool,
    /// Whether it may have been deleted although no response has said so.
    is_unknown: bool,
    /// Why the bucket may lack its last records.
    backup_problem: Option<String>,
}

fn as_text<S: serde::Serializer>(id: &TopicId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(id)
}

impl Report for Deleted {
    const SCHEMA: &'static str = "tidemark/topic.delete/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&["TOPIC", ">PARTITIONS", ">RECORDS", ">SIZE", "STATUS"]);
        for topic in &self.topics {
            let status = match (topic.deleted, self.dry_run) {
                (true, _) => "deleted",
                _ if topic.is_unknown => "unknown; check with `tidemark topic list`",
                (false, true) => "would be deleted",
                (false, false) => "not deleted",
            };
            rows.push(vec![
                topic.name.clone(),
                topic.partitions.to_string(),
                topic.if_counted(quantity::count(topic.records)),
                topic.if_counted(quantity::bytes(topic.size_bytes)),
                status.to_owned(),
            ]);
        }
        page.table(&rows);
        for DeletedTopic { name, backup_problem, .. } in &self.topics {
            if let Some(why) = backup_problem {
                page.line(
                    &format!("the backup of {name} may lack its last records: {why}"),
                    Tone::Bad,
                );
            }
        }
    }

    fn names(&self) -> Vec<String> {
        self.topics.iter().filter(|topic| topic.deleted).map(|topic| topic.name.clone()).collect()
    }
}

impl DeletedTopic {
    fn new(topic: &Described) -> Self {
        Self {
            name: topic.description.topic.name.clone(),
            id: topic.description.topic.id,
            partitions: topic.partitions.len(),
            records: topic.record_count(),
            size_bytes: topic.size_bytes() + topic.offloaded_bytes(),
            uncounted_partitions: topic.partitions.len() - topic.extents().count(),
            deleted: false,
            is_unknown: false,
            backup_problem: None,
        }
    }

    fn if_counted(&self, amount: String) -> String {
        if self.uncounted_partitions == 0 { amount } else { "unknown".to_owned() }
    }

    fn loss(&self) -> String {
        if self.uncounted_partitions > 0 {
            let partitions = quantity::counted(self.partitions as u64, "partition");
            return format!("{}: an unknown number of records in {partitions}", self.name);
        }
        format!(
            "{}: {} in {}, {}",
            self.name,
            quantity::counted(self.records, "record"),
            quantity::counted(self.partitions as u64, "partition"),
            quantity::bytes(self.size_bytes),
        )
    }
}

pub(super) async fn run(session: &Session, args: DeleteArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let names = if args.if_exists {
        pattern::expand_existing(&admin, &args.names).await?
    } else {
        pattern::expand(&admin, &args.names).await?
    };
    let mut errors = Vec::new();
    let mut found = Vec::new();
    let mut report = Deleted { dry_run: args.consent.dry_run, topics: Vec::new() };
    for name in &names {
        match super::described(&admin, name).await {
            Ok(topic) => {
                if let Some(warning) = late_backup(&admin, &topic.description.topic).await {
                    output::note(format_args!("warning: {warning}"));
                }
                report.topics.push(DeletedTopic::new(&topic));
                found.push(topic.description.topic);
            }
            Err(error) if args.if_exists && error.exit == Exit::NotFound => {}
            Err(error) => errors.push(error),
        }
    }
    if report.topics.is_empty() {
        return super::conclude(0, &errors);
    }
    let warnings = if args.consent.yes { Vec::new() } else { dependents(&admin, &found).await };
    if args.consent.dry_run {
        warnings.iter().for_each(output::note);
    } else {
        let losses = report.topics.iter().map(|topic| format!("  {}", topic.loss()));
        let question = Question::new(session, &admin, "Delete?")
            .after("This permanently deletes:")
            .after_all(losses)
            .after_all(warnings);
        args.consent.obtain(&question)?;
        let admin = admin.with_timeout(session.timeout.unwrap_or(DELETION_TIMEOUT));
        for topic in &mut report.topics {
            match admin.delete_topic_despite_backup(&topic.name, Some(topic.id)).await {
                Ok(response) => {
                    (topic.deleted, topic.backup_problem) =
                        (true, backup_problem(&admin, response).await);
                }
                Err(error) => {
                    topic.is_unknown = error.is_indeterminate();
                    errors.push(error.into());
                }
            }
        }
    }
    session.output.print(&report)?;
    let done = report.topics.iter().filter(|topic| topic.deleted || report.dry_run).count();
    let exit = super::conclude(done, &errors)?;
    let is_backed_up = report.topics.iter().all(|topic| topic.backup_problem.is_none());
    Ok(if is_backed_up { exit } else { Exit::Partial })
}

async fn backup_problem(admin: &Admin, response: DeleteTopicResponse) -> Option<String> {
    if response.knows_backup {
        return response.backup_problem;
    }
    let has_bucket = admin.describe_backup(false).await.is_ok_and(|backup| backup.url.is_some());
    has_bucket.then(|| "a broker of release 0.5.0 has deleted it without an upload".to_owned())
}

async fn dependents(admin: &Admin, topics: &[TopicMetadata]) -> Vec<String> {
    let dependents = Dependents::look_up(admin).await;
    let mut warnings = Vec::new();
    for topics in topics.chunks(LOOKUPS_MAX) {
        let found = join_all(topics.iter().map(|topic| dependents.warnings(topic))).await;
        warnings.extend(found.iter().flatten().map(|warning| format!("warning: {warning}")));
    }
    warnings
}
