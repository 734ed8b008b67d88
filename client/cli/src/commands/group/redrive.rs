//! `tidemark group redrive` and `skip`: put records of a share group back into its queue, or take them out.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use tidemark_client::{Admin, Redrive, RedriveError};
use tidemark_protocol::{
    Offset, PartitionIndex, TopicPartition,
    messages::{ChangeQueueRecordsRequest, RecordChange},
};

use crate::{
    confirm::Consent,
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Tone},
        quantity::counted,
    },
    position,
    session::{self, Session},
};

/// Deliver a share group's failed records again
///
/// Without RECORD, it takes the dead letters that were not redriven before. Their records become
/// available again at their offsets, to this group only, with all their attempts.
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

    /// Finished or parked records, as TOPIC/PARTITION/OFFSET
    #[arg(value_name = "RECORD", value_parser = parse_record)]
    #[arg(conflicts_with_all = ["key", "before", "again", "republish"])]
    records: Vec<Place>,

    /// Only dead letters with this key; a later redrive takes them again
    #[arg(short, long)]
    key: Option<String>,

    /// Only dead letters written before this time, such as -1h or 2026-02-14T10:00Z
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    before: Option<String>,

    /// Also dead letters that were redriven before
    #[arg(long)]
    again: bool,

    /// If retention has deleted a record, produce the dead letter's copy; all readers of the topic see it
    #[arg(long)]
    republish: bool,

    #[command(flatten)]
    consent: Consent,
}

/// Finish records of a share group without delivering them
///
/// They get no dead letters. With key order, the next records of their keys are delivered.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark group skip ledger payments/0/77
  tidemark group records ledger --state parked -o name | xargs tidemark group skip ledger --yes")]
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
    /// They were in that state already.
    unchanged: u64,
    republished: u64,
    /// They no longer exist.
    missing: u64,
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
        let others = [
            (self.unchanged, unchanged.to_owned(), Tone::Plain),
            (self.republished, format!("{would}republished"), Tone::Plain),
            (
                self.missing,
                "deleted from the topic; see --republish and --again".to_owned(),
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

    async fn change(
        &mut self,
        admin: &Admin,
        change: RecordChange,
        records: Vec<Place>,
    ) -> Result<(), CliError> {
        let mut by_partition = BTreeMap::<_, Vec<Offset>>::new();
        for (topic, partition, offset) in records {
            by_partition.entry((topic, partition)).or_default().push(offset);
        }
        // Fails at once for a group that does not exist.
        admin.describe_queue(&self.group).await?;
        for ((topic, partition), mut offsets) in by_partition {
            offsets.sort_unstable();
            offsets.dedup();
            let id =
                TopicPartition { topic_id: session::topic(admin, &topic).await?.id, partition };
            let mut request =
                ChangeQueueRecordsRequest::new(self.group.clone(), id, change, offsets.clone());
            request.dry_run = self.dry_run;
            let response = admin.change_queue_records(request).await?;
            self.changed += response.changed.len() as u64;
            for offset in offsets.iter().filter(|it| response.changed.binary_search(it).is_err()) {
                let is_missing =
                    change == RecordChange::Requeue && *offset < response.log_start_offset;
                *if is_missing { &mut self.missing } else { &mut self.unchanged } += 1;
            }
        }
        Ok(())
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
    let admin = session.admin().await?;
    if !what.dry_run {
        args.consent.obtain(&format!("Deliver these records to group {} again?", args.group))?;
    }
    let mut report = Outcome::new(args.group, "requeue", args.consent);
    if args.records.is_empty() {
        let done = Box::pin(admin.redrive(&report.group, &what)).await.map_err(explain)?;
        (report.changed, report.unchanged) = (done.requeued, done.unchanged);
        (report.republished, report.missing) = (done.republished, done.missing);
    } else {
        report.change(&admin, RecordChange::Requeue, args.records).await?;
    }
    report.conclude(session)
}

pub(super) async fn skip(session: &Session, args: SkipArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    if !args.consent.dry_run {
        let records = counted(args.records.len() as u64, "record");
        args.consent.obtain(&format!("Skip {records} in group {}?", args.group))?;
    }
    let mut report = Outcome::new(args.group, "skip", args.consent);
    report.change(&admin, RecordChange::Skip, args.records).await?;
    report.conclude(session)
}

fn explain(error: RedriveError) -> CliError {
    match error {
        RedriveError::Admin(error) => error.into(),
        RedriveError::NoDeadLetterTopic { .. } => CliError::new(Exit::NotFound, error.to_string())
            .with_hint("`tidemark group records GROUP --state parked` lists parked records"),
        _ => CliError::error(error.to_string()),
    }
}
