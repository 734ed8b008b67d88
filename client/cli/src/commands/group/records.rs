//! `tidemark group records`: the unfinished records of a share group.

use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser as _},
};
use serde::Serialize;
use tidemark_protocol::{
    Offset, PartitionIndex, TimestampMs,
    messages::{MemberDescription, QueuePartition, RecordState, UnfinishedRecord},
    queue::is_lease_of,
};

use super::or_dash;
use crate::{
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Rows},
        quantity,
    },
    names::Names,
    session::Session,
};

/// List the records that a share group is working on, holding back or keeping for a redrive
///
/// Records far ahead of the workers are not listed; `group describe` counts them. UNTIL: when a delayed
/// record is due, or when the lock of an acquired one expires.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark group records mailer
  tidemark group records mailer --state kept
  tidemark group records mailer --state delayed -n 1000 -o json
  tidemark group records ledger --state parked -o name | xargs tidemark group redrive ledger --yes")]
pub(crate) struct RecordsArgs {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    group: String,

    /// Only records in this state
    #[arg(long, value_parser = PossibleValuesParser::new(RecordState::ALL.map(RecordState::name)).map(state))]
    state: Option<RecordState>,

    /// List at most this many records
    #[arg(short, long, value_name = "COUNT", default_value = "100", value_parser = quantity::parse_count)]
    num: u64,
}

#[expect(clippy::needless_pass_by_value, reason = "clap passes it so")]
fn state(name: String) -> RecordState {
    RecordState::ALL.into_iter().find(|state| state.name() == name).expect("clap has checked it")
}

#[derive(Serialize)]
struct Listed {
    records: Vec<Record>,
}

#[derive(Serialize)]
struct Record {
    topic: String,
    partition: PartitionIndex,
    offset: Offset,
    state: &'static str,
    attempts: u16,
    /// Its first 256 bytes, as text.
    key: Option<String>,
    until_ms: Option<TimestampMs>,
    /// The member that holds it.
    member: Option<String>,
}

impl Record {
    fn new(
        topic: String,
        partition: PartitionIndex,
        record: &UnfinishedRecord,
        members: &[MemberDescription],
    ) -> Self {
        let holder = |lease| members.iter().find(|it| is_lease_of(lease, &it.member));
        Self {
            topic,
            partition,
            offset: record.offset,
            state: record.state.name(),
            attempts: record.delivery_count,
            key: record.key.as_ref().map(|key| String::from_utf8_lossy(key).into_owned()),
            until_ms: record.until_ms,
            member: record.lease.and_then(holder).map(|it| it.member.clone()),
        }
    }

    fn name(&self) -> String {
        format!("{}/{}/{}", self.topic, self.partition, self.offset)
    }
}

impl Report for Listed {
    const SCHEMA: &'static str = "tidemark/group.records/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&["RECORD", "STATE", ">ATTEMPTS", "KEY", "?UNTIL", "??MEMBER"]);
        for record in &self.records {
            rows.push(vec![
                record.name(),
                record.state.to_owned(),
                record.attempts.to_string(),
                or_dash(record.key.as_ref()),
                or_dash(record.until_ms.map(quantity::timestamp)),
                or_dash(record.member.as_ref()),
            ]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.records.iter().map(Record::name).collect()
    }
}

pub(super) async fn run(session: &Session, args: &RecordsArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let mut partitions = admin.describe_queue(&args.group).await?.partitions;
    let members = admin.describe_group(&args.group).await?.members;
    let names = Names::of(&admin, partitions.iter().map(|one| &one.partition)).await?;
    partitions.sort_by_cached_key(|one| (names.get(one.partition), one.partition.partition));
    let (limit, mut records) = (usize::try_from(args.num).unwrap_or(usize::MAX), Vec::new());
    // Kept records come last, so that they do not crowd out the others.
    let states = args.state.map_or(vec![None, Some(RecordState::Kept)], |state| vec![Some(state)]);
    for state in states {
        let has_any = |one: &&QueuePartition| {
            state.map_or(one.records.outstanding(), |state| one.records.get(state)) > 0
        };
        for id in partitions.iter().filter(has_any).map(|one| one.partition) {
            let left = limit - records.len();
            let listed = admin.list_queue_records((&args.group, id), 0, state, left).await?;
            let shown = |record| Record::new(names.get(id), id.partition, record, &members);
            records.extend(listed.iter().map(shown));
        }
    }
    session.output.print(&Listed { records })?;
    Ok(Exit::Success)
}
