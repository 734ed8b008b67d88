//! Lists and describes groups.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tidemark_coordinator::groups::{self, GroupRequest, GroupResponse, record};
use tidemark_node::coordinators::{
    groups::{assigned, subscribed},
    topics::GROUPS,
};
use tidemark_protocol::{
    Failure, PartitionIndex, TopicPartition,
    kafka::streams::TaskIds,
    messages::{
        DescribeGroupRequest, DescribeGroupResponse, DescribeTasksRequest, DescribeTasksResponse,
        GroupListing, ListGroupsRequest, ListGroupsResponse, MemberDescription, MemberRemoval,
        MemberState, MemberTasks, Operation, UnavailableGroups,
    },
};

use super::{QUESTION_TIMEOUT_MS, ask, partition_of_group, wrong_answer};
use crate::{Guarded, group as named, topic};

/// Most missing topics that are named for one member.
const MISSING_TOPICS_MAX: usize = 10;

pub async fn list_groups(
    broker: Guarded,
    _: ListGroupsRequest,
) -> Result<ListGroupsResponse, Failure> {
    let Listings { groups, partitions, unavailable } = listings(&broker).await?;
    let groups = groups.into_iter().map(list).collect();
    Ok(ListGroupsResponse { groups, unavailable, partitions })
}

/// The groups of all coordinators on a broker, as far as the caller may see them.
#[derive(Default)]
pub struct Listings {
    /// Sorted by name.
    pub groups: Vec<groups::GroupListing>,
    /// Partitions of the internal topic that these groups belong to.
    partitions: Vec<PartitionIndex>,
    /// Coordinators that cannot list their groups now.
    pub unavailable: Vec<UnavailableGroups>,
}

pub async fn listings(broker: &Guarded) -> Result<Listings, Failure> {
    let image = broker.image();
    let topic = image.topic(GROUPS);
    let led = topic.into_iter().flat_map(|topic| {
        let all = topic.partitions.iter().zip(0..);
        let led = all.filter(|(partition, _)| partition.leader == Some(broker.id));
        led.map(|(_, partition)| TopicPartition { topic_id: topic.id, partition })
    });
    let asked = led.map(async |id| {
        (id, broker.coordinators.groups.ask(id.partition, GroupRequest::ListGroups).await)
    });
    let mut listings = Listings::default();
    for (partition, answer) in join_all(asked).await {
        match answer {
            Ok(GroupResponse::ListGroups(listed)) => {
                listings.partitions.push(partition.partition);
                listings.groups.extend(listed);
            }
            Ok(other) => return Err(wrong_answer(&other)),
            Err(failure) => listings.unavailable.push(UnavailableGroups { partition, failure }),
        }
    }
    listings.groups.retain(|listed| {
        broker.may_here_or_everywhere(&image, Operation::Describe, named(&listed.group))
    });
    listings.groups.sort_by(|left, right| left.group.cmp(&right.group));
    Ok(listings)
}

fn list(listing: groups::GroupListing) -> GroupListing {
    GroupListing {
        group: listing.group,
        state: listing.state,
        is_classic: listing.is_classic,
        members: count(listing.members),
    }
}

pub async fn describe_group(
    broker: Guarded,
    request: DescribeGroupRequest,
) -> Result<DescribeGroupResponse, Failure> {
    let described = description(&broker, &request.group, QUESTION_TIMEOUT_MS).await?;
    let now_ms = broker.clock.monotonic_ms();
    let image = broker.image();
    // Whether a topic exists is a secret of those who may describe it.
    let is_missing = |name: &String| {
        image.topic(image.real_name(name)).is_none()
            && broker.may(&image, Operation::Describe, topic(name))
    };
    let members = described.members.into_iter().map(|member| {
        let subscribed = subscribed(&described.protocol_type, &member);
        let missing_topics =
            subscribed.into_iter().filter(is_missing).take(MISSING_TOPICS_MAX).collect();
        MemberDescription { missing_topics, ..describe(member, now_ms) }
    });
    Ok(DescribeGroupResponse {
        group: described.group,
        state: described.state,
        is_classic: described.is_classic,
        epoch: described.epoch,
        protocol: described.protocol,
        coordinator: broker.id,
        members: members.collect(),
        removals: described.removals.into_iter().map(removal).collect(),
    })
}

pub async fn describe_tasks(
    broker: Guarded,
    request: DescribeTasksRequest,
) -> Result<DescribeTasksResponse, Failure> {
    let group = request.group;
    let partition = partition_of_group(&broker, Operation::Describe, &group)?;
    let described = broker.coordinators.describe_streams(&group).await?;
    let problem = broker.coordinators.groups.visit(partition, move |it| it.streams_problem(&group));
    let (mut response, problem, image) =
        (DescribeTasksResponse::default(), problem.await?, broker.image());
    let may_see = |name| broker.may(&image, Operation::Describe, topic(name));
    let sees_all = described.topology.as_ref().is_none_or(|it| it.topics().all(may_see));
    let hidden = "its topics are missing or wrongly partitioned; their names require `describe` on all of them";
    response.problem = problem.map(|detail| if sees_all { detail } else { hidden.to_owned() });
    let names = |tasks: &[TaskIds]| -> Vec<String> {
        let all = tasks.iter().flat_map(|it| it.partitions.iter().map(move |at| (it, at)));
        all.map(|(tasks, partition)| format!("{}_{partition}", tasks.subtopology_id)).collect()
    };
    for member in described.members {
        let mut tasks = MemberTasks::default();
        (tasks.active, tasks.standby) =
            (names(&member.assignment.active), names(&member.assignment.standby));
        tasks.member = member.member_id;
        response.members.push(tasks);
    }
    Ok(response)
}

/// Describes one group, as its coordinator sees it, without topics that the caller may not see.
pub async fn description(
    broker: &Guarded,
    group: &str,
    timeout_ms: u32,
) -> Result<groups::GroupDescription, Failure> {
    let mut described = whole_description(broker, group, timeout_ms).await?;
    let image = broker.image();
    for member in &mut described.members {
        for partitions in [&mut member.assigned, &mut member.revoking, &mut member.target] {
            partitions.retain(|id| broker.may_see(&image, *id));
        }
    }
    Ok(described)
}

/// Like [`description`], with the partitions that the caller must not be shown.
pub(super) async fn whole_description(
    broker: &Guarded,
    group: &str,
    timeout_ms: u32,
) -> Result<groups::GroupDescription, Failure> {
    let asked = GroupRequest::DescribeGroup { group: group.to_owned() };
    match ask(broker, Operation::Describe, group, timeout_ms, asked).await? {
        GroupResponse::DescribeGroup(mut described) => {
            let image = broker.image();
            for member in described.members.iter_mut().filter(|_| described.is_classic) {
                let (kind, assignment) = (&described.protocol_type, &member.classic_assignment);
                member.assigned = assigned(&image, kind, assignment);
            }
            Ok(described)
        }
        other => Err(wrong_answer(&other)),
    }
}

fn describe(member: groups::MemberDescription, now_ms: u64) -> MemberDescription {
    let list = |partitions: BTreeSet<TopicPartition>| partitions.into_iter().collect();
    let left = |deadline_ms: Option<u64>| deadline_ms.map(|at_ms| at_ms.saturating_sub(now_ms));
    MemberDescription {
        state: match member.state {
            _ if member.is_away => MemberState::Away,
            record::MemberState::Stable => MemberState::Stable,
            record::MemberState::Unrevoked => MemberState::Revoking,
            record::MemberState::Unreleased => MemberState::Waiting,
        },
        member: member.member,
        instance: member.instance,
        client_id: member.client_id,
        host: member.host,
        epoch: member.epoch,
        assigned: list(member.assigned),
        revoking: list(member.revoking),
        target: list(member.target),
        missing_topics: Vec::new(),
        session_left_ms: left(member.session_deadline_ms),
        revocation_left_ms: left(member.revocation_deadline_ms),
    }
}

fn removal(removal: groups::Removal) -> MemberRemoval {
    MemberRemoval {
        member: removal.member,
        instance: removal.instance,
        client_id: removal.client_id,
        host: removal.host,
        reason: removal.reason,
        at_ms: removal.at_ms,
    }
}

fn count(members: usize) -> u32 {
    u32::try_from(members).unwrap_or(u32::MAX)
}
