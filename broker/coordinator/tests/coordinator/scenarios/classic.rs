//! Requests of the classic protocol. `wants=a,b owned=a/0` is a Kafka consumer's subscription, and
//! `assign=m:a/0+a/1+data` is a Kafka assignment with user data from the leader. Other metadata and
//! assignments are text.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidemark_coordinator::groups::{
    ClassicHeartbeat, GroupRequest, GroupResponse, JoinGroup, LeaveGroup, LeavingMember, SyncGroup,
};
use tidemark_protocol::{
    TopicPartition,
    kafka::{
        StrBytes, decode_assignment, decode_subscription, encode_embedded,
        messages::{
            ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicName,
            consumer_protocol_assignment, consumer_protocol_subscription,
        },
    },
};

use super::{
    groups::GROUP,
    words::{Words, partition},
};

/// The version in which the members of a scenario encode.
const VERSION: i16 = 1;

pub(crate) fn request(words: &Words<'_>) -> Option<GroupRequest> {
    let (group, member) = (GROUP.to_owned(), words.name.to_owned());
    let instance = words.text("instance");
    let generation = words.number("generation").unwrap_or(-1);
    Some(match words.verb {
        "join_group" => GroupRequest::JoinGroup(JoinGroup {
            group,
            member,
            new_member: words.text("new").unwrap_or_default(),
            require_known_member: words.has("known"),
            instance,
            client_id: String::new(),
            host: String::new(),
            session_timeout_ms: words.number("session").unwrap_or(1_000),
            rebalance_timeout_ms: words.number("rebalance").unwrap_or(500),
            protocol_type: words.text("type").unwrap_or("consumer".to_owned()),
            protocols: protocols(words),
        }),
        "sync_group" => GroupRequest::SyncGroup(SyncGroup {
            group,
            member,
            instance,
            generation,
            protocol_type: words.text("type"),
            protocol: words.text("protocol"),
            assignments: pairs(words, "assign").into_iter().collect::<BTreeMap<_, _>>(),
        }),
        "heartbeat" => {
            GroupRequest::ClassicHeartbeat(ClassicHeartbeat { group, member, instance, generation })
        }
        "leave_group" => GroupRequest::LeaveGroup(LeaveGroup {
            group,
            members: vec![LeavingMember { member, instance }],
        }),
        _ => return None,
    })
}

/// `range:x,sticky:y`.
fn pairs(words: &Words<'_>, key: &str) -> Vec<(String, Vec<u8>)> {
    let pair = |pair: &str| {
        let (name, text) = pair.split_once(':').unwrap_or((pair, ""));
        let is_assignment = text.contains('/');
        let bytes = if is_assignment { assignment(text) } else { text.as_bytes().to_vec() };
        (name.to_owned(), bytes)
    };
    words.list(key).unwrap_or_default().into_iter().map(pair).collect()
}

fn protocols(words: &Words<'_>) -> Vec<(String, Vec<u8>)> {
    let mut protocols = pairs(words, "protocols");
    if let Some(topics) = words.list("wants") {
        let topics = topics.into_iter().map(|topic| StrBytes::from_string(topic.to_owned()));
        let owned: Vec<TopicPartition> = words.partitions("owned").unwrap_or_default();
        let owned = owned.iter().map(|one| {
            consumer_protocol_subscription::TopicPartition::default()
                .with_topic(name(one))
                .with_partitions(vec![i32::try_from(one.partition).unwrap()])
        });
        let subscription = ConsumerProtocolSubscription::default()
            .with_topics(topics.collect())
            .with_owned_partitions(owned.collect());
        let bytes = encode_embedded(&subscription, VERSION).unwrap();
        for (_, metadata) in &mut protocols {
            *metadata = bytes.to_vec();
        }
    }
    protocols
}

fn assignment(text: &str) -> Vec<u8> {
    let (assigned, data): (Vec<_>, Vec<_>) = text.split('+').partition(|part| part.contains('/'));
    let assigned = assigned.into_iter().map(partition).map(|one| {
        consumer_protocol_assignment::TopicPartition::default()
            .with_topic(name(&one))
            .with_partitions(vec![i32::try_from(one.partition).unwrap()])
    });
    let assignment = ConsumerProtocolAssignment::default()
        .with_assigned_partitions(assigned.collect())
        .with_user_data(data.first().map(|data| Bytes::copy_from_slice(data.as_bytes())));
    encode_embedded(&assignment, VERSION).unwrap().to_vec()
}

fn name(partition: &TopicPartition) -> TopicName {
    TopicName(StrBytes::from_string(char::from(partition.topic_id.0[0]).to_string()))
}

/// What a member wants or has, in scenario syntax.
fn text(bytes: &[u8]) -> String {
    let bytes = Bytes::copy_from_slice(bytes);
    if let Some(assignment) = decode_assignment(bytes.clone()) {
        let topics = assignment.assigned_partitions.iter();
        let all: Vec<_> = topics
            .flat_map(|of| of.partitions.iter().map(|one| format!("{}/{one}", &*of.topic.0)))
            .collect();
        return if all.is_empty() { "nothing".to_owned() } else { all.join(" ") };
    }
    if let Some(subscription) = decode_subscription(bytes.clone()) {
        return subscription.topics.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    }
    String::from_utf8(bytes.to_vec()).unwrap()
}

pub(crate) fn describe(response: &GroupResponse) -> Option<Vec<String>> {
    Some(match response {
        GroupResponse::MemberIdRequired { member } => vec![format!("must join as {member}")],
        GroupResponse::JoinGroup(joined) => {
            let members = joined.members.iter();
            let members: Vec<String> = members
                .map(|one| format!("{} wants {}", one.member, text(&one.metadata)))
                .collect();
            let members = if members.is_empty() {
                String::new()
            } else {
                format!(": {}", members.join(", "))
            };
            let skip = if joined.previous_leader.is_some() { "; nothing to assign" } else { "" };
            vec![format!(
                "{} in generation {}, {}, led by {}{members}{skip}",
                joined.member, joined.generation, joined.protocol, joined.leader
            )]
        }
        GroupResponse::SyncGroup(synced) => {
            vec![format!("{:?} by {}", text(&synced.assignment), synced.protocol)]
        }
        GroupResponse::ClassicHeartbeat => vec!["ok".to_owned()],
        GroupResponse::LeaveGroup(results) => {
            let result = |result: &Result<(), tidemark_protocol::ErrorCode>| match result {
                Ok(()) => "ok".to_owned(),
                Err(code) => code.name().to_owned(),
            };
            results.iter().map(result).collect()
        }
        _ => return None,
    })
}
