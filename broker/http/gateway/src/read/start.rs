//! Finds the offsets at which a read starts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tidemark_client::{Admin, OffsetSpec};
use tidemark_formats::position::{Extent, Point};
use tidemark_protocol::{
    ErrorCode, Offset, PartitionIndex, TopicPartition, limits::REQUEST_PARTITIONS_MAX,
    messages::TopicMetadata,
};

use crate::{
    ApiError,
    cursor::{Cursor, PartitionKey},
    describe,
};

const TOPICS_MAX: usize = 100;
/// How long a partition without a leader may delay the resumption of a stream.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// What a request says about its start. Empty strings are absent options.
#[derive(Debug, Default)]
pub(crate) struct Start {
    pub(crate) topics: Vec<String>,
    pub(crate) partitions: Vec<PartitionIndex>,
    pub(crate) from: String,
    pub(crate) cursor: String,
    pub(crate) group: String,
}

pub(crate) fn parse_point(text: &str) -> Result<Point, ApiError> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the gateway is a client, and is never simulated"
    )]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = now.as_millis().try_into().unwrap_or(i64::MAX);
    Point::parse(text, now_ms).map_err(|_| {
        ApiError::invalid(format!(
            "{text:?} is not a position; use start, end, an offset, -10, @-1h or @2026-02-14T10:30:00Z"
        ))
    })
}

impl Start {
    pub(super) fn point(&self) -> Result<Point, ApiError> {
        if self.from.is_empty() { Ok(Point::Start) } else { parse_point(&self.from) }
    }

    /// The topics, all of which exist.
    pub(super) async fn metadata(&self, admin: &Admin) -> Result<Vec<TopicMetadata>, ApiError> {
        if !(1..=TOPICS_MAX).contains(&self.topics.len()) {
            return Err(ApiError::invalid(format!("a read needs 1 to {TOPICS_MAX} topics")));
        }
        let missing = |found: &[TopicMetadata]| {
            self.topics.iter().find(|name| found.iter().all(|topic| topic.name != **name))
        };
        let mut found = admin.metadata(Some(self.topics.clone())).await?.topics;
        if missing(&found).is_some() {
            // The controller is the first to know a new topic.
            found = admin.newest_metadata(Some(self.topics.clone())).await?.topics;
        }
        missing(&found).map_or(Ok(found), |name| Err(ApiError::unknown_topic(name)))
    }

    /// For each partition, the first of these that exists: the cursor's offset, the group's, and `from`.
    pub(crate) async fn resolve(&self, admin: &Admin) -> Result<Cursor, ApiError> {
        let (mut point, topics) = (self.point()?, self.metadata(admin).await?);
        let mut cursor = Cursor { is_partial: !self.partitions.is_empty(), ..Cursor::default() };
        if !self.cursor.is_empty() {
            cursor = self.continued(&topics)?;
            // All records of a partition that was added since are new to the reader.
            point = Point::Start;
        }
        cursor.topics = topics.iter().map(|topic| (topic.name.as_str().into(), topic.id)).collect();
        if !self.group.is_empty() {
            cursor.group.clone_from(&self.group);
        }
        if cursor.is_partial && !self.cursor.is_empty() {
            return Ok(cursor);
        }
        let mut missing = self.keys(&topics)?;
        missing.retain(|key| !cursor.offsets.contains_key(key));
        let committed = committed(admin, &cursor, &missing).await?;
        let is_new = |key: &&PartitionKey| !committed.contains_key(*key);
        let new: Vec<_> = missing.iter().filter(is_new).cloned().collect();
        cursor.offsets.extend(offsets_at(admin, new, point).await?);
        // As a member of a group does, continue at the start if retention has passed the commit.
        let starts = offsets_at(admin, committed.keys().cloned().collect(), Point::Start).await?;
        cursor
            .offsets
            .extend(starts.into_iter().map(|(it, start)| (it.clone(), start.max(committed[&it]))));
        Ok(cursor)
    }

    fn continued(&self, topics: &[TopicMetadata]) -> Result<Cursor, ApiError> {
        let cursor = Cursor::parse(&self.cursor)?;
        for (name, id) in &cursor.topics {
            let Some(topic) = topics.iter().find(|topic| *topic.name == **name) else {
                return Err(ApiError::invalid(format!("the cursor belongs to the topic {name:?}")));
            };
            if topic.id != *id {
                let message =
                    format!("topic {name:?} was deleted and created again; read with `from`");
                return Err(ApiError::new(ErrorCode::OffsetOutOfRange, message));
            }
        }
        Ok(Cursor { member: None, sent: 0, ..cursor })
    }

    fn keys(&self, topics: &[TopicMetadata]) -> Result<BTreeSet<PartitionKey>, ApiError> {
        let mut keys = BTreeSet::new();
        for topic in topics {
            let (name, count) = (Arc::<str>::from(topic.name.as_str()), topic.partitions.len());
            if let Some(wrong) = self.partitions.iter().find(|it| **it as usize >= count) {
                return Err(ApiError::invalid(format!(
                    "topic {name:?} has no partition {wrong}: it has {count}"
                )));
            }
            let chosen = self.partitions.iter().copied();
            let all = (0..).take(if self.partitions.is_empty() { count } else { 0 });
            keys.extend(chosen.chain(all).map(|partition| (Arc::clone(&name), partition)));
            if keys.len() > REQUEST_PARTITIONS_MAX {
                let message =
                    format!("a read can have {REQUEST_PARTITIONS_MAX} partitions; choose some");
                return Err(ApiError::invalid(message));
            }
        }
        Ok(keys)
    }
}

/// Fails if the records at the cursor have been deleted. A stream would find that out too, but only
/// after its status 200, which makes a browser reconnect forever. So an unknown start is no error.
pub(super) async fn check_retained(admin: &Admin, cursor: &Cursor) -> Result<(), ApiError> {
    let partitions: Vec<_> = cursor.offsets.keys().map(|(topic, it)| (&**topic, *it)).collect();
    let admin = admin.clone().with_timeout(START_TIMEOUT);
    let starts = describe::offsets(&admin, &partitions, OffsetSpec::Earliest).await;
    let mut starts = cursor.offsets.iter().zip(starts.unwrap_or_default());
    match starts.find(|((_, next), start)| start.as_ref().is_ok_and(|it| it.offset > **next)) {
        Some((((topic, partition), next), _)) => Err(ApiError::deleted(topic, *partition, *next)),
        None => Ok(()),
    }
}

/// The committed offsets of the cursor's group, if it has one.
pub(super) async fn committed(
    admin: &Admin,
    cursor: &Cursor,
    keys: &BTreeSet<PartitionKey>,
) -> Result<BTreeMap<PartitionKey, Offset>, ApiError> {
    let mut offsets = BTreeMap::new();
    if cursor.group.is_empty() || keys.is_empty() {
        return Ok(offsets);
    }
    let id = |(topic, partition): &PartitionKey| TopicPartition {
        topic_id: cursor.topics[topic],
        partition: *partition,
    };
    let fetched = admin.stable_offsets(&cursor.group, keys.iter().map(id).collect()).await?;
    for (key, fetched) in keys.iter().zip(fetched) {
        offsets.extend(fetched.outcome?.map(|it| (key.clone(), it.offset)));
    }
    Ok(offsets)
}

async fn offsets_at(
    admin: &Admin,
    keys: Vec<PartitionKey>,
    point: Point,
) -> Result<Vec<(PartitionKey, Offset)>, ApiError> {
    // An offset within an open transaction exists, and the read waits there.
    let uncommitted = admin.clone().with_isolation(tidemark_client::Isolation::ReadUncommitted);
    let admin = if matches!(point, Point::At(_) | Point::Plus(_)) { &uncommitted } else { admin };
    // The end does not depend on the start, which a leader may not know while its bucket is unavailable.
    let lowest = if point == Point::End { OffsetSpec::Latest } else { OffsetSpec::Earliest };
    let mut specs = vec![lowest, OffsetSpec::Latest];
    specs.extend(point.time().map(OffsetSpec::Timestamp));
    let partitions: Vec<_> = keys.iter().map(|(topic, index)| (&**topic, *index)).collect();
    let mut columns = Vec::new();
    for spec in specs {
        let listed = describe::offsets(admin, &partitions, spec).await?;
        let offsets = listed.into_iter().map(|it| it.map(|it| it.offset));
        columns.push(offsets.collect::<Result<Vec<_>, _>>()?);
    }
    let resolve = |(row, key)| {
        let column = |at: usize| columns.get(at).map(|offsets: &Vec<Offset>| offsets[row]);
        let (start, end) = (column(0).unwrap_or(0), column(1).unwrap_or(0));
        (key, point.resolve(&Extent { start, end, from_time: None, to_time: None }, column(2)))
    };
    Ok(keys.into_iter().enumerate().map(resolve).collect())
}
