//! `tidemark group redrive` and `skip`: put records of a share group back into its queue, or take them out.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use serde::Serialize;
use tidemark_client::{Admin, Redrive, RedriveError, Redriven};
use tidemark_protocol::{
    Offset, PartitionIndex, TopicPartition,
    messages::{ChangeQueueRecordsRequest, RecordChange},
};

use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Tone},
        quantity::counted,
    },
    position,
    session::{self, Session},
};

/// Deliver a share group's failed records again
///
/// Without RECORD, it takes the records that the group keeps, and the dead letters that were not
/// redriven before. The records become available again at their offsets, to this group only, with all
/// their attempts. A letter whose record was deleted stays pending.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark group redrive mailer --dry-run
  tidemark group redrive mailer --before -1h
  tidemark group redrive mailer emails/3/1041")]
pub(crate) struct RedriveArgs {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    group: String,

    /// Finished, failed or delayed records, as TOPIC/PARTITION/OFFSET
    #[arg(value_name = "RECORD", value_parser = parse_record)]
    #[arg(conflicts_with_all = ["key", "before", "again", "republish", "forget_missing"])]
    records: Vec<Place>,

    /// Only kept records and dead letters with this key
    #[arg(short, long)]
    key: Option<String>,

    /// Only kept records and dead letters written before this time, such as -1h or 2026-02-14T10:00Z
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    before: Option<String>,

    /// Also dead letters that were redriven before
    #[arg(long)]
    again: bool,

    /// If a record was deleted, produce the dead letter's copy; all readers of the topic see it
    #[arg(long)]
    republish: bool,

    /// Give up on kept records and dead letters that cannot be redriven
    #[arg(long)]
    forget_missing: bool,

    #[command(flatten)]
    consent: Consent,
}

/// Finish records of a share group without delivering them
///
/// They get no dead letters. With key order, the next records of their keys are delivered.
///
/// To skip a record in a consumer group, use `tidemark group seek GROUP TOPIC -p PARTITION --by +1`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark group skip ledger payments/0/77
  tidemark group records ledger --state kept -o name | xargs tidemark group skip ledger --yes")]
pub(crate) struct SkipArgs {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    group: String,

    /// Records that `group records` lists, as TOPIC/PARTITION/OFFSET
    #[arg(value_name = "RECORD", required = true, value_parser = parse_record)]
    records: Vec<Place>,

    #[command(flatten)]
    consent: Consent,
}

type Place = (String, PartitionIndex, Offset);

fn parse_record(text: &str) -> Result<Place, String> {
    let place = text.split_once('/').and_then(|(topic, rest)| {
        let (partition, offset) = rest.split_once('/')?;
        Some((topic.to_owned(), partition.parse().ok()?, offset.parse().ok()?))
    });
    place.ok_or_else(|| "expected TOPIC/PARTITION/OFFSET, such as emails/3/1041".to_owned())
}

#[derive(Default, Serialize)]
struct Outcome {
    group: String,
    /// `requeue` or `skip`.
    action: &'static str,
    dry_run: bool,
    changed: u64,
    /// The requeued ones that may not have failed.
    uncertain: u64,
    /// They were in that state already.
    unchanged: u64,
    republished: u64,
    /// They no longer exist.
    missing: u64,
    /// The missing ones that `--republish` would recover.
    republishable: u64,
    /// The missing ones whose topics the group does not read.
    of_other_topics: u64,
    /// They belong to aborted transactions.
    aborted: u64,
    forgotten: u64,
    #[serde(skip)]
    is_by_offset: bool,
}

impl Report for Outcome {
    const SCHEMA: &'static str = "tidemark/group.redrive/1";

    fn page(&self, page: &mut Page) {
        let (done, unchanged) = match self.action {
            "skip" => ("skipped", "finished already, or not reached yet"),
            _ => ("requeued", "in the queue already"),
        };
        let would = if self.dry_run { "would be " } else { "" };
        page.line(&format!("{} {would}{done}", counted(self.changed, "record")), Tone::Plain);
        let without_copy = if self.is_by_offset {
            "deleted from the topic, or never written; for dead letters, see --republish"
        } else {
            "deleted from the topic, without a copy in a dead letter; see --forget-missing"
        };
        let others = [
            (
                self.uncertain,
                "among them may have been processed already: the group has merged ranges of kept \
                 records to bound its state"
                    .to_owned(),
                Tone::Bad,
            ),
            (self.unchanged, unchanged.to_owned(), Tone::Plain),
            (self.republished, format!("{would}republished"), Tone::Plain),
            (self.aborted, format!("of an aborted transaction {would}dropped"), Tone::Plain),
            (self.forgotten, format!("{would}given up"), Tone::Plain),
            (
                self.republishable,
                "deleted from the topic; --republish produces the copies as the newest records"
                    .to_owned(),
                Tone::Bad,
            ),
            (
                self.of_other_topics,
                "of a topic that the group does not read now; start a worker on it, then use \
                 --republish"
                    .to_owned(),
                Tone::Bad,
            ),
            (
                self.missing - self.republishable - self.of_other_topics,
                without_copy.to_owned(),
                Tone::Bad,
            ),
        ];
        for (count, what, tone) in others.into_iter().filter(|(count, ..)| *count > 0) {
            page.line(&format!("{} {what}", counted(count, "record")), tone);
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.group.clone()]
    }
}

impl Outcome {
    fn new(group: String, action: &'static str, consent: Consent) -> Self {
        Self { group, action, dry_run: consent.dry_run, ..Self::default() }
    }

    fn count(&mut self, done: Redriven) {
        (self.changed, self.unchanged) = (done.requeued, done.unchanged);
        (self.republished, self.forgotten) = (done.republished, done.forgotten);
        (self.missing, self.republishable) = (done.missing, done.republishable);
        self.of_other_topics = done.of_other_topics;
        self.uncertain = done.uncertain;
        self.aborted = done.aborted;
    }

    fn conclude(&self, session: &Session) -> Result<Exit, CliError> {
        session.output.print(self)?;
        Ok(if self.missing > 0 { Exit::Partial } else { Exit::Success })
    }
}

pub(super) async fn run(session: &Session, args: RedriveArgs) -> Result<Exit, CliError> {
    let mut what = Redrive::default();
    if let Some(text) = &args.before {
        let time = position::timestamp(text.trim_start_matches('@'), session::now_ms());
        let wrong =
            || CliError::usage(format!("`{text}` is not a time, such as -1h or 2026-02-14T10:00Z"));
        what.before_ms = Some(time.ok_or_else(wrong)?);
    }
    (what.key, what.dry_run) = (args.key.map(Into::into), args.consent.dry_run);
    (what.again, what.republish) = (args.again, args.republish);
    what.forget_missing = args.forget_missing;
    let admin = session.admin().await?;
    if !what.dry_run {
        let text = format!("Deliver these records to group {} again?", args.group);
        args.consent.obtain(&Question::new(session, &admin, text))?;
    }
    let mut report = Outcome::new(args.group, "requeue", args.consent);
    if args.records.is_empty() {
        report.count(Box::pin(admin.redrive(&report.group, &what)).await.map_err(explain)?);
    } else {
        let records = resolve(&admin, args.records).await?;
        let (done, unmarked) =
            Box::pin(admin.redrive_records(&report.group, records, what.dry_run)).await?;
        report.is_by_offset = true;
        report.count(done);
        if let Some(error) = unmarked {
            output::note(format_args!(
                "warning: dead letters of these records stay pending, so a later redrive would \
                 deliver them again: {error}"
            ));
        }
    }
    report.conclude(session)
}

pub(super) async fn skip(session: &Session, args: SkipArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    if !args.consent.dry_run {
        let records = counted(args.records.len() as u64, "record");
        let text = format!("Skip {records} in group {}?", args.group);
        args.consent.obtain(&Question::new(session, &admin, text))?;
    }
    let mut report = Outcome::new(args.group, "skip", args.consent);
    // Fails at once for a group that does not exist.
    admin.describe_queue(&report.group).await?;
    for (id, offsets) in resolve(&admin, args.records).await? {
        let (group, count) = (report.group.clone(), offsets.len());
        let mut request =
            ChangeQueueRecordsRequest::new(group, id, RecordChange::Skip, Vec::from_iter(offsets));
        request.dry_run = report.dry_run;
        let changed = admin.change_queue_records(request).await?.changed.len();
        report.changed += changed as u64;
        report.unchanged += count.saturating_sub(changed) as u64;
    }
    report.conclude(session)
}

/// The offsets of the records, by partition.
async fn resolve(
    admin: &Admin,
    records: Vec<Place>,
) -> Result<BTreeMap<TopicPartition, BTreeSet<Offset>>, CliError> {
    let (mut ids, mut resolved) = (BTreeMap::new(), BTreeMap::<_, BTreeSet<_>>::new());
    for name in records.iter().map(|(topic, ..)| topic).collect::<BTreeSet<_>>() {
        ids.insert(name, session::topic(admin, name).await?.id);
    }
    for (topic, partition, offset) in &records {
        let id = TopicPartition { topic_id: ids[topic], partition: *partition };
        resolved.entry(id).or_default().insert(*offset);
    }
    Ok(resolved)
}

fn explain(error: RedriveError) -> CliError {
    match error {
        RedriveError::Admin(error) => error.into(),
        _ => CliError::error(error.to_string()),
    }
}
