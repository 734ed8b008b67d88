//! `tidemark topic trim`: delete the oldest records of a topic, up to an offset or a time.

use clap::Args;
use serde::Serialize;
use tidemark_client::{Admin, OffsetSpec};
use tidemark_protocol::{ErrorCode, Offset, PartitionIndex};

use super::Described;
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Rows},
        quantity,
    },
    position::{Extent, POSITIONS, Point},
    session::{self, Session},
};

/// The errors that a leader returns before it deletes anything.
const REFUSALS: [ErrorCode; 3] =
    [ErrorCode::InvalidConfig, ErrorCode::InvalidRequest, ErrorCode::NotAuthorized];
const UNCONFIRMED_HINT: &str = "the records may be deleted already, but a replica or the bucket has not \
    confirmed it; see `tidemark topic describe`, `tidemark cluster health` and `tidemark bucket status`";

/// Permanently delete the oldest records of a topic
///
/// Deletes all records before the position, in every partition; the record at the position stays.
/// Shows what will be deleted and asks for confirmation. Without a terminal, --yes is required.
#[derive(Debug, Args)]
#[command(
    after_help = "\
Examples:
  tidemark topic trim orders --before @-7d
  tidemark topic trim orders --before 1200 --partition 3
  tidemark topic trim orders --before end --yes",
    after_long_help = format!("\
Examples:
  tidemark topic trim orders --before @-7d
  tidemark topic trim orders --before 1200 --partition 3
  tidemark topic trim orders --before end --yes

Positions:
{POSITIONS}")
)]
pub(crate) struct TrimArgs {
    /// Name of the topic
    #[arg(value_name = "TOPIC")]
    name: String,

    /// First record to keep: an offset or a time; see --help
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    before: String,

    /// Only these partitions, separated by commas [default: all]
    #[arg(short, long, value_name = "PARTITIONS", value_delimiter = ',')]
    partition: Vec<PartitionIndex>,

    /// Also serve the later records from the bucket again, if `cluster health` says that it is unclear
    /// whether they were deleted
    #[arg(long, requires = "partition")]
    keep_offloaded: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Trimmed {
    topic: String,
    dry_run: bool,
    partitions: Vec<Cut>,
}

#[derive(Serialize)]
struct Cut {
    partition: PartitionIndex,
    log_start_before: Offset,
    log_start: Offset,
    records: u64,
    /// An estimate that assumes records of equal size.
    size_bytes_estimate: u64,
    trimmed: bool,
    /// The request has failed, but a leader deletes before it waits for its followers and the bucket.
    unconfirmed: bool,
    /// The leader has deleted nothing, and its error says why.
    #[serde(skip)]
    is_refused: bool,
}

impl Report for Trimmed {
    const SCHEMA: &'static str = "tidemark/topic.trim/1";

    fn page(&self, page: &mut Page) {
        let mut rows =
            Rows::new(&[">PARTITION", ">START", ">NEW START", ">RECORDS", ">ABOUT", "STATUS"]);
        for cut in &self.partitions {
            let status = match cut {
                Cut { unconfirmed: true, .. } => "not confirmed",
                Cut { records: 0, .. } => "nothing to trim",
                Cut { trimmed: true, .. } => "trimmed",
                Cut { .. } => "would be trimmed",
            };
            rows.push(vec![
                cut.partition.to_string(),
                cut.log_start_before.to_string(),
                cut.log_start.to_string(),
                quantity::count(cut.records),
                quantity::bytes(cut.size_bytes_estimate),
                status.to_owned(),
            ]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        vec![self.topic.clone()]
    }
}

pub(super) async fn run(session: &Session, args: TrimArgs) -> Result<Exit, CliError> {
    let point = Point::parse(&args.before, session::now_ms())?;
    let admin = session.admin().await?;
    let topic = super::described(&admin, &args.name).await?;
    let mut report = Trimmed {
        topic: args.name.clone(),
        dry_run: args.consent.dry_run,
        partitions: plan(&admin, &topic, point, &args.partition).await?,
    };
    let records: u64 = report.partitions.iter().map(|cut| cut.records).sum();
    if records == 0 && !args.keep_offloaded {
        refuse_incomplete(&admin, &args.name, &report.partitions).await?;
    }
    let mut errors = Vec::new();
    if !args.consent.dry_run && records > 0 {
        let bytes = report.partitions.iter().map(|cut| cut.size_bytes_estimate).sum();
        let loss = format!(
            "This permanently deletes {} of {}, about {}",
            quantity::counted(records, "record"),
            args.name,
            quantity::bytes(bytes)
        );
        args.consent.obtain(&Question::new(session, &admin, "Trim?").after(loss))?;
    }
    if !args.consent.dry_run {
        errors = carry_out(&admin, &args, &mut report.partitions).await?;
    }
    let done = report.partitions.len() - errors.len();
    // A leader that lacks the bucket does not know where the log starts.
    report.partitions.retain(|cut| !cut.is_refused);
    if !report.partitions.is_empty() {
        session.output.print(&report)?;
    }
    super::conclude(done, &errors)
}

/// A restored partition that is not downloaded yet looks shorter than it is.
async fn refuse_incomplete(admin: &Admin, topic: &str, cuts: &[Cut]) -> Result<(), CliError> {
    let questions: Vec<_> =
        cuts.iter().map(|it| (topic, it.partition, OffsetSpec::Latest)).collect();
    let mut errors = admin.list_offsets_once(&questions).await?.into_iter().filter_map(Result::err);
    let is_incomplete = |code| matches!(code, ErrorCode::NotReady | ErrorCode::CorruptData);
    errors.find(|error| error.code().is_some_and(is_incomplete)).map_or(Ok(()), |it| Err(it.into()))
}

/// The records that each partition would lose.
async fn plan(
    admin: &Admin,
    topic: &Described,
    point: Point,
    only: &[PartitionIndex],
) -> Result<Vec<Cut>, CliError> {
    let (name, count) = (topic.description.topic.name.as_str(), topic.partitions.len());
    if let Some(missing) = only.iter().find(|it| **it as usize >= count) {
        return Err(CliError::new(
            Exit::NotFound,
            format!("{name} has no partition {missing}: it has {count}"),
        ));
    }
    let chosen = topic.partitions.iter().filter(|it| only.is_empty() || only.contains(&it.index));
    let unknown = |partition| {
        let message =
            format!("cannot determine the offsets of {name}/{partition}; nothing was changed");
        CliError::error(message).with_hint("`tidemark cluster health` lists the missing brokers")
    };
    let extents: Vec<super::Extent> = chosen
        .map(|it| topic.extent(it.index).ok_or_else(|| unknown(it.index)))
        .collect::<Result<_, _>>()?;
    let Some(timestamp_ms) = point.time() else {
        return Ok(extents.iter().map(|log| cut(log, point, None)).collect());
    };
    let spec = OffsetSpec::Timestamp(timestamp_ms);
    let questions: Vec<_> = extents.iter().map(|log| (name, log.partition, spec)).collect();
    let answers = admin.list_offsets(&questions).await?;
    extents
        .iter()
        .zip(answers)
        .map(|(log, answer)| Ok(cut(log, point, Some(answer?.offset))))
        .collect()
}

/// Deletes the planned records, and records the outcomes in the plan. A partition whose leader has
/// deleted them already is asked too, because an earlier trim may not have been confirmed.
async fn carry_out(
    admin: &Admin,
    args: &TrimArgs,
    cuts: &mut [Cut],
) -> Result<Vec<CliError>, CliError> {
    let topic = &args.name;
    let mut cuts: Vec<&mut Cut> =
        cuts.iter_mut().filter(|cut| cut.log_start > 0 || args.keep_offloaded).collect();
    let orders: Vec<_> =
        cuts.iter().map(|cut| (topic, cut.partition, Some(cut.log_start))).collect();
    let outcomes = if args.keep_offloaded {
        admin.delete_records_keeping_offloaded(&orders).await?
    } else {
        admin.delete_records(&orders).await?
    };
    let mut errors = Vec::new();
    for (cut, outcome) in cuts.iter_mut().zip(outcomes) {
        match outcome {
            Ok(log_start) => {
                cut.log_start = log_start;
                cut.trimmed = cut.records > 0;
            }
            Err(error) => {
                cut.is_refused = error.code().is_some_and(|code| REFUSALS.contains(&code));
                cut.unconfirmed = !cut.is_refused;
                let error = CliError::from(error).context(format!("partition {}", cut.partition));
                let is_open = error.exit == Exit::Timeout;
                errors.push(if is_open { error.with_hint(UNCONFIRMED_HINT) } else { error });
            }
        }
    }
    Ok(errors)
}

fn cut(log: &super::Extent, point: Point, time: Option<Offset>) -> Cut {
    let start = log.log_start_offset;
    let extent = Extent { start, end: log.high_watermark, from_time: time, to_time: None };
    let new_start = point.resolve(&extent, time);
    let (records, all) = (new_start - start, log.log_end_offset.saturating_sub(start));
    let size_bytes = log.size_bytes + log.offloaded_bytes;
    let share = u128::from(size_bytes) * u128::from(records) / u128::from(all.max(1));
    Cut {
        partition: log.partition,
        log_start_before: start,
        log_start: new_start,
        records,
        size_bytes_estimate: u64::try_from(share).unwrap_or(u64::MAX),
        trimmed: false,
        unconfirmed: false,
        is_refused: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_keeps_the_record_at_the_position_and_estimates_its_share_of_the_bytes() {
        let log = super::super::Extent {
            partition: 2,
            log_start_offset: 100,
            high_watermark: 200,
            log_end_offset: 200,
            size_bytes: 600,
            offloaded_bytes: 400,
        };
        let at = cut(&log, Point::At(125), None);
        assert_eq!((at.log_start, at.records, at.size_bytes_estimate), (125, 25, 250));
        assert_eq!(cut(&log, Point::At(7), None).records, 0, "what is gone is not lost again");
        assert_eq!(cut(&log, Point::At(9_999), None).log_start, 200);
        assert_eq!(cut(&log, Point::Time(5), Some(150)).log_start, 150);
    }
}
