//! The metrics of the queues, summed by group and topic.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use tidemark_protocol::messages::{RecordCounts, RecordState};
use tidemark_queue::Counters;
use tidemark_runtime::metrics::{Scrape, table};

use super::{Queue, Queues, lock};

/// Pairs of group and topic with time series of their own.
const SERIES_MAX: usize = 1_000;

type Labels = (Arc<str>, Arc<str>);

/// The kept records of groups. Coordinators count them, because a leader closes a queue that is idle.
#[derive(Clone, Debug, Default)]
pub(super) struct Kept(BTreeMap<Labels, u64>);

impl Kept {
    pub(super) fn add(&mut self, group: &str, topic: &Arc<str>, records: u64) {
        let labels = within_limit(&self.0, (group.into(), Arc::clone(topic)));
        *self.0.entry(labels).or_default() += records;
    }
}

/// The counters of all queues that this process has had.
#[derive(Debug, Default)]
pub(super) struct Totals(Mutex<BTreeMap<Labels, Counters>>);

impl Totals {
    pub(super) fn add(&self, queue: &Queue, counters: Counters) {
        if counters.expired > 0 {
            let (group, partition, records) = (&*queue.group, queue.view.name(), counters.expired);
            tracing::warn!(group, %partition, records, "unfinished records of a queue were deleted");
        }
        let mut totals = lock(&self.0);
        let labels = labels(&totals, queue);
        *totals.entry(labels).or_default() += counters;
    }
}

fn labels<T>(series: &BTreeMap<Labels, T>, queue: &Queue) -> Labels {
    within_limit(series, (Arc::clone(&queue.group), Arc::clone(&queue.view.topic)))
}

fn within_limit<T>(series: &BTreeMap<Labels, T>, own: Labels) -> Labels {
    let has_room = series.len() < SERIES_MAX || series.contains_key(&own);
    if has_room { own } else { ("other".into(), "other".into()) }
}

impl Queues {
    pub fn scrape(&self, scrape: &Scrape) {
        let mut gauges = BTreeMap::<Labels, (RecordCounts, BTreeMap<String, u64>)>::new();
        for queue in self.all() {
            let (described, trouble) = queue.describe();
            let (records, stall) = described.map_or_default(|it| (it.records, it.stall));
            if let Some(stall) = trouble.or(stall) {
                *gauges
                    .entry(labels(&gauges, &queue))
                    .or_default()
                    .1
                    .entry(stall.reason)
                    .or_default() += 1;
            }
            gauges.entry(labels(&gauges, &queue)).or_default().0 += records;
        }
        for ((group, topic), (records, stalls)) in &gauges {
            for state in RecordState::ALL.into_iter().filter(|state| *state != RecordState::Kept) {
                scrape.gauge(
                    &table::QUEUE_RECORDS,
                    &[group, topic, state.name()],
                    records.get(state),
                );
            }
            for (reason, partitions) in stalls {
                scrape.gauge(&table::QUEUE_STALLED, &[group, topic, reason], *partitions);
            }
        }
        let Kept(kept) = lock(&self.kept).clone();
        for ((group, topic), records) in &kept {
            scrape.gauge(&table::QUEUE_KEPT_RECORDS, &[group, topic], *records);
        }
        let totals = lock(&self.shared.totals.0).clone();
        for ((group, topic), it) in &totals {
            for (metric, value) in [
                (table::QUEUE_DELIVERIES, it.delivered),
                (table::QUEUE_LOCK_TIMEOUTS, it.timed_out),
                (table::QUEUE_DEAD_LETTERS, it.dead_letters),
                (table::QUEUE_MALFORMED_DELAYS, it.malformed_headers),
            ] {
                scrape.counter(&metric, &[group, topic], value);
            }
            for (metric, label, value) in [
                (table::QUEUE_ACKNOWLEDGEMENTS, "accept", it.accepted),
                (table::QUEUE_ACKNOWLEDGEMENTS, "release", it.released),
                (table::QUEUE_ACKNOWLEDGEMENTS, "reject", it.rejected),
                (table::QUEUE_ACKNOWLEDGEMENTS, "renew", it.renewed),
                (table::QUEUE_DISCARDED, "retention", it.expired),
                (table::QUEUE_DISCARDED, "skipped", it.skipped),
            ] {
                scrape.counter(&metric, &[group, topic, label], value);
            }
        }
    }
}
