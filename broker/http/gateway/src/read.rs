//! Reads records once, and commits cursors.

mod feed;
mod member;
mod start;
mod stream;
mod unpack;

use std::{sync::Arc, time::Duration};

use tidemark_client::{Consumer, ConsumerConfig, Isolation, Position};
use tidemark_formats::schemas::Decoder;
use tidemark_protocol::{
    PartitionIndex, TopicPartition,
    messages::{OffsetToCommit, Operation, ResourceKind},
};
use tokio::time::Instant;

use self::feed::{Feed, Limits};
pub(crate) use self::{
    feed::Delivered,
    start::{Start, parse_point},
    stream::{Acks, Event, Pace},
    unpack::{Unpacked, detach},
};
use crate::{
    ApiError, Call,
    cursor::Cursor,
    messages::FetchRequest,
    produce::RECORDS_MAX,
    sessions::{Session, lock},
};

const DEFAULT_RECORDS: usize = 500;
const DEFAULT_BYTES: usize = 1 << 20;
/// With one more record of a topic's default size, a response stays below gRPC's usual limit of 4 MiB.
const BYTES_MAX: usize = 2 << 20;
pub(crate) const WAIT_MAX: Duration = Duration::from_mins(1);
const PREFETCH_BYTES: u32 = 256 << 10;
/// How long a read waits for records that are known to exist.
const KNOWN_WAIT: Duration = Duration::from_secs(2);
/// The same for further records, once it has some.
const MORE_WAIT: Duration = Duration::from_millis(100);
/// The position also moves past aborted records, which no poll returns.
const POLL_WAIT: Duration = Duration::from_millis(100);
const CONSUMERS_KEPT: usize = 16;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

fn isolation(read_uncommitted: bool) -> Isolation {
    if read_uncommitted { Isolation::ReadUncommitted } else { Isolation::ReadCommitted }
}

fn consumer_config(prefetch_bytes: u32, read_uncommitted: bool) -> ConsumerConfig {
    let (response_bytes, isolation) = (prefetch_bytes / 2, isolation(read_uncommitted));
    ConsumerConfig { prefetch_bytes, response_bytes, isolation, ..ConsumerConfig::default() }
}

/// 0 is the default.
fn bounded(asked: u32, default: usize, max: usize) -> usize {
    if asked == 0 { default } else { (asked as usize).min(max) }
}

async fn assign(consumer: &mut Consumer, cursor: &Cursor) -> Result<(), ApiError> {
    let offsets: Vec<_> = cursor.offsets.clone().into_iter().collect();
    let positions =
        offsets.into_iter().map(|((topic, it), next)| (topic, it, Position::Offset(next)));
    Ok(consumer.add(positions.collect::<Vec<_>>()).await?)
}

impl Call {
    /// Returns records and the cursor after them.
    pub(crate) async fn fetch(
        &self,
        request: FetchRequest,
    ) -> Result<(Vec<Delivered>, String), ApiError> {
        let FetchRequest { topic, partitions, from, cursor, group, .. } = request;
        let start = Start { topics: vec![topic], partitions, from, cursor, group };
        self.require_read(&start)?;
        let (_memory, session) =
            (self.reserve(2 * PREFETCH_BYTES as usize)?, self.session().await?);
        let admin = session.admin_of_group(&start.group);
        let admin = admin.with_isolation(isolation(request.read_uncommitted));
        let cursor = start.resolve(&admin).await?;
        let is_shared = !request.read_uncommitted;
        let kept = is_shared.then(|| lock(&session.consumers).pop()).flatten();
        let config = consumer_config(PREFETCH_BYTES, request.read_uncommitted);
        let mut consumer = kept.unwrap_or_else(|| session.client.consumer(config));
        assign(&mut consumer, &cursor).await?;
        let mut feed = self.feed(&session, cursor, request.decode);
        let limits = Limits {
            records: bounded(request.max_records, DEFAULT_RECORDS, RECORDS_MAX),
            bytes: bounded(request.max_bytes, DEFAULT_BYTES, BYTES_MAX),
        };
        let wait = Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
        let records = tokio::select! {
            biased;
            failure = self.caller.ended() => return Err(failure.into()),
            records = Box::pin(gather(&mut consumer, &mut feed, limits, wait)) => records?,
        };
        consumer.assign::<&str>([]).await?;
        let mut consumers = lock(&session.consumers);
        if is_shared && consumers.len() < CONSUMERS_KEPT {
            consumers.push(consumer);
        }
        Ok((records, feed.cursor.text()))
    }

    pub(crate) async fn commit(&self, cursor: &str) -> Result<(), ApiError> {
        let Cursor { topics, offsets, group, member, .. } = Cursor::parse(cursor)?;
        if group.is_empty() {
            return Err(ApiError::invalid(
                "the cursor has no group to commit to; read with `group`",
            ));
        }
        self.caller.require(Operation::Read, ResourceKind::Group, &group)?;
        let offset =
            |((topic, partition), offset): ((Arc<str>, PartitionIndex), _)| OffsetToCommit {
                partition: TopicPartition { topic_id: topics[&topic], partition },
                offset,
                leader_epoch: None,
                metadata: String::new(),
            };
        let offsets = offsets.into_iter().map(offset).collect();
        let admin = self.session().await?.admin_of_group(&group).with_timeout(COMMIT_TIMEOUT);
        let outcomes = admin.commit_offsets_as(&group, member, offsets).await?;
        Ok(outcomes.into_iter().collect::<Result<(), _>>()?)
    }

    fn require_read(&self, start: &Start) -> Result<(), ApiError> {
        for topic in &start.topics {
            self.caller.require(Operation::Read, ResourceKind::Topic, topic)?;
        }
        if !start.group.is_empty() {
            self.caller.require(Operation::Read, ResourceKind::Group, &start.group)?;
        }
        Ok(())
    }

    fn feed(&self, session: &Session, cursor: Cursor, decode: bool) -> Feed {
        let decoder =
            decode.then(|| Decoder::new(Arc::clone(&self.shared.schemas), session.admin()));
        Feed::new(self.clone(), cursor, decoder)
    }
}

/// Reads up to the limits or to the current end. At the end it waits for the first new records.
async fn gather(
    consumer: &mut Consumer,
    feed: &mut Feed,
    mut limits: Limits,
    wait: Duration,
) -> Result<Vec<Delivered>, ApiError> {
    let (began, ends) = (Instant::now(), consumer.end_offsets().await?);
    let (mut records, mut moved_at) = (Vec::new(), Instant::now());
    while !limits.is_reached() {
        let is_behind =
            ends.iter().any(|(topic, it, end)| consumer.position(topic, *it) < Some(*end));
        let (until, poll_wait) = match (records.is_empty(), is_behind) {
            (true, true) => ((began + wait).max(moved_at + KNOWN_WAIT), POLL_WAIT),
            (true, false) => (began + wait, WAIT_MAX),
            (false, true) => (moved_at + MORE_WAIT, POLL_WAIT),
            (false, false) => break,
        };
        let Some(left) = until.checked_duration_since(Instant::now()) else { break };
        feed.push(consumer.poll_batches(left.min(poll_wait)).await?);
        let taken = feed.take(&mut limits).await?;
        feed.catch_up(|topic, partition| consumer.position(topic, partition));
        if !taken.is_empty() {
            moved_at = Instant::now();
        }
        records.extend(taken);
    }
    Ok(records)
}
