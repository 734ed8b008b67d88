//! Lists a topic's committed records across all partitions, newest first.
//!
//! Lists are paginated. The `cursor` holds, for each partition, the offset below which the next
//! page starts, so the server keeps no state between requests. A search scans backwards for a
//! limited time, returns its matches so far, and resumes on the next request.

mod coverage;
mod decode;
mod download;
mod follow;
mod range;
mod view;

use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

use axum::extract::Query;
use serde::{Deserialize, Serialize};
use tidemark_client::{Admin, ConsumedRecord, OffsetSpec, protocol::PartitionIndex};
use tidemark_formats::newest::Newest;
use tidemark_gateway::describe;
use tokio::{sync::SemaphorePermit, time::Instant};

use self::{
    coverage::Coverage,
    decode::Decoding,
    range::read,
    view::{Filter, RecordView},
};
pub(crate) use self::{download::download, follow::follow, range::read_one};
use crate::{
    failure::{Failure, Outcome, respond},
    session::Session,
    text::Extent,
};

/// Most records in one response.
const RECORDS_MAX: usize = 500;
/// Longest time that one request reads for.
const READ_TIME_MAX: Duration = Duration::from_secs(2);
/// How much a list shows of each text, and a single record.
const IN_LIST: Extent = Extent { text_bytes: 2 << 10, hex_bytes: 1 << 10 };
const ALONE: Extent = Extent { text_bytes: 1 << 20, ..IN_LIST };
/// Timestamps need not grow with offsets, and no index finds the last record before a time. So a
/// list of older records also searches this many that follow the first newer ones.
const LATE_RECORDS_MAX: u64 = 100_000;

/// An offset for each partition: `0:17,1:4`.
type Cursor = BTreeMap<PartitionIndex, u64>;

fn parse_cursor(text: &str) -> Result<Cursor, Failure> {
    let parse = |one: &str| {
        let (partition, offset) = one.split_once(':')?;
        Some((partition.parse().ok()?, offset.parse().ok()?))
    };
    let all = text.split(',').filter(|one| !one.is_empty()).map(parse);
    all.collect::<Option<_>>()
        .ok_or_else(|| Failure::bad_request(format!("`{text}` is not a valid cursor")))
}

fn write_cursor(cursor: &Cursor) -> String {
    let mut text = String::new();
    for (partition, offset) in cursor {
        let comma = if text.is_empty() { "" } else { "," };
        // Writing to a string cannot fail.
        write!(text, "{comma}{partition}:{offset}").ok();
    }
    text
}

#[derive(Deserialize)]
pub(crate) struct ListQuery {
    topic: String,
    partition: Option<PartitionIndex>,
    #[serde(default)]
    cursor: String,
    /// Only records with an earlier timestamp.
    before_ms: Option<i64>,
    /// Search for those up to the end, whatever [`LATE_RECORDS_MAX`] says.
    #[serde(default)]
    thorough: bool,
    /// Begin with this offset; needs `partition`.
    offset: Option<u64>,
    limit: Option<usize>,
    #[serde(default)]
    search: String,
    /// `value`, `key`, `headers`; anything else: all of them.
    #[serde(default, rename = "in")]
    field: String,
}

#[derive(Serialize)]
struct List {
    records: Vec<RecordView>,
    cursor: String,
    /// Whether there are no older records.
    is_end: bool,
    /// Records that were looked at.
    scanned: u64,
    /// How far back the search has come.
    reached_ms: Option<i64>,
    /// The newest records, whose timestamps were not compared with `before_ms`.
    unchecked: u64,
    coverage: Coverage,
}

pub(crate) async fn list(session: Session, Query(query): Query<ListQuery>) -> Outcome {
    let _permit = permit(&session).await?;
    let client = session.client().await?;
    let admin = client.admin();
    let cursor = parse_cursor(&query.cursor)?;
    let mut coverage = Coverage::of(&admin, &query.topic, query.partition).await?;
    let mut unchecked = 0;
    if cursor.is_empty() {
        if let Some((partition, offset)) = query.partition.zip(query.offset)
            && let Some(range) = coverage.ranges.get_mut(&partition)
        {
            range.end = range.end.min(offset.saturating_add(1));
        }
        if let Some(before_ms) = query.before_ms.filter(|_| !query.thorough) {
            unchecked = end_near(&admin, &query.topic, before_ms, &mut coverage).await?;
        }
    } else {
        coverage.ranges.retain(|partition, _| cursor.contains_key(partition));
        for (partition, range) in &mut coverage.ranges {
            range.end = range.end.min(cursor[partition]);
        }
    }
    let until = Instant::now() + READ_TIME_MAX;
    let mut filter = Filter::new(&query.search, &query.field, query.before_ms);
    let limit = query.limit.unwrap_or(50).clamp(1, RECORDS_MAX);
    let mut newest = Newest::page(coverage.ranges.clone(), limit, filter.is_some());
    let mut decoding = Decoding::new(&session, &client);
    let mut scanned = 0;
    let mut reached_ms = None::<i64>;
    while let Some(windows) = newest.wanted() {
        if Instant::now() >= until {
            break;
        }
        let read = read(&client, &query.topic, &windows, &mut decoding, |record| {
            let ConsumedRecord { partition, offset, timestamp_ms, .. } = record.record;
            scanned += 1;
            reached_ms = Some(reached_ms.map_or(timestamp_ms, |ms| ms.min(timestamp_ms)));
            let is_match = filter.as_mut().is_none_or(|filter| filter.matches(&record));
            let view = is_match.then(|| RecordView::new(&record, IN_LIST));
            newest.add(
                &partition,
                offset,
                timestamp_ms,
                view.map(|view| (view.shown_bytes(), view)),
            );
        });
        read.await?;
        newest.loaded(&windows);
    }
    let cursor = write_cursor(&newest.cursor());
    let is_end = newest.is_end();
    let records = newest.into_items();
    respond(&List { records, cursor, is_end, scanned, reached_ms, unchecked, coverage })
}

/// Ends the ranges [`LATE_RECORDS_MAX`] records after this time. Returns how many offsets it has cut off.
async fn end_near(
    admin: &Admin,
    topic: &str,
    time_ms: i64,
    coverage: &mut Coverage,
) -> Result<u64, Failure> {
    let partitions: Vec<_> = coverage.ranges.keys().map(|partition| (topic, *partition)).collect();
    let share = LATE_RECORDS_MAX / partitions.len().max(1) as u64;
    let firsts = describe::offsets(admin, &partitions, OffsetSpec::Timestamp(time_ms)).await?;
    let mut unchecked = 0;
    for ((_, partition), first) in partitions.into_iter().zip(firsts) {
        match first {
            Ok(first) => {
                let range = coverage.ranges.get_mut(&partition).expect("it is one of the keys");
                let cut = range.end.saturating_sub(first.offset.saturating_add(share));
                range.end -= cut;
                unchecked += cut;
            }
            Err(error) => coverage.give_up(partition, &error),
        }
    }
    Ok(unchecked)
}

#[derive(Deserialize)]
pub(crate) struct RecordQuery {
    topic: String,
    partition: PartitionIndex,
    offset: u64,
}

pub(crate) async fn show(session: Session, Query(query): Query<RecordQuery>) -> Outcome {
    let _permit = permit(&session).await?;
    let client = session.client().await?;
    let record = read_one(&client, &query.topic, query.partition, query.offset).await?;
    respond(&RecordView::new(&Decoding::new(&session, &client).decode(record).await, ALONE))
}

async fn permit(session: &Session) -> Result<SemaphorePermit<'_>, Failure> {
    session.console.shared.readers.acquire().await.map_err(|_closed| Failure::starting())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_comes_back_as_it_was() {
        let cursor = Cursor::from([(0, 17), (12, 0)]);
        assert_eq!(write_cursor(&cursor), "0:17,12:0");
        assert_eq!(parse_cursor("0:17,12:0").unwrap(), cursor);
        assert_eq!(parse_cursor("").unwrap(), Cursor::new());
        assert!(parse_cursor("0:17,x").is_err());
    }
}
