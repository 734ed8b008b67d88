//! Consumer groups: their lag, their members and the history of their offset changes.

use std::{collections::BTreeMap, sync::Arc};

use axum::extract::Query;
use serde::{Deserialize, Serialize};
use tidemark_client::{
    Admin, AdminError,
    protocol::{
        TopicId, TopicPartition,
        messages::{
            GroupLag, GroupSeek, GroupState, GroupSummary, MemberDescription, OffsetChange,
            Operation, RemovalReason, ResourceKind, STREAMS,
        },
        queue::SHARE,
    },
};
use tidemark_formats::lag_causes::{self, Cause};
use tidemark_gateway::describe::{state_name, topic_names};

use crate::{
    Level,
    failure::{Outcome, respond},
    session::Session,
};

#[derive(Serialize)]
struct List {
    groups: Vec<Listed>,
    /// Whether every coordinator has listed its groups.
    is_complete: bool,
}

#[derive(Serialize)]
struct Listed {
    name: String,
    state: &'static str,
    members: u32,
    /// `None`: it could not be found out in time.
    lag: Option<Sum>,
}

/// The lag of all partitions of a group.
#[derive(Debug, Serialize)]
struct Sum {
    /// Whether the lag of some partitions is unknown, so that the sums are lower bounds.
    is_partial: bool,
    records: u64,
    /// Age of the oldest unread record.
    age_ms: u64,
    /// Deleted before they were read.
    lost_records: u64,
    /// Until retention may delete unread records.
    deleted_in_ms: Option<u64>,
}

impl From<GroupSummary> for Sum {
    fn from(summary: GroupSummary) -> Self {
        let GroupSummary { is_partial, records, age_ms, lost_records, deleted_in_ms, .. } = summary;
        Self { is_partial, records, age_ms, lost_records, deleted_in_ms }
    }
}

pub(crate) async fn list(session: Session) -> Outcome {
    let (list, mut summaries) = session.admin().await?.summarize_groups(None).await?;
    let is_complete = list.unavailable.is_empty() && list.unreachable.is_empty();
    let listed = list.groups.into_iter().map(|group| Listed {
        lag: summaries.remove(&group.group).map(Sum::from),
        name: group.group,
        state: state_name(group.state),
        members: group.members,
    });
    respond(&List { groups: listed.collect(), is_complete })
}

#[derive(Serialize)]
struct Readers {
    groups: Vec<Reader>,
    /// Whether every group was asked.
    is_complete: bool,
}

/// A group that reads a topic.
#[derive(Serialize)]
struct Reader {
    name: String,
    state: &'static str,
    /// In this topic.
    lag: Sum,
}

/// The groups that have committed offsets of a topic, or whose members read it.
pub(crate) async fn readers(session: Session, Query(query): Query<Name>) -> Outcome {
    let admin = session.admin().await?;
    let topics = admin.metadata(Some(vec![query.name])).await?.topics;
    let id = topics.first().map_or(TopicId::ZERO, |topic| topic.id);
    let (list, mut summaries) = admin.summarize_groups(Some(id)).await?;
    let mut is_complete = list.unavailable.is_empty() && list.unreachable.is_empty();
    let mut groups = Vec::new();
    for group in list.groups {
        let summary = summaries.remove(&group.group);
        is_complete &= summary.is_some();
        if let Some(summary) = summary.filter(|it| it.has_partitions) {
            let state = state_name(group.state);
            groups.push(Reader { name: group.group, state, lag: summary.into() });
        }
    }
    respond(&Readers { groups, is_complete })
}

#[derive(Deserialize)]
pub(crate) struct Name {
    pub(crate) name: String,
}

#[derive(Serialize)]
struct Described {
    name: String,
    state: &'static str,
    coordinator: u32,
    is_share_group: bool,
    is_streams_group: bool,
    /// Whether it is a Streams group whose topics are missing or wrongly partitioned.
    awaits_topics: bool,
    offers: Offers,
    members: Vec<Member>,
    partitions: Vec<PartitionLag>,
    lag: Sum,
    causes: Vec<Cause>,
    seeks: Vec<Seek>,
    /// Former members, newest first.
    removals: Vec<Removal>,
}

/// The actions that the page offers.
#[derive(Serialize)]
struct Offers {
    /// Resetting offsets, and redriving jobs.
    change: bool,
}

#[derive(Serialize)]
struct Member {
    id: String,
    client_id: String,
    host: String,
    partitions: usize,
}

#[derive(Serialize)]
struct Removal {
    member: String,
    client_id: String,
    reason: &'static str,
    at_ms: i64,
}

#[derive(Serialize)]
struct PartitionLag {
    topic: String,
    partition: u32,
    committed: Option<u64>,
    end: Option<u64>,
    records: Option<u64>,
    age_ms: Option<u64>,
    drained_in_ms: Option<u64>,
    deleted_in_ms: Option<u64>,
    lost_records: Option<u64>,
    member: Option<String>,
    error: Option<String>,
}

/// A change of offsets, with the topics' names.
#[derive(Serialize)]
pub(crate) struct Seek {
    id: Option<u64>,
    at_ms: i64,
    by: String,
    undo_of: Option<u64>,
    changes: Vec<Change>,
}

#[derive(Serialize)]
struct Change {
    topic: String,
    partition: u32,
    before: Option<u64>,
    after: Option<u64>,
}

pub(crate) async fn show(session: Session, Query(query): Query<Name>) -> Outcome {
    let admin = session.admin().await?;
    let group = admin.describe_group(&query.name).await?;
    let lags = admin.group_lag(&query.name).await?;
    let causes = lag_causes::find(&admin, &group, &lags).await;
    let seeks = admin.seek_history(&query.name).await?;
    let changed = seeks.iter().flat_map(|seek| &seek.changes).map(|change| change.partition);
    let partitions = lags.iter().map(|lag| lag.partition).chain(changed);
    let names = Names::of(&admin, partitions).await?;
    let member = |member: MemberDescription| Member {
        partitions: member.assigned.len(),
        id: member.member,
        client_id: member.client_id,
        host: member.host,
    };
    let removals = group.removals.into_iter().rev().map(|removal| Removal {
        member: removal.member,
        client_id: removal.client_id,
        reason: reason(removal.reason),
        at_ms: removal.at_ms,
    });
    let mut partitions: Vec<_> = lags.iter().map(|lag| partition(lag, &names)).collect();
    partitions
        .sort_by(|left, right| (&left.topic, left.partition).cmp(&(&right.topic, right.partition)));
    let is_streams_group = !group.is_classic && group.protocol.as_deref() == Some(STREAMS);
    let change =
        session.offers(Level::Write, Operation::Read, ResourceKind::Group, Some(&query.name));
    respond(&Described {
        offers: Offers { change },
        is_streams_group,
        awaits_topics: is_streams_group && group.state == GroupState::PreparingRebalance,
        name: group.group,
        state: state_name(group.state),
        coordinator: group.coordinator,
        is_share_group: !group.is_classic && group.protocol.as_deref() == Some(SHARE),
        members: group.members.into_iter().map(member).collect(),
        lag: GroupSummary::of(&lags, None).into(),
        causes,
        partitions,
        seeks: seeks.into_iter().rev().map(|seek| names.seek(seek)).collect(),
        removals: removals.collect(),
    })
}

fn reason(reason: RemovalReason) -> &'static str {
    match reason {
        RemovalReason::Left => "left",
        RemovalReason::MissedProcessingDeadline => "did not poll in time",
        RemovalReason::SessionTimedOut => "session timed out",
        RemovalReason::MissedRebalanceDeadline => "did not release its partitions in time",
        RemovalReason::Kicked => "removed by an operator",
        RemovalReason::Replaced => "replaced by a member with the same instance ID",
    }
}

fn partition(one: &GroupLag, names: &Names) -> PartitionLag {
    let lag = one.lag.as_ref().ok();
    PartitionLag {
        topic: names.get(one.partition),
        partition: one.partition.partition,
        committed: one.committed,
        end: lag.map(|lag| lag.high_watermark),
        records: lag.map(|lag| lag.records),
        age_ms: lag.map(|lag| lag.age_ms),
        drained_in_ms: one.drained_in_ms,
        deleted_in_ms: lag.and_then(|lag| lag.deleted_in_ms),
        lost_records: lag.map(|lag| lag.lost_records),
        member: one.member.clone(),
        error: one.lag.as_ref().err().map(ToString::to_string),
    }
}

/// Names of topics by their ids.
pub(crate) struct Names(BTreeMap<TopicId, Arc<str>>);

impl Names {
    pub(crate) async fn of(
        admin: &Admin,
        partitions: impl Iterator<Item = TopicPartition>,
    ) -> Result<Self, AdminError> {
        Ok(Self(topic_names(admin, partitions.collect()).await?))
    }

    pub(crate) fn get(&self, partition: TopicPartition) -> String {
        let id = partition.topic_id;
        self.0.get(&id).map_or_else(|| format!("{id} (deleted)"), ToString::to_string)
    }

    pub(crate) fn seek(&self, seek: GroupSeek) -> Seek {
        let change = |change: OffsetChange| Change {
            topic: self.get(change.partition),
            partition: change.partition.partition,
            before: change.before,
            after: change.after,
        };
        let changes = seek.changes.into_iter().map(change).collect();
        Seek { id: seek.id, at_ms: seek.at_ms, by: seek.by, undo_of: seek.undo_of, changes }
    }
}
