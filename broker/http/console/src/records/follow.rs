//! The live view: the records that have arrived since the page last asked.
//!
//! A request does a bounded amount of work, whatever is written. It counts what it leaves out.

use std::collections::VecDeque;

use axum::extract::Query;
use serde::{Deserialize, Serialize};
use tidemark_client::protocol::PartitionIndex;

use super::{
    IN_LIST, RECORDS_MAX,
    coverage::Coverage,
    decode::Decoding,
    parse_cursor, permit,
    range::{Windows, read},
    view::{Filter, RecordView},
    write_cursor,
};
use crate::{
    failure::{Outcome, respond},
    session::Session,
};

/// Most records that one request searches.
const SEARCHED_MAX: u64 = 20_000;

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
    coverage: Coverage,
}

pub(crate) async fn follow(session: Session, Query(query): Query<FollowQuery>) -> Outcome {
    let _permit = permit(&session).await?;
    let client = session.client().await?;
    let mut cursor = parse_cursor(&query.cursor)?;
    let coverage = Coverage::of(&client.admin(), &query.topic, query.partition).await?;
    let mut windows = Windows::new();
    for (partition, range) in &coverage.ranges {
        // A partition that the last response did not know is new, and so are all its records.
        let since = cursor.insert(*partition, range.end).unwrap_or(range.start);
        if since < range.end && !query.cursor.is_empty() {
            windows.insert(*partition, since..range.end);
        }
    }
    let mut filter = Filter::new(&query.search, &query.field, None);
    let budget = if filter.is_some() { SEARCHED_MAX } else { RECORDS_MAX as u64 };
    let mut skipped = keep_newest(&mut windows, budget);
    let mut records = VecDeque::new();
    let mut decoding = Decoding::new(&session, &client);
    let read = read(&client, &query.topic, &windows, &mut decoding, |record| {
        if filter.as_mut().is_none_or(|filter| filter.matches(&record)) {
            records.push_back(RecordView::new(&record, IN_LIST));
        }
        if records.len() > RECORDS_MAX {
            records.pop_front();
            skipped += 1;
        }
    });
    read.await?;
    let mut records = Vec::from(records);
    records.sort_by_key(RecordView::sort_key);
    respond(&NewRecords { records, cursor: write_cursor(&cursor), skipped, coverage })
}

/// Shortens the longest windows until all have at most `budget` offsets together. Returns how many
/// offsets it has cut off.
fn keep_newest(windows: &mut Windows, mut budget: u64) -> u64 {
    let mut shortest_first: Vec<_> = windows.values_mut().collect();
    shortest_first.sort_by_key(|window| window.end - window.start);
    let mut skipped = 0;
    for (sharers, window) in (1..=shortest_first.len() as u64).rev().zip(shortest_first) {
        let length = window.end - window.start;
        let kept = length.min(budget / sharers);
        window.start = window.end - kept;
        skipped += length - kept;
        budget -= kept;
    }
    windows.retain(|_, window| !window.is_empty());
    skipped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_partitions_get_what_quiet_ones_leave() {
        let all = Windows::from([(0, 0..1_000), (1, 5..7), (2, 0..300)]);
        let mut windows = all.clone();
        assert_eq!(keep_newest(&mut windows, 1_302), 0);
        assert_eq!(windows, all);
        assert_eq!(keep_newest(&mut windows, 500), 802);
        assert_eq!(windows, Windows::from([(0, 751..1_000), (1, 5..7), (2, 51..300)]));
    }
}
