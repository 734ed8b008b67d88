//! Samples the lag of locally coordinated groups every few seconds, for the metrics and for a
//! group's catch-up rate. It includes offset commits that are not replicated yet, which is
//! acceptable for a measurement.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemark_controller::Image;
use tidemark_coordinator::groups::{State, signed_offset, streams::StreamsGroup};
use tidemark_protocol::{Offset, TopicPartition, messages::PartitionLag};
use tidemark_runtime::{
    metrics::{
        Scrape,
        table::{self, Metric},
    },
    tasks::Shutdown,
};
use tokio::time::MissedTickBehavior;

use super::{finished_above_start, measure_committed, subtract_finished, untouched_partitions};
use crate::{
    Node,
    coordinators::{Coordinators, groups::assigned as assigned_to, topics::GROUPS, watch::led},
};

/// How often all groups are measured.
const INTERVAL: Duration = Duration::from_secs(5);
/// Positions measured per round, one for each partition of a group's topics. Those beyond have no
/// lag in the metrics.
const POSITIONS_MAX: usize = 50_000;
/// The memory that a round needs for one position. With little memory, it measures fewer.
const POSITION_BYTES: usize = 1_536;
/// Pairs of group and topic with a time series of their own.
const SERIES_MAX: usize = 1_000;
/// Shortest interval between two measurements that gives a rate.
const RATE_SPAN_MS_MIN: u64 = 500;

/// The last measurement.
#[derive(Debug, Default)]
pub struct LagWatch {
    groups: Mutex<BTreeMap<String, BTreeMap<TopicPartition, Sample>>>,
}

/// One measurement of one partition of a group.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at_ms: u64,
    committed: Option<Offset>,
    lag: PartitionLag,
    drained_in_ms: Option<u64>,
}

impl LagWatch {
    /// Milliseconds until a group at `committed` has read everything, at the rates since the last
    /// measurement. `None`: it is not catching up, or was not measured before.
    pub fn drained_in_ms(
        &self,
        now_ms: u64,
        group: &str,
        partition: TopicPartition,
        committed: Offset,
        lag: &PartitionLag,
    ) -> Option<u64> {
        let groups = self.lock();
        let before = groups.get(group)?.get(&partition)?;
        let span_ms = now_ms.saturating_sub(before.at_ms);
        if span_ms < RATE_SPAN_MS_MIN {
            return before.drained_in_ms;
        }
        drained_in_ms(before, Some(committed), lag, span_ms)
    }

    /// The unread records of each group.
    pub fn records(&self) -> Vec<(String, u64)> {
        let records = |partitions: &BTreeMap<_, Sample>| {
            partitions.values().map(|sample| sample.lag.records).sum()
        };
        let groups = self.lock();
        groups.iter().map(|(group, partitions)| (group.clone(), records(partitions))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, BTreeMap<TopicPartition, Sample>>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a series for each group and topic, up to `SERIES_MAX`.
    pub fn scrape(&self, node: &Node, scrape: &Scrape) {
        let image = node.image();
        let groups = self.lock().clone();
        let mut series: BTreeMap<(&str, &str), Summary> = BTreeMap::new();
        for (group, partitions) in &groups {
            for (partition, sample) in partitions {
                let Some(topic) = image.topic_by_id(partition.topic_id) else { continue };
                let is_known = series.contains_key(&(group.as_str(), &*topic.name));
                let name = if is_known || series.len() < SERIES_MAX {
                    (group.as_str(), &*topic.name)
                } else {
                    ("other", "other")
                };
                series.entry(name).or_default().add(sample);
                if scrape.wants_partitions() {
                    let mut one = Summary::default();
                    one.add(sample);
                    let labels = [group, &*topic.name, &partition.partition.to_string()];
                    one.scrape(scrape, &OF_PARTITION, &labels);
                }
            }
        }
        for ((group, topic), summary) in series {
            summary.scrape(scrape, &OF_TOPIC, &[group, topic]);
        }
    }
}

/// The labels of one series.
struct Series {
    records: Metric,
    bytes: Metric,
    age: Metric,
    lost_records: Metric,
    drained_in: Metric,
    deleted_in: Metric,
}

const OF_TOPIC: Series = Series {
    records: table::GROUP_LAG_RECORDS,
    bytes: table::GROUP_LAG_BYTES,
    age: table::GROUP_LAG_SECONDS,
    lost_records: table::GROUP_LOST_RECORDS,
    drained_in: table::GROUP_DRAINED_IN,
    deleted_in: table::GROUP_DELETED_IN,
};

const OF_PARTITION: Series = Series {
    records: table::GROUP_PARTITION_LAG_RECORDS,
    bytes: table::GROUP_PARTITION_LAG_BYTES,
    age: table::GROUP_PARTITION_LAG_SECONDS,
    lost_records: table::GROUP_PARTITION_LOST_RECORDS,
    drained_in: table::GROUP_PARTITION_DRAINED_IN,
    deleted_in: table::GROUP_PARTITION_DELETED_IN,
};

/// The lag of one partition, or the sum over a topic.
#[derive(Default)]
struct Summary {
    records: u64,
    bytes: u64,
    lost_records: u64,
    age_ms: u64,
    drained_in_ms: Option<u64>,
    deleted_in_ms: Option<u64>,
}

impl Summary {
    fn add(&mut self, sample: &Sample) {
        let lag = &sample.lag;
        self.records += lag.records;
        self.bytes += lag.bytes;
        self.lost_records += lag.lost_records;
        self.age_ms = self.age_ms.max(lag.age_ms);
        self.drained_in_ms = self.drained_in_ms.max(sample.drained_in_ms);
        self.deleted_in_ms = match (self.deleted_in_ms, lag.deleted_in_ms) {
            (Some(known), Some(other)) => Some(known.min(other)),
            (known, other) => known.or(other),
        };
    }

    fn scrape(&self, scrape: &Scrape, series: &Series, labels: &[&str]) {
        let seconds = |ms| Duration::from_millis(ms).as_secs_f64();
        scrape.gauge(&series.records, labels, self.records);
        scrape.gauge(&series.bytes, labels, self.bytes);
        scrape.gauge_f64(&series.age, labels, seconds(self.age_ms));
        scrape.gauge(&series.lost_records, labels, self.lost_records);
        if let Some(ms) = self.drained_in_ms {
            scrape.gauge_f64(&series.drained_in, labels, seconds(ms));
        }
        if let Some(ms) = self.deleted_in_ms {
            scrape.gauge_f64(&series.deleted_in, labels, seconds(ms));
        }
    }
}

/// The unread records, divided by how much faster they are read than written. `committed` and
/// `high_watermark` decrease only when an administrator changes them.
fn drained_in_ms(
    before: &Sample,
    committed: Option<Offset>,
    lag: &PartitionLag,
    span_ms: u64,
) -> Option<u64> {
    if lag.records == 0 {
        return Some(0);
    }
    let read = committed?.checked_sub(before.committed?)?;
    let written = lag.high_watermark.saturating_sub(before.lag.high_watermark);
    let gained = read.checked_sub(written).filter(|gained| *gained > 0)?;
    let ms = u128::from(lag.records) * u128::from(span_ms) / u128::from(gained);
    Some(u64::try_from(ms).unwrap_or(u64::MAX))
}

/// Measures until shutdown.
pub async fn run(watch: Arc<LagWatch>, coordinators: Arc<Coordinators>, shutdown: Shutdown) {
    let mut rounds = tokio::time::interval(INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while shutdown.or_stop(rounds.tick()).await.is_some() {
        if shutdown.or_stop(round(&watch, &coordinators)).await.is_none() {
            return;
        }
    }
}

async fn round(watch: &LagWatch, coordinators: &Coordinators) {
    let node = &coordinators.node;
    let positions = positions(coordinators).await;
    let committed = positions.iter().map(|(_, partition, committed, _)| (*partition, *committed));
    let mut measured = measure_committed(node, committed).await;
    for ((group, partition, _, finished), lag) in positions.iter().zip(&mut measured) {
        if let Ok(lag) = lag {
            subtract_finished(coordinators, group, *partition, *finished, lag).await;
        }
    }
    let now_ms = node.clock.monotonic_ms();
    let mut groups: BTreeMap<String, BTreeMap<TopicPartition, Sample>> = BTreeMap::new();
    let before = std::mem::take(&mut *watch.lock());
    for ((group, partition, committed, _), lag) in positions.into_iter().zip(measured) {
        let known = before.get(&group).and_then(|partitions| partitions.get(&partition));
        // If the measurement failed, the last one stays: an old rate is better than none.
        let sample = match (lag, known) {
            (Ok(lag), known) => {
                // With nothing left to read, no rate is needed.
                let nothing = (lag.records == 0).then_some(0);
                let drained_in_ms = nothing.or_else(|| {
                    let known = known?;
                    drained_in_ms(known, committed, &lag, now_ms.saturating_sub(known.at_ms))
                });
                Sample { at_ms: now_ms, committed, lag, drained_in_ms }
            }
            (Err(_), Some(known)) => *known,
            (Err(_), None) => continue,
        };
        groups.entry(group).or_default().insert(partition, sample);
    }
    *watch.lock() = groups;
}

/// A partition of a group's topics, with its committed offset if there is one, and the number of later
/// records that it has finished. Only share groups have such records.
type Position = (String, TopicPartition, Option<Offset>, u64);

/// The positions of the groups coordinated here: first of those with members, so that groups that
/// came and went leave them their room.
async fn positions(coordinators: &Coordinators) -> Vec<Position> {
    let Coordinators { node, groups, .. } = coordinators;
    let positions_max = POSITIONS_MAX.min(node.memory.state.lag_bytes / POSITION_BYTES);
    let (mut found, mut left) = (Vec::new(), Vec::new());
    for index in led(node, GROUPS) {
        for (has_members, found) in [(true, &mut found), (false, &mut left)] {
            let (room, image) = (positions_max - found.len(), node.image());
            let visited = groups.visit(index, move |machine| {
                positions_in(machine.state(), &image, has_members).take(room).collect::<Vec<_>>()
            });
            // An error means that the coordinator is loading or has moved.
            found.extend(visited.await.unwrap_or_default());
        }
    }
    left.truncate(positions_max - found.len());
    found.extend(left);
    found
}

/// The positions of groups with members, or of those without.
fn positions_in<'a>(
    state: &'a State,
    image: &'a Image,
    has_members: bool,
) -> impl Iterator<Item = Position> + 'a {
    let groups = state.groups().filter(move |(_, group)| group.has_members() == has_members);
    let shared = state.share_groups().filter(move |(_, group)| group.has_members() == has_members);
    let shared = shared.flat_map(|(name, group)| {
        let known = group.partitions().map(|(_, it)| {
            (name.to_owned(), it.partition, Some(it.start_offset), finished_above_start(&it))
        });
        with_untouched(image, name, known.collect())
    });
    shared.chain(groups.flat_map(move |(name, group)| {
        let committed =
            group.offsets.iter().map(|(id, one)| (*id, signed_offset::position(one.value.offset)));
        // A group that is stuck at its first record never commits, so assigned partitions count,
        // too.
        let assigned = group.currents.values().flat_map(|current| current.assigned.iter().copied());
        let classic = group.classic.iter().flat_map(move |classic| {
            let kind = classic.protocol_type.as_deref().unwrap_or_default();
            classic.members.values().flat_map(move |one| assigned_to(image, kind, &one.assignment))
        });
        let of_streams = group.streams().into_iter().flat_map(StreamsGroup::assigned_partitions);
        let assigned = assigned.chain(classic).chain(of_streams);
        let begun = assigned.filter(|id| !group.offsets.contains_key(id)).map(|id| (id, None));
        let known = committed.chain(begun).map(|(id, offset)| (name.to_owned(), id, offset, 0));
        with_untouched(image, name, known.collect())
    }))
}

/// Adds the other partitions of the group's topics.
fn with_untouched(image: &Image, group: &str, mut positions: Vec<Position>) -> Vec<Position> {
    let known = positions.iter().map(|(_, id, ..)| *id);
    let untouched: Vec<_> = untouched_partitions(image, known).collect();
    positions.extend(untouched.into_iter().map(|id| (group.to_owned(), id, None, 0)));
    positions
}

#[cfg(test)]
mod tests {
    use tidemark_coordinator::{
        GroupConfig, GroupLoader, Now, Topic,
        groups::{CommitOffsets, Committer, GroupRequest, Heartbeat, Subscription},
    };
    use tidemark_protocol::{TopicId, messages::OffsetToCommit};

    use super::*;

    fn lag(high_watermark: Offset, committed: Offset) -> PartitionLag {
        PartitionLag {
            log_start_offset: 0,
            high_watermark,
            records: high_watermark - committed,
            bytes: 0,
            first_unread_ms: None,
            age_ms: 0,
            deleted_in_ms: None,
            lost_records: 0,
        }
    }

    #[test]
    fn a_group_drains_by_what_it_reads_beyond_what_is_written() {
        let committed = Some(100);
        let before = Sample { at_ms: 0, committed, lag: lag(1_000, 100), drained_in_ms: None };
        let after =
            |committed, end| drained_in_ms(&before, Some(committed), &lag(end, committed), 1_000);
        // 300 read, 100 written: 200 a second less, and 700 left.
        assert_eq!(after(400, 1_100), Some(3_500));
        assert_eq!(after(1_000, 1_000), Some(0));
        assert_eq!(after(200, 1_100), None, "it stays where it is");
        assert_eq!(after(200, 1_300), None, "it falls behind");
        assert_eq!(after(50, 1_000), None, "the group was set back");
    }

    #[test]
    fn a_partition_is_measured_from_when_a_member_has_it_and_not_from_the_first_commit() {
        let id = TopicId([1; 16]);
        let topic = Topic { id, name: "orders".to_owned(), partitions: 2, racks: Vec::new() };
        let topics = Arc::new([topic].into_iter().collect());
        let now = Now { mono_ms: 0, wall_ms: 0 };
        let loaded = GroupLoader::new().finish(0, GroupConfig::default(), topics, now);
        let (mut machine, _) = loaded.unwrap();
        let (group, member) = ("billing".to_owned(), "m".to_owned());
        let topics = ["orders".to_owned()].into();
        let join = Heartbeat {
            group: group.clone(),
            member: member.clone(),
            subscription: Some(Subscription { topics, regex: None }),
            rebalance_timeout_ms: Some(1_000),
            ..Heartbeat::default()
        };
        let [read, stuck] = [0, 1].map(|partition| TopicPartition { topic_id: id, partition });
        let (leader_epoch, metadata) = (None, String::new());
        let commit = CommitOffsets {
            group: group.clone(),
            committer: Committer::Member { member, epoch: 1, instance: None },
            offsets: vec![OffsetToCommit { partition: read, offset: 7, leader_epoch, metadata }],
        };
        let mut left = CommitOffsets {
            group: "abandoned".to_owned(),
            committer: Committer::NonMember,
            ..commit.clone()
        };
        let offset = signed_offset::encode(-2);
        left.offsets.push(OffsetToCommit { partition: stuck, offset, ..left.offsets[0].clone() });
        let commits = [commit, left].map(GroupRequest::CommitOffsets);
        for request in [GroupRequest::Heartbeat(join)].into_iter().chain(commits) {
            let decision = machine.handle(now, 1, request);
            assert!(decision.replies.iter().all(|reply| reply.outcome.is_ok()));
        }
        let image = Image::default();
        let found: Vec<_> = positions_in(machine.state(), &image, true).collect();
        assert_eq!(found, [(group.clone(), read, Some(7), 0), (group, stuck, None, 0)]);
        let found: Vec<_> = positions_in(machine.state(), &image, false).collect();
        let left = || "abandoned".to_owned();
        assert_eq!(found, [(left(), read, Some(7), 0), (left(), stuck, None, 0)]);
    }
}
