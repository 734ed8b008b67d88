//! Requests beyond a limit are refused and write nothing.

use tidemark_coordinator::{
    GroupConfig, Topics,
    groups::{
        CommitOffsets, CommitTransactionalOffsets, Committer, GroupRequest, GroupResponse,
        Heartbeat, JoinGroup, LEAVE_EPOCH, SeekOffsets, Subscription, SyncGroup, Verification,
    },
    limits::{
        CLASSIC_GROUP_BYTES_MAX, CLASSIC_MEMBER_BYTES_MAX, GROUP_NAME_BYTES_MAX, ID_BYTES_MAX,
        METADATA_BYTES_MAX, NAME_BYTES_MAX, OFFSET_METADATA_BYTES_MAX, SUBSCRIPTION_TOPICS_MAX,
        TRANSACTION_OFFSETS_MAX,
    },
};
use tidemark_protocol::{ErrorCode, messages::OffsetToCommit};

use super::world::{World, partition, topic};

fn world() -> World {
    let topics: Topics = [topic(1, "a", 20_000)].into_iter().collect();
    let config = GroupConfig { initial_rebalance_delay_ms: 0, ..GroupConfig::default() };
    World::new(config, topics)
}

fn offset(number: u32, metadata_bytes: usize) -> OffsetToCommit {
    OffsetToCommit {
        partition: partition(1, number),
        offset: 1,
        leader_epoch: None,
        metadata: "x".repeat(metadata_bytes),
    }
}

fn refused(world: &mut World, request: GroupRequest) -> ErrorCode {
    let before = world.end_offset;
    let failure = world.call(request).unwrap_err();
    assert_eq!(world.end_offset, before);
    assert!(failure.message.len() < 500, "{failure}");
    failure.code
}

#[test]
fn metadata_of_an_offset() {
    let mut world = world();
    let commit = |bytes| {
        GroupRequest::CommitOffsets(CommitOffsets {
            group: "g".to_owned(),
            committer: Committer::NonMember,
            offsets: vec![offset(0, bytes), offset(1, 0)],
        })
    };
    let outcome = world.call(commit(OFFSET_METADATA_BYTES_MAX + 1));
    let expected = vec![Err(ErrorCode::OffsetMetadataTooLarge), Ok(())];
    assert_eq!(outcome, Ok(GroupResponse::CommitOffsets(expected)), "the others are committed");
    let outcome = world.call(commit(OFFSET_METADATA_BYTES_MAX));
    assert_eq!(outcome, Ok(GroupResponse::CommitOffsets(vec![Ok(()), Ok(())])));
}

#[test]
fn names() {
    let mut world = world();
    for length in [0, GROUP_NAME_BYTES_MAX + 1, 1 << 20] {
        let name = "x".repeat(length);
        let heartbeat = |group: &str, member: &str| {
            GroupRequest::Heartbeat(Heartbeat {
                group: group.to_owned(),
                member: member.to_owned(),
                ..Heartbeat::default()
            })
        };
        assert_eq!(refused(&mut world, heartbeat(&name, "m")), ErrorCode::InvalidGroup);
        assert_eq!(refused(&mut world, heartbeat("g", &name)), ErrorCode::InvalidGroup);
        let commit = CommitOffsets {
            group: name.clone(),
            committer: Committer::NonMember,
            offsets: vec![offset(0, 0)],
        };
        let code = refused(&mut world, GroupRequest::CommitOffsets(commit));
        assert_eq!(code, ErrorCode::InvalidGroup);
        let seek = SeekOffsets {
            group: "g".to_owned(),
            by: name,
            offsets: vec![(partition(1, 0), 1)],
            dry_run: false,
        };
        let code = refused(&mut world, GroupRequest::SeekOffsets(seek));
        assert_eq!(code, ErrorCode::InvalidGroup);
    }
    let of_instance = |length| {
        let mut joining = joining("g", "m");
        if let GroupRequest::Heartbeat(heartbeat) = &mut joining {
            heartbeat.instance = Some("i".repeat(length));
        }
        joining
    };
    let code = refused(&mut world, of_instance(ID_BYTES_MAX + 1));
    assert_eq!(code, ErrorCode::InvalidGroup);
    world.call(of_instance(ID_BYTES_MAX)).unwrap();
    // The longest names fit the keys of all records.
    let (group, member) = ("g".repeat(GROUP_NAME_BYTES_MAX), "m".repeat(NAME_BYTES_MAX));
    world.call(joining(&group, &member)).unwrap();
    let commit = CommitOffsets {
        group,
        committer: Committer::Member { member, epoch: 1, instance: None },
        offsets: vec![offset(0, 0)],
    };
    world.call(GroupRequest::CommitOffsets(commit)).unwrap();
}

fn joining(group: &str, member: &str) -> GroupRequest {
    GroupRequest::Heartbeat(Heartbeat {
        group: group.to_owned(),
        member: member.to_owned(),
        subscription: Some(Subscription { topics: ["a".to_owned()].into(), regex: None }),
        rebalance_timeout_ms: Some(1),
        ..Heartbeat::default()
    })
}

/// Groups that came and went make room for new ones: those without offsets at the next look. Offsets
/// stay.
#[test]
fn groups_of_a_coordinator() {
    const GROUPS_MAX: usize = 50;
    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    let config = GroupConfig { groups_max: GROUPS_MAX, ..GroupConfig::default() };
    let mut world = World::new(config, [topic(1, "a", 1)].into_iter().collect());
    let come_and_go = |world: &mut World, name: &str, commits: bool| {
        world.call(joining(name, "m")).unwrap();
        if commits {
            let committer = Committer::Member { member: "m".to_owned(), epoch: 1, instance: None };
            let (group, offsets) = (name.to_owned(), vec![offset(0, 0)]);
            let commit = CommitOffsets { group, committer, offsets };
            world.call(GroupRequest::CommitOffsets(commit)).unwrap();
        }
        let leave = Heartbeat {
            group: name.to_owned(),
            member: "m".to_owned(),
            epoch: LEAVE_EPOCH,
            ..Heartbeat::default()
        };
        world.call(GroupRequest::Heartbeat(leave)).unwrap();
    };
    for number in 0..3 * GROUPS_MAX {
        come_and_go(&mut world, &format!("idle-{number}"), false);
        world.wait(5_000);
        assert!(world.coordinator.state().groups().len() < GROUPS_MAX);
    }
    world.wait(DAY_MS);
    assert_eq!(world.coordinator.state().groups().len(), 0);
    for number in 0..GROUPS_MAX {
        come_and_go(&mut world, &format!("early-{number}"), true);
    }
    assert_eq!(refused(&mut world, joining("late", "m")), ErrorCode::GroupFull);
    for _ in 0..10 {
        world.wait(DAY_MS);
    }
    assert_eq!(refused(&mut world, joining("late", "m")), ErrorCode::GroupFull, "offsets stay");
}

#[test]
fn at_the_memory_limit_only_existing_offsets_are_committed() {
    let mut world = World::new(GroupConfig::default(), [topic(1, "a", 3)].into_iter().collect());
    let commit = |world: &mut World, group: &str, partition, metadata_bytes| {
        let (group, committer) = (group.to_owned(), Committer::NonMember);
        let commit =
            CommitOffsets { group, committer, offsets: vec![offset(partition, metadata_bytes)] };
        match world.call(GroupRequest::CommitOffsets(commit)) {
            Ok(GroupResponse::CommitOffsets(results)) => results[0],
            other => Err(other.unwrap_err().code),
        }
    };
    commit(&mut world, "old", 0, 1000).unwrap();
    commit(&mut world, "old", 1, 0).unwrap();
    let bytes = world.coordinator.take_memory_use().bytes;
    world.coordinator.limit_memory(bytes);
    assert_eq!(commit(&mut world, "new", 0, 0), Err(ErrorCode::GroupFull));
    assert_eq!(commit(&mut world, "old", 2, 0), Err(ErrorCode::GroupFull));
    commit(&mut world, "old", 0, 1100).unwrap();
    world.coordinator.limit_memory(0);
    commit(&mut world, "old", 0, 1100).unwrap();
    commit(&mut world, "old", 1, 100).unwrap();
    assert_eq!(commit(&mut world, "old", 1, 1000), Err(ErrorCode::GroupFull));
    assert_eq!(world.coordinator.take_memory_use().refusals, 3);
    world.call(GroupRequest::DeleteGroup { group: "old".to_owned() }).unwrap();
    assert_eq!(world.coordinator.take_memory_use().bytes, 0);
}

#[test]
fn topics_of_a_subscription() {
    let mut world = world();
    let heartbeat = |count: usize| {
        let topics = (0..count).map(|number| format!("topic-{number}")).collect();
        GroupRequest::Heartbeat(Heartbeat {
            group: "g".to_owned(),
            member: "m".to_owned(),
            subscription: Some(Subscription { topics, regex: None }),
            rebalance_timeout_ms: Some(1),
            ..Heartbeat::default()
        })
    };
    let too_many = heartbeat(SUBSCRIPTION_TOPICS_MAX + 1);
    assert_eq!(refused(&mut world, too_many), ErrorCode::InvalidRequest);
    assert!(world.call(heartbeat(SUBSCRIPTION_TOPICS_MAX)).is_ok());
}

#[test]
fn offsets_of_a_transaction() {
    let mut world = world();
    let commit = |world: &mut World, offsets: Vec<OffsetToCommit>| {
        let guard = match world.coordinator.begin_verification(7, 0) {
            Verification::NotNeeded => None,
            Verification::Needed { guard } => Some(guard),
        };
        GroupRequest::CommitTransactionalOffsets(CommitTransactionalOffsets {
            group: "g".to_owned(),
            producer_id: 7,
            producer_epoch: 0,
            guard,
            committer: Committer::NonMember,
            offsets,
        })
    };
    let half = u32::try_from(TRANSACTION_OFFSETS_MAX / 2).unwrap();
    let first = commit(&mut world, (0..half).map(|number| offset(number, 0)).collect());
    assert!(world.call(first).is_ok());
    let more = (half..=half * 2).map(|number| offset(number, 0)).collect();
    let request = commit(&mut world, more);
    assert_eq!(refused(&mut world, request), ErrorCode::TooLarge);
    let count = u32::try_from(METADATA_BYTES_MAX / OFFSET_METADATA_BYTES_MAX).unwrap() + 1;
    let heavy = (0..count).map(|number| offset(number, OFFSET_METADATA_BYTES_MAX)).collect();
    let request = commit(&mut world, heavy);
    assert_eq!(refused(&mut world, request), ErrorCode::TooLarge);
}

#[test]
fn metadata_of_a_seek() {
    let mut world = world();
    let count = u32::try_from(METADATA_BYTES_MAX / OFFSET_METADATA_BYTES_MAX).unwrap() + 1;
    let commit = CommitOffsets {
        group: "g".to_owned(),
        committer: Committer::NonMember,
        offsets: (0..count).map(|number| offset(number, OFFSET_METADATA_BYTES_MAX)).collect(),
    };
    world.call(GroupRequest::CommitOffsets(commit)).unwrap();
    let seek = |count| {
        GroupRequest::SeekOffsets(SeekOffsets {
            group: "g".to_owned(),
            by: "operator".to_owned(),
            offsets: (0..count).map(|number| (partition(1, number), 0)).collect(),
            dry_run: false,
        })
    };
    assert_eq!(refused(&mut world, seek(count)), ErrorCode::TooLarge);
    assert!(world.call(seek(count - 1)).is_ok());
}

#[test]
fn bytes_of_a_classic_group() {
    let mut world = world();
    let join = |member: &str, bytes| {
        GroupRequest::JoinGroup(JoinGroup {
            group: "g".to_owned(),
            new_member: member.to_owned(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 10_000,
            protocol_type: "consumer".to_owned(),
            protocols: vec![("range".to_owned(), vec![0; bytes])],
            ..JoinGroup::default()
        })
    };
    let too_much = join("m", CLASSIC_MEMBER_BYTES_MAX + 1);
    assert_eq!(refused(&mut world, too_much), ErrorCode::TooLarge);
    assert!(world.call(join("m", 10)).is_ok());
    let sync = |bytes| {
        GroupRequest::SyncGroup(SyncGroup {
            group: "g".to_owned(),
            member: "m".to_owned(),
            generation: 1,
            assignments: [("m".to_owned(), vec![0; bytes])].into(),
            ..SyncGroup::default()
        })
    };
    assert_eq!(refused(&mut world, sync(CLASSIC_GROUP_BYTES_MAX)), ErrorCode::TooLarge);
    assert!(world.call(sync(100)).is_ok(), "the generation is still there to be assigned");
}
