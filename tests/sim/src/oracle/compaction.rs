//! S24, compaction: a compacted log contains the latest record of every key, only unmodified
//! records, and every tombstone for as long as the topic's settings require. No record outlives its
//! tombstone. With S22: replaying the log yields the same state.
//!
//! The oracle keeps all committed records. It compares a log after each installed compaction, and
//! all logs in the final phase.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use bytes::Bytes;
use tidemark_coordinator::{GroupLoader, Record, TransactionLoader};
use tidemark_protocol::{Offset, TopicPartition, batch::batches};

use super::{Verdict, require, violation};
use crate::sim::core::{MS, Micros, SECOND};

/// How far a clock may run ahead of the others.
const SKEW_US: Micros = 6 * SECOND;

/// The last record of a key.
#[derive(Clone, Copy, Debug)]
struct Last {
    at: Offset,
    /// For a tombstone, the time at which the oracle saw it committed.
    removed_us: Option<Micros>,
}

/// All committed records of one partition of a compacted topic, as if it had never been compacted.
#[derive(Clone, Debug, Default)]
pub(super) struct FullHistory {
    end: Offset,
    records: BTreeMap<Offset, u64>,
    last: BTreeMap<Vec<u8>, Last>,
    groups: GroupLoader,
    transactions: TransactionLoader,
}

/// The kind of records in a log, which determines how they are replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Groups,
    Transactions,
    /// User data, which nothing replays.
    Users,
}

impl FullHistory {
    /// Adds the next committed record.
    pub(super) fn take(&mut self, at: Offset, record: &Record, kind: Kind, now_us: Micros) {
        self.records.insert(at, hash(record));
        let removed_us = record.value.is_none().then_some(now_us);
        self.last.insert(record.key.clone(), Last { at, removed_us });
        // Records that do not decode are reported elsewhere.
        match kind {
            Kind::Groups => drop(self.groups.replay(at, record)),
            Kind::Transactions => drop(self.transactions.replay(at, record)),
            Kind::Users => {}
        }
    }

    /// Notes that all records below `end` have been added.
    pub(super) fn ends_at(&mut self, end: Offset) {
        self.end = end;
    }

    pub(super) fn end(&self) -> Offset {
        self.end
    }

    /// Compares a compacted log with the full list of committed records. Those below `start` were
    /// offloaded after a change of the cleanup policy.
    pub(super) fn compare(
        &self,
        (partition, kind): (TopicPartition, Kind),
        start: Offset,
        bytes: &Bytes,
        keeps_removals_us: Micros,
        now_us: Micros,
    ) -> Verdict {
        // The newest offset of each key.
        let mut held = BTreeMap::new();
        let (mut groups, mut transactions) = (GroupLoader::new(), TransactionLoader::new());
        for batch in batches(bytes.clone()) {
            let broken = |error: &dyn std::fmt::Display| {
                violation("S24", format!("{partition} does not decode: {error}"))
            };
            let batch = batch.map_err(|error| broken(&error))?;
            batch.verify_crc().map_err(|error| broken(&error))?;
            for record in batch.records().map_err(|error| broken(&error))? {
                let at = record.offset;
                if at >= self.end {
                    continue;
                }
                let key = record.key.map_or_default(|key| key.to_vec());
                let record = Record { key, value: record.value.map(|value| value.to_vec()) };
                require(self.records.get(&at) == Some(&hash(&record)), "S24", || {
                    format!("{partition} has a record at {at} that differs from the committed one")
                })?;
                held.insert(record.key.clone(), at);
                match kind {
                    Kind::Groups => drop(groups.replay(at, &record)),
                    Kind::Transactions => drop(transactions.replay(at, &record)),
                    Kind::Users => {}
                }
            }
        }
        for (key, last) in &self.last {
            let may_be_gone = last.at < start
                || last
                    .removed_us
                    .is_some_and(|since_us| since_us + keeps_removals_us <= now_us + SKEW_US);
            let newest = held.get(key);
            require(newest.map_or(may_be_gone, |at| *at == last.at), "S24", || {
                format!("{partition} has key {key:?} at {newest:?}; its last record is {last:?}")
            })?;
        }
        let is_same = match kind {
            Kind::Groups => groups.state() == self.groups.clone().state(),
            Kind::Transactions => transactions.state() == self.transactions.clone().state(),
            Kind::Users => true,
        };
        require(is_same, "S22", || {
            format!(
                "replaying the compacted {partition} up to {} gives another state than the full log",
                self.end
            )
        })
    }
}

/// How long a topic keeps tombstones.
pub fn keeps_removals_us(delete_retention_ms: u64) -> Micros {
    delete_retention_ms.saturating_mul(MS)
}

fn hash(record: &Record) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&record.key, &record.value).hash(&mut hasher);
    hasher.finish()
}
