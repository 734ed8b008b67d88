//! Lists a topic's records across all partitions, newest first.
//!
//! Lists are paginated. The `cursor` holds, for each partition, the offset below which the next
//! page starts, so the server keeps no state between requests. A search scans backwards for a
//! limited time, returns its matches so far, and resumes on the next request.

mod decode;
mod range;
mod view;

use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

use axum::{extract::Query, http::StatusCode};
use serde::{Deserialize, Serialize};
use tidemark_client::{Admin, ConsumedRecord, OffsetSpec, protocol::PartitionIndex};
use tidemark_formats::newest::Newest;
use tidemark_gateway::describe;
use tokio::{sync::SemaphorePermit, time::Instant};

pub(crate) use self::range::read_one;
use self::{
    decode::Decoding,
    range::read,
    view::{Filter, RecordView},
};
use crate::{
    failure::{Failure, Outcome, respond},
    session::Session,
    text::Extent,
};

/// Most records in one response.
const RECORDS_MAX: usize = 500;
/// Longest time that one request reads for.
const READ_TIME_MAX: Duration = Duration::from_secs(2);
/// How much a list shows of each text, a single record, and a list that is downloaded.
const IN_LIST: Extent = Extent { text_bytes: 2 << 10, hex_bytes: 1 << 10 };
const ALONE: Extent = Extent { text_bytes: 1 << 20, ..IN_LIST };
const IN_DOWNLOAD: Extent = Extent { hex_bytes: ALONE.text_bytes, ..ALONE };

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
    /// Begin with the last record before this time.
    before_ms: Option<i64>,
    /// Begin with this offset; needs `partition`.
    offset: Option<u64>,
    limit: Option<usize>,
    #[serde(default)]
    search: String,
    /// `value`, `key`, `headers`; anything else: all of them.
    #[serde(default, rename = "in")]
    field: String,
    /// Values are not cut, for a download.
    #[serde(default)]
    whole: bool,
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
}

pub(crate) async fn list(session: Session, Query(query): Query<ListQuery>) -> Outcome {
    let _permit = permit(&session).await?;
    let until = Instant::now() + READ_TIME_MAX;
    let client = session.client().await?;
    let admin = client.admin();
    let partitions = partitions(&admin, &query.topic, query.partition).await?;
    let starts = offsets(&admin, &query.topic, &partitions, OffsetSpec::Earliest).await?;
    let ends = if query.cursor.is_empty() {
        let from = query.before_ms.map_or(OffsetSpec::Latest, OffsetSpec::Timestamp);
        let mut ends = offsets(&admin, &query.topic, &partitions, from).await?;
        if let (Some(partition), Some(offset)) = (query.partition, query.offset)
            && let Some(end) = ends.get_mut(&partition)
        {
            *end = (*end).min(offset.saturating_add(1));
        }
        ends
    } else {
        parse_cursor(&query.cursor)?
    };
    let extent = if query.whole { IN_DOWNLOAD } else { IN_LIST };
    let mut filter = Filter::new(&query.search, &query.field);
    let limit = query.limit.unwrap_or(50).clamp(1, RECORDS_MAX);
    let ranges = ends.iter().filter_map(|(at, end)| Some((*at, *starts.get(at)?..*end)));
    let mut newest = Newest::page(ranges.collect(), limit, filter.is_some());
    let mut decoding = Decoding::new(&session, &client);
    let (mut scanned, mut reached_ms) = (0, None::<i64>);
    while let Some(windows) = newest.wanted() {
        if Instant::now() >= until {
            break;
        }
        let read = read(&client, &query.topic, &windows, &mut decoding, |record| {
            let ConsumedRecord { partition, offset, timestamp_ms, .. } = record.record;
            scanned += 1;
            reached_ms = Some(reached_ms.map_or(timestamp_ms, |ms| ms.min(timestamp_ms)));
            let is_match = filter.as_mut().is_none_or(|filter| filter.matches(&record));
            let view = is_match.then(|| RecordView::new(&record, extent));
            newest.add(&partition, offset, timestamp_ms, view.map(|it| (it.shown_bytes(), it)));
        });
        read.await?;
        newest.loaded(&windows);
    }
    let (cursor, is_end) = (write_cursor(&newest.cursor()), newest.is_end());
    respond(&List { records: newest.into_items(), cursor, is_end, scanned, reached_ms })
}

#[derive(Deserialize)]
pub(crate) struct FollowQuery {
    topic: String,
    partition: Option<PartitionIndex>,
    /// Where the last response ended; empty: at the end of the topic.
    #[serde(default)]
    cursor: String,
    #[serde(default)]
    search: String,
    #[serde(default, rename = "in")]
    field: String,
}

#[derive(Serialize)]
struct NewRecords {
    /// In order of time.
    records: Vec<RecordView>,
    cursor: String,
    /// Records that were left out, because they arrived faster than a person can read.
    skipped: u64,
}

/// New records since the last request. Of a busy topic it reads the newest only, so that a page costs the broker the
/// same whatever is written.
pub(crate) async fn follow(session: Session, Query(query): Query<FollowQuery>) -> Outcome {
    let _permit = permit(&session).await?;
    let client = session.client().await?;
    let admin = client.admin();
    let partitions = partitions(&admin, &query.topic, query.partition).await?;
    let ends = offsets(&admin, &query.topic, &partitions, OffsetSpec::Latest).await?;
    let since = parse_cursor(&query.cursor)?;
    let each_max = (RECORDS_MAX / partitions.len().max(1)).max(1) as u64;
    let (mut windows, mut skipped) = (BTreeMap::new(), 0);
    for (partition, end) in &ends {
        let from = since.get(partition).copied().unwrap_or(*end);
        let shown_from = from.max(end.saturating_sub(each_max));
        skipped += shown_from - from;
        if shown_from < *end {
            windows.insert(*partition, shown_from..*end);
        }
    }
    let mut filter = Filter::new(&query.search, &query.field);
    let (mut records, mut decoding) = (Vec::new(), Decoding::new(&session, &client));
    let read = read(&client, &query.topic, &windows, &mut decoding, |record| {
        if filter.as_mut().is_none_or(|filter| filter.matches(&record)) {
            records.push(RecordView::new(&record, IN_LIST));
        }
    });
    read.await?;
    records.sort_by_key(RecordView::sort_key);
    respond(&NewRecords { records, cursor: write_cursor(&ends), skipped })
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

/// One partition of a topic, or all.
async fn partitions(
    admin: &Admin,
    topic: &str,
    only: Option<PartitionIndex>,
) -> Result<Vec<PartitionIndex>, Failure> {
    let found = admin.metadata(Some(vec![topic.to_owned()])).await?.topics.pop();
    let unknown = |what: String| Failure::new(StatusCode::NOT_FOUND, what);
    let found = found.ok_or_else(|| unknown(format!("there is no topic {topic}")))?;
    match only {
        Some(partition) if partition as usize >= found.partitions.len() => {
            Err(unknown(format!("{topic} has no partition {partition}")))
        }
        Some(partition) => Ok(vec![partition]),
        // A partition without a leader cannot be read; the others can.
        None => {
            let led = (0..).zip(&found.partitions).filter(|(_, one)| one.leader.is_some());
            Ok(led.map(|(partition, _)| partition).collect())
        }
    }
}

async fn offsets(
    admin: &Admin,
    topic: &str,
    partitions: &[PartitionIndex],
    spec: OffsetSpec,
) -> Result<Cursor, Failure> {
    let named: Vec<_> = partitions.iter().map(|partition| (topic, *partition)).collect();
    let found = describe::offsets(admin, &named, spec).await?.into_iter().zip(partitions);
    found.map(|(found, partition)| Ok((*partition, found?.offset))).collect()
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
