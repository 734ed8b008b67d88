//! Predicts what becomes of the existing topics that a mirror would adopt.

use std::{collections::BTreeMap, time::Duration};

use tidemark_mirror_core::{
    Halt, PartitionCopy, Standing,
    kafka::{Limit, Wanted},
};
use tidemark_node::Node;
use tidemark_protocol::{
    BrokerId, Offset, TopicPartition,
    batch::BatchHeader,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        FetchPartition, FetchRequest, Isolation, ListOffsetsPartition, ListOffsetsRequest,
        OffsetQuery,
    },
};
use tokio::time::{Instant, timeout};

use super::{Check, SAMPLING_TIME, note};
use crate::{Mirrors, fetch, log};

const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader may take to get the last batch from the bucket.
const DOWNLOAD_WAIT_MS: u32 = 4_000;
const UNINSPECTED: &str = "was not compared with the source, so its copy may stop";

/// Partitions of this cluster by their leaders.
type Led = BTreeMap<BrokerId, Vec<TopicPartition>>;

impl Check<'_> {
    pub(super) async fn inspect_adopted(&mut self) -> Result<(), String> {
        let (node, image) = (&self.mirrors.node, self.image.clone());
        let (mut adopted, mut led) = (Vec::new(), Led::new());
        for ((name, partition), source_leader, wanted) in &self.partitions {
            let topic = image.topic(name).filter(|it| image.mirrored(it.id).is_none());
            let Some((topic, state)) = topic.and_then(|it| Some((it, it.partition(*partition)?)))
            else {
                continue;
            };
            let id = TopicPartition { topic_id: topic.id, partition: *partition };
            adopted.push((id, *source_leader, wanted.clone()));
            if let Some(leader) = state.leader {
                led.entry(leader).or_default().push(id);
            }
        }
        let stable = local_ends(node, &led, Isolation::ReadCommitted).await;
        let ends = local_ends(node, &led, Isolation::ReadUncommitted).await;
        let source_ends = self.client.limits(&adopted, Limit::HighWatermark).await?;
        let deadline = Instant::now() + SAMPLING_TIME;
        for (id, source_leader, wanted) in adopted {
            let (Some(stable), Some(&end), Ok(source_end)) =
                (stable.get(&id), ends.get(&id), &source_ends[&id])
            else {
                note(&mut self.warnings, &wanted.topic, UNINSPECTED);
                continue;
            };
            if *stable < end {
                // The source's marker would decide its records, whatever its producer is told here.
                let finding = "has an open transaction here; wait for its timeout, or end it with \
                               `tidemark txn abort`";
                note(&mut self.blockers, &wanted.topic, finding);
            }
            let verdict = match end {
                0 => Some(Ok(())),
                _ if *source_end < end => Some(Err(Halt::Diverged(*source_end))),
                _ => self.continues(id, end, source_leader, wanted.clone(), deadline).await?,
            };
            match verdict {
                Some(Ok(())) => {}
                Some(Err(_)) => {
                    self.topics.entry(wanted.topic.clone()).and_modify(|it| it.is_stopped = true);
                    let finding = "the source does not continue the records that it has here, so its \
                                   copy will stop; check that the source is the cluster in use";
                    note(&mut self.warnings, &wanted.topic, finding);
                }
                None => note(&mut self.warnings, &wanted.topic, UNINSPECTED),
            }
        }
        Ok(())
    }

    /// Takes the first step of a copy. `None`: one of the two logs could not be read in time.
    async fn continues(
        &mut self,
        id: TopicPartition,
        end: Offset,
        source_leader: i32,
        mut wanted: Wanted,
        deadline: Instant,
    ) -> Result<Option<Result<(), Halt>>, String> {
        let reading = timeout(LEADER_TIMEOUT, last_batch(self.mirrors, id, end));
        let last = if Instant::now() < deadline { reading.await.ok().flatten() } else { None };
        let Some(last) = last.filter(|it| it.record_count > 0) else { return Ok(None) };
        let mut copy = PartitionCopy::new(end, Some(last));
        wanted.offset = copy.fetch_offset(wanted.leader_epoch);
        let fetched = fetch::one(&mut self.client, source_leader, &wanted, 1, deadline).await?;
        let Some(Ok(fetched)) = fetched else { return Ok(None) };
        let config = self.image.topic_by_id(id.topic_id).map(|topic| topic.config);
        let compacted = config.filter(|config| config.cleanup_policy.compact);
        let standing = Standing::new(None, compacted.map(|config| config.delete_retention_ms));
        let now_ms = self.mirrors.node.clock.wall_ms();
        let planned = copy.fetched(wanted.leader_epoch, fetched, (now_ms, now_ms), standing);
        Ok((planned.is_err() || copy.is_verified_in(wanted.leader_epoch))
            .then(|| planned.map(drop)))
    }
}

/// The ends that consumers see. The partitions of a leader that does not respond are missing.
async fn local_ends(
    node: &Node,
    led: &Led,
    isolation: Isolation,
) -> BTreeMap<TopicPartition, Offset> {
    let own = |id: &TopicPartition| {
        let view = node.partitions.get(*id)?;
        let end = view.latest_offset().ok()?;
        Some((
            *id,
            if isolation == Isolation::ReadCommitted { view.last_stable_offset() } else { end },
        ))
    };
    let latest = |id: &TopicPartition| ListOffsetsPartition {
        partition: *id,
        leader_epoch: None,
        query: OffsetQuery::Latest,
        timestamp_ms: 0,
    };
    let mut ends = BTreeMap::new();
    for (&leader, ids) in led {
        if leader == node.id {
            ends.extend(ids.iter().filter_map(own));
            continue;
        }
        for some in ids.chunks(REQUEST_PARTITIONS_MAX) {
            let request =
                ListOffsetsRequest { partitions: some.iter().map(latest).collect(), isolation };
            let response = node.control.peers().ask(leader, &request, LEADER_TIMEOUT).await;
            let listed = some.iter().zip(response.into_iter().flat_map(|(it, _)| it.partitions));
            ends.extend(listed.filter_map(|(id, listed)| Some((*id, listed.ok()?.offset))));
        }
    }
    ends
}

async fn last_batch(mirrors: &Mirrors, id: TopicPartition, end: Offset) -> Option<BatchHeader> {
    let (node, offset) = (&mirrors.node, end - 1);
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
