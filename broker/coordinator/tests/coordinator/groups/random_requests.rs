//! Random requests of every kind to a few groups, in arbitrary order. Nothing panics, every request
//! gets exactly one response, a rejected request writes nothing, and replaying the log always
//! reproduces the coordinator's state.

use std::collections::BTreeMap;

use proptest::prelude::*;
use tidemark_coordinator::{
    GroupConfig, Topics,
    groups::{
        ClassicHeartbeat, CommitOffsets, Committer, DeleteOffsets, GroupRequest, Heartbeat,
        JoinGroup, LeaveGroup, LeavingMember, MemberName, NO_OFFSET, RemoveMember, SeekOffsets,
        Subscription, SyncGroup, UndoSeek, signed_offset,
    },
};
use tidemark_protocol::{
    kafka::{
        StrBytes, encode_embedded,
        messages::{
            ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicName,
            consumer_protocol_assignment, consumer_protocol_subscription,
        },
    },
    messages::OffsetToCommit,
};

use super::world::{World, cases, partition, topic};

#[derive(Clone, Debug)]
enum Step {
    Request(Box<GroupRequest>),
    Wait(u64),
    Topics(u32),
    FailOver { is_compacted: bool },
}

fn group() -> impl Strategy<Value = String> {
    (0..2_u8).prop_map(|number| format!("group-{number}"))
}

fn member() -> impl Strategy<Value = String> {
    (0..4_u8).prop_map(|number| format!("member-{number}"))
}

fn instance() -> impl Strategy<Value = Option<String>> {
    prop::option::weighted(0.3, (0..2_u8).prop_map(|number| format!("instance-{number}")))
}

fn epoch() -> impl Strategy<Value = i32> {
    prop_oneof![2 => Just(0), 1 => Just(-1), 1 => Just(-2), 6 => 1..12_i32]
}

fn heartbeat() -> impl Strategy<Value = GroupRequest> {
    let owned = prop::option::of(prop::collection::btree_set(0..4_u32, 0..4));
    let wants =
        prop::option::weighted(0.4, prop_oneof![Just("a"), Just("b"), Just(".*"), Just("(")]);
    (group(), member(), epoch(), instance(), owned, wants).prop_map(
        |(group, member, epoch, instance, owned, wants)| {
            let wants = if epoch == 0 { wants.or(Some("a")) } else { wants };
            GroupRequest::Heartbeat(Heartbeat {
                group,
                member,
                epoch,
                instance,
                subscription: wants
                    .map(|regex| Subscription { topics: [].into(), regex: Some(regex.to_owned()) }),
                rebalance_timeout_ms: Some(500),
                owned: owned.map(|owned| owned.into_iter().map(|n| partition(1, n)).collect()),
                ..Heartbeat::default()
            })
        },
    )
}

/// That of a consumer that owns something or not, or of something else.
fn subscription(wants: u8) -> Vec<u8> {
    if wants == 2 {
        return vec![2];
    }
    let owned = consumer_protocol_subscription::TopicPartition::default()
        .with_topic(TopicName(StrBytes::from_static_str("a")))
        .with_partitions(vec![0, 1]);
    let subscription = ConsumerProtocolSubscription::default()
        .with_topics(vec![StrBytes::from_static_str("a")])
        .with_owned_partitions(vec![owned]);
    encode_embedded(&subscription, wants.into()).unwrap().to_vec()
}

/// The same partitions for different members, since a leader may do that.
fn assignment(generation: i32) -> Vec<u8> {
    let assigned = consumer_protocol_assignment::TopicPartition::default()
        .with_topic(TopicName(StrBytes::from_static_str("a")))
        .with_partitions(vec![generation % 4, 3]);
    let assignment = ConsumerProtocolAssignment::default().with_assigned_partitions(vec![assigned]);
    encode_embedded(&assignment, 0).unwrap().to_vec()
}

fn classic() -> impl Strategy<Value = GroupRequest> {
    let join = (group(), member(), any::<bool>(), any::<bool>(), instance(), 0..3_u8).prop_map(
        |(group, name, is_new, require_known_member, instance, wants)| {
            GroupRequest::JoinGroup(JoinGroup {
                group,
                member: if is_new { String::new() } else { name.clone() },
                new_member: name,
                require_known_member,
                instance,
                session_timeout_ms: 700,
                rebalance_timeout_ms: 300,
                protocol_type: "consumer".to_owned(),
                protocols: vec![("range".to_owned(), subscription(wants))],
                ..JoinGroup::default()
            })
        },
    );
    let sync = (group(), member(), instance(), 0..12_i32).prop_map(
        |(group, member, instance, generation)| {
            let assignments = BTreeMap::from([(member.clone(), assignment(generation))]);
            GroupRequest::SyncGroup(SyncGroup {
                group,
                member,
                instance,
                generation,
                assignments,
                ..SyncGroup::default()
            })
        },
    );
    let beat = (group(), member(), instance(), 0..12_i32).prop_map(
        |(group, member, instance, generation)| {
            GroupRequest::ClassicHeartbeat(ClassicHeartbeat { group, member, instance, generation })
        },
    );
    let leave = (group(), member(), instance()).prop_map(|(group, member, instance)| {
        GroupRequest::LeaveGroup(LeaveGroup {
            group,
            members: vec![LeavingMember { member, instance }],
        })
    });
    prop_oneof![6 => join, 6 => sync, 2 => beat, 2 => leave]
}

fn offsets() -> impl Strategy<Value = GroupRequest> {
    let committer = prop_oneof![
        Just(Committer::NonMember),
        (member(), 0..12_i32, instance()).prop_map(|(member, epoch, instance)| {
            Committer::Member { member, epoch, instance }
        }),
        (member(), -1..3_i32, instance()).prop_map(|(member, epoch, instance)| {
            Committer::KafkaMember { member, epoch, instance }
        }),
    ];
    let offset =
        prop_oneof![8 => 0..9_u64, 1 => Just(NO_OFFSET), 1 => Just(signed_offset::encode(-2))];
    let commit =
        (group(), committer, 0..5_u32, offset).prop_map(|(group, committer, number, offset)| {
            let partition = partition(1, number);
            let metadata = String::new();
            let offsets = vec![OffsetToCommit { partition, offset, leader_epoch: None, metadata }];
            GroupRequest::CommitOffsets(CommitOffsets { group, committer, offsets })
        });
    let seek = (group(), 0..4_u32, 0..9_u64, any::<bool>()).prop_map(
        |(group, number, offset, dry_run)| {
            let offsets = vec![(partition(1, number), offset)];
            GroupRequest::SeekOffsets(SeekOffsets { group, by: "x".to_owned(), offsets, dry_run })
        },
    );
    let undo =
        (group(), prop::option::of(0..12_u64), any::<bool>()).prop_map(|(group, id, dry_run)| {
            GroupRequest::UndoSeek(UndoSeek { group, by: "y".to_owned(), id, dry_run })
        });
    let delete = (group(), 0..4_u32).prop_map(|(group, number)| {
        let partitions = vec![partition(1, number)];
        GroupRequest::DeleteOffsets(DeleteOffsets { group, partitions })
    });
    prop_oneof![4 => commit, 2 => seek, 2 => undo, 1 => delete]
}

fn step() -> impl Strategy<Value = Step> {
    let admin = prop_oneof![
        group().prop_map(|group| GroupRequest::DescribeGroup { group }),
        group().prop_map(|group| GroupRequest::DeleteGroup { group }),
        group().prop_map(|group| GroupRequest::SeekHistory { group }),
        Just(GroupRequest::ListGroups),
        (group(), member()).prop_map(|(group, member)| GroupRequest::RemoveMember(RemoveMember {
            group,
            member: MemberName::Id(member)
        })),
    ];
    let request = prop_oneof![6 => heartbeat(), 8 => classic(), 5 => offsets(), 1 => admin];
    prop_oneof![
        30 => request.prop_map(|request| Step::Request(Box::new(request))),
        6 => (1..900_u64).prop_map(Step::Wait),
        // Long enough for offsets to expire.
        1 => Just(Step::Wait(600_000)),
        1 => (0..5_u32).prop_map(Step::Topics),
        1 => any::<bool>().prop_map(|is_compacted| Step::FailOver { is_compacted }),
    ]
}

fn topics(partitions: u32) -> Topics {
    [topic(1, "a", partitions), topic(2, "b", 2)].into_iter().collect()
}

/// Whether a client without an epoch commits for a group that has members.
fn is_commit_beside_members(world: &World, request: &GroupRequest) -> bool {
    let GroupRequest::CommitOffsets(commit) = request else { return false };
    let groups = world.coordinator.list_groups();
    matches!(commit.committer, Committer::NonMember | Committer::KafkaMember { epoch: ..0, .. })
        && groups.iter().any(|one| one.group == commit.group && one.members > 0)
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn the_log_always_gives_the_state_of_the_coordinator(
        steps in prop::collection::vec(step(), 1..200),
        initial_rebalance_delay_ms in prop::sample::select(vec![0, 200]),
        assignment_interval_ms in prop::sample::select(vec![0, 400]),
    ) {
        let config = GroupConfig {
            session_timeout_ms: 1_000,
            members_max: 3,
            initial_rebalance_delay_ms,
            classic_session_timeout_ms: (1, 10_000),
            offset_retention_ms: Some(2_000),
            ..GroupConfig::default()
        };
        let mut world = World::new(config, topics(4));
        world.batch_assignments(assignment_interval_ms);
        let mut waiting = Vec::new();
        for step in steps {
            match step {
                Step::Request(request) => {
                    let before = world.end_offset;
                    let is_fenced = is_commit_beside_members(&world, &request);
                    let token = world.send(*request);
                    match world.answer(token) {
                        Some(Err(_)) => assert_eq!(before, world.end_offset),
                        Some(Ok(_)) => assert!(!is_fenced, "a commit without an epoch was accepted"),
                        None => waiting.push(token),
                    }
                }
                Step::Wait(ms) => world.wait(ms),
                Step::Topics(partitions) => world.set_topics(topics(partitions)),
                Step::FailOver { is_compacted } => {
                    world.fail_over(is_compacted);
                    waiting.clear();
                }
            }
            waiting.retain(|token| world.answer(*token).is_none());
        }
        // No request waits forever.
        for _ in 0..20 {
            world.wait(1_000);
        }
        for token in waiting {
            prop_assert!(world.answer(token).is_some(), "request {token} was never answered");
        }
        world.check_compacted();
    }
}
