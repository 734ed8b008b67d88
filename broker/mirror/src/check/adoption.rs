//! Predicts what becomes of the existing topics that a mirror would adopt.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemark_controller::{Image, Topic};
use tidemark_mirror_core::{
    Halt, PartitionCopy, Standing,
    adoption::{Unkept, older_records},
    kafka::{Limit, Wanted},
    verdict::Kind,
};
use tidemark_node::Node;
use tidemark_protocol::{
    BrokerId, Offset, TimestampMs, TopicId, TopicPartition,
    batch::BatchHeader,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        FetchPartition, FetchRequest, Isolation, ListOffsetsPartition, ListOffsetsRequest,
        OffsetQuery, OlderRecords,
    },
};
use tidemark_service::list_offsets::search;
use tokio::time::{Instant, timeout};

use super::{Check, SAMPLING_TIME};
use crate::{Mirrors, fetch, findings::first_halted, log};

const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader may take to get the last batch from the bucket.
const DOWNLOAD_WAIT_MS: u32 = 4_000;
/// Room for the barrier of the source's promotion, which identifies a last batch that compaction has changed.
const BARRIER_BYTES: usize = 1 << 10;
const UNINSPECTED: &str = "was not compared with the source, so its copy may stop";

/// Partitions of this cluster, each with its leader at the source.
type Partitions = Vec<(TopicPartition, i32, Wanted)>;

impl Check<'_> {
    /// The selected partitions that exist here, in the topics that are chosen.
    fn existing(&self, is_chosen: impl Fn(&Topic) -> bool) -> Partitions {
        let existing = self.partitions.iter().filter_map(|((name, partition), leader, wanted)| {
            let topic = self.image.topic(name).filter(|topic| is_chosen(topic))?;
            let id = TopicPartition { topic_id: topic.id, partition: *partition };
            topic.partition(*partition).map(|_| (id, *leader, wanted.clone()))
        });
        existing.collect()
    }

    pub(super) async fn inspect_adopted(&mut self) -> Result<(), String> {
        let node = &self.mirrors.node;
        let image = Arc::clone(&self.image);
        let is_adopted = |topic: &Topic| image.mirrored(topic.id).is_none();
        // A replacement saves only the records from the first difference on.
        let is_replaced =
            |topic: &Topic| self.request.is_fail_back && first_halted(&image, topic).is_some();
        self.inspect_older(self.existing(|it| is_adopted(it) || is_replaced(it))).await?;
        let adopted = self.existing(is_adopted);
        let latest: Vec<_> =
            adopted.iter().map(|(id, ..)| query(*id, OffsetQuery::Latest)).collect();
        let stable = local_offsets(node, &latest, Isolation::ReadCommitted).await;
        let ends = local_offsets(node, &latest, Isolation::ReadUncommitted).await;
        let source_ends = self.client.limits(&adopted, Limit::HighWatermark).await?;
        let deadline = Instant::now() + SAMPLING_TIME;
        for (id, source_leader, wanted) in adopted {
            let (Some(stable), Some(&end), Ok(source_end)) =
                (stable.get(&id), ends.get(&id), &source_ends[&id])
            else {
                self.findings.push(Kind::Caveat.of_topic(&wanted.topic, UNINSPECTED));
                continue;
            };
            if *stable < end {
                // The source's marker would decide its records, whatever its producer is told here.
                let finding = "has an open transaction here; wait for its timeout, or end it with \
                               `tidemark txn abort`";
                self.findings.push(Kind::Uncopyable.of_topic(&wanted.topic, finding));
            }
            let verdict = match end {
                0 => Some(Ok(())),
                _ if *source_end < end => Some(Err(Halt::Diverged(*source_end))),
                _ => self.continues(id, end, source_leader, wanted.clone(), deadline).await?,
            };
            match verdict {
                Some(Ok(())) => self.continued.extend([id]),
                Some(Err(_)) => {
                    self.topics.entry(wanted.topic.clone()).and_modify(|it| it.is_stopped = true);
                    let finding = "the source does not continue the records that it has here, so its \
                                   copy will stop; check that the source is the cluster in use";
                    self.findings.push(Kind::Caveat.of_topic(&wanted.topic, finding));
                }
                None => self.findings.push(Kind::Caveat.of_topic(&wanted.topic, UNINSPECTED)),
            }
        }
        Ok(())
    }

    /// Finds the records that these partitions lose, because the source has deleted them or its settings will.
    async fn inspect_older(&mut self, mut partitions: Partitions) -> Result<(), String> {
        let node = &self.mirrors.node;
        let isolation = Isolation::ReadUncommitted;
        let source_starts = self.client.limits(&partitions, Limit::Start).await?;
        partitions.retain(|(id, ..)| {
            source_starts[id] != Ok(0) || self.unkept.contains_key(&id.topic_id)
        });
        let all = |kind| partitions.iter().map(|(id, ..)| query(*id, kind)).collect::<Vec<_>>();
        let starts = local_offsets(node, &all(OffsetQuery::Earliest), isolation).await;
        let ends = local_offsets(node, &all(OffsetQuery::Latest), isolation).await;
        let now_ms = node.clock.wall_ms();
        let searches = |since_ms: &dyn Fn(TopicId) -> Option<TimestampMs>| -> Vec<_> {
            let search = |query: ListOffsetsPartition| {
                let timestamp_ms = since_ms(query.partition.topic_id)?;
                Some(ListOffsetsPartition { timestamp_ms, ..query })
            };
            all(OffsetQuery::Timestamp).into_iter().filter_map(search).collect()
        };
        let own = searches(&|id| kept_since_ms(&self.image, id, now_ms));
        let of_source = searches(&|id| match self.unkept.get(&id)? {
            Unkept::OlderThanMs(ms) => Some(now_ms.saturating_sub_unsigned(*ms).max(0)),
            Unkept::Any => None,
        });
        let retained = local_offsets(node, &own, isolation).await;
        let retained_by_source = local_offsets(node, &of_source, isolation).await;
        let mut counts = BTreeMap::<&str, u64>::new();
        for (id, _, Wanted { topic, partition, .. }) in &partitions {
            let first = retained.get(id).or(starts.get(id));
            let (Some(first), Some(end), Ok(source_start)) =
                (first, ends.get(id), &source_starts[id])
            else {
                let text = "its log start cannot be compared with the source's, because a partition is \
                            not available";
                self.findings.push(Kind::Unavailable.of_topic(topic, text));
                continue;
            };
            let unkept = self.unkept.contains_key(&id.topic_id);
            let unkept_end = if unkept { *retained_by_source.get(id).unwrap_or(end) } else { 0 };
            if let Some(older) = older_records(*first..*end, unkept_end.max(*source_start)) {
                *counts.entry(topic).or_default() += older.end - older.start;
                let topic = topic.to_string();
                let partition = *partition;
                let older = OlderRecords { topic, partition, start: older.start, end: older.end };
                self.response.older_records.push(older);
            }
        }
        for (topic, count) in counts {
            let text = format!(
                "the adoption deletes up to {count} older records that the settings here keep, because the \
                 source has deleted them, or its retention or compaction would"
            );
            self.findings.push(Kind::OlderRecords.of_topic(topic, text));
        }
        Ok(())
    }

    /// Takes the first step of a copy. `None`: one of the two logs could not be read in time.
    pub(super) async fn continues(
        &mut self,
        id: TopicPartition,
        end: Offset,
        source_leader: i32,
        mut wanted: Wanted,
        deadline: Instant,
    ) -> Result<Option<Result<(), Halt>>, String> {
        let reading = timeout(LEADER_TIMEOUT, last_batch(self.mirrors, id, end));
        let last = if Instant::now() < deadline { reading.await.ok().flatten() } else { None };
        let Some(last) = last.filter(|it| it.record_count > 0 && it.last_offset() < end) else {
            return Ok(None);
        };
        let mut copy = PartitionCopy::new(end, Some(last));
        wanted.offset = copy.fetch_offset(wanted.leader_epoch);
        let max_bytes = u32::try_from(last.batch_bytes + BARRIER_BYTES).unwrap_or(u32::MAX);
        let fetching = fetch::one(&mut self.client, source_leader, &wanted, max_bytes, deadline);
        let Some(Ok(fetched)) = fetching.await? else { return Ok(None) };
        let config = self.image.topic_by_id(id.topic_id).map(|topic| topic.config);
        let compacted = config.filter(|config| config.cleanup_policy.compact);
        let standing = Standing::new(None, compacted.map(|config| config.delete_retention_ms));
        let now_ms = self.mirrors.node.clock.wall_ms();
        let planned = copy.fetched(wanted.leader_epoch, fetched, (now_ms, now_ms), standing);
        Ok((planned.is_err() || copy.is_verified_in(wanted.leader_epoch))
            .then(|| planned.map(drop)))
    }
}

/// The time of the oldest records that a partition's own retention keeps. `None`: it may keep all.
fn kept_since_ms(image: &Image, id: TopicId, now_ms: TimestampMs) -> Option<TimestampMs> {
    // A copy that has settings to get back has the source's retention.
    let topic = image.topic_by_id(id).filter(|it| image.cleanup_to_restore(it).is_empty())?;
    let retention_ms = topic.config.retention_ms.filter(|_| topic.config.cleanup_policy.delete)?;
    Some(now_ms.saturating_sub_unsigned(retention_ms)).filter(|ms| *ms > 0)
}

fn query(partition: TopicPartition, query: OffsetQuery) -> ListOffsetsPartition {
    ListOffsetsPartition { partition, leader_epoch: None, query, timestamp_ms: 0 }
}

/// The offsets that consumers get. The partitions of a leader that does not respond are missing.
async fn local_offsets(
    node: &Node,
    queries: &[ListOffsetsPartition],
    isolation: Isolation,
) -> BTreeMap<TopicPartition, Offset> {
    let image = node.image();
    let mut led = BTreeMap::<BrokerId, Vec<_>>::new();
    for query in queries {
        if let Some(leader) = image.partition(query.partition).and_then(|it| it.leader) {
            led.entry(leader).or_default().push(query.clone());
        }
    }
    let mut offsets = BTreeMap::new();
    for query in led.remove(&node.id).unwrap_or_default() {
        offsets.extend(own_offset(node, &query, isolation).await.map(|it| (query.partition, it)));
    }
    for (leader, queries) in led {
        for some in queries.chunks(REQUEST_PARTITIONS_MAX) {
            let request = ListOffsetsRequest { partitions: some.to_vec(), isolation };
            let response = node.control.peers().ask(leader, &request, LEADER_TIMEOUT).await;
            let listed = some.iter().zip(response.into_iter().flat_map(|(it, _)| it.partitions));
            offsets.extend(
                listed.filter_map(|(asked, listed)| Some((asked.partition, listed.ok()?.offset))),
            );
        }
    }
    offsets
}

async fn own_offset(
    node: &Node,
    query: &ListOffsetsPartition,
    isolation: Isolation,
) -> Option<Offset> {
    let view = node.partitions.get(query.partition)?;
    let end = view.latest_offset().ok()?;
    match query.query {
        OffsetQuery::Earliest => view.known_log_start_offset().ok(),
        OffsetQuery::Timestamp => {
            let searching = Box::pin(search(node, &view, query.timestamp_ms, end));
            let found = timeout(LEADER_TIMEOUT, searching).await.ok()?.ok()?;
            Some(found.map_or(end, |(offset, _)| offset))
        }
        _ if isolation == Isolation::ReadCommitted => Some(view.last_stable_offset()),
        _ => Some(end),
    }
}

async fn last_batch(mirrors: &Mirrors, id: TopicPartition, end: Offset) -> Option<BatchHeader> {
    let node = &mirrors.node;
    let offset = end - 1;
    let leader = node.image().partition(id)?.leader?;
    if leader == node.id {
        let view = node.partitions.get(id)?;
        return log::last_batch(node, &view, view.leader_epoch(None).ok()?, end).await.ok()?;
    }
    let request = FetchRequest {
        max_wait_ms: DOWNLOAD_WAIT_MS,
        min_bytes: 1,
        max_bytes: 1,
        partitions: vec![FetchPartition {
            partition: id,
            leader_epoch: None,
            offset,
            max_bytes: 1,
        }],
        isolation: Isolation::ReadUncommitted,
        rack: None,
    };
    let (_, bytes) = node.control.peers().ask(leader, &request, LEADER_TIMEOUT).await.ok()?;
    BatchHeader::parse(&bytes).ok()
}
