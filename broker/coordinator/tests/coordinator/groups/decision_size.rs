//! A decision has to fit one batch. Larger work continues in the next decision, also after a
//! failover.

use std::{collections::BTreeSet, sync::Arc};

use tidemark_coordinator::{
    GroupConfig, GroupLoader, Now, Record, Topics,
    groups::{
        CommitOffsets, Committer, GroupDecision, GroupRequest, Heartbeat, JoinGroup, Subscription,
    },
    limits::DECISION_BYTES_MAX,
};
use tidemark_protocol::messages::OffsetToCommit;

use super::world::{World, partition, topic};

const PARTITIONS: u32 = 1_000;

fn commit(world: &mut World, group: u32) {
    let offset = |number| OffsetToCommit {
        partition: partition(1, number),
        offset: 1,
        leader_epoch: None,
        metadata: String::new(),
    };
    let commit = CommitOffsets {
        group: format!("{group}-{}", "x".repeat(240)),
        committer: Committer::NonMember,
        offsets: (0..PARTITIONS).map(offset).collect(),
    };
    world.call(GroupRequest::CommitOffsets(commit)).unwrap();
}

#[test]
fn offsets_of_a_deleted_topic_are_removed_in_several_decisions() {
    let topics: Topics = [topic(1, "a", PARTITIONS)].into_iter().collect();
    let mut world = World::new(GroupConfig::default(), topics);
    for group in 0..18 {
        commit(&mut world, group);
    }
    let bytes = |log: &[(u64, Record)]| log.iter().map(|(_, record)| record.bytes()).sum::<usize>();
    let before = world.log.len();
    world.set_topics(Topics::default());
    assert!(bytes(&world.log[before..]) < DECISION_BYTES_MAX + 1_000);
    assert_eq!(world.wake_at_ms, Some(0), "there is more to do");
    assert!(world.coordinator.state().groups().len() > 0);
    world.wait(0);
    assert_eq!(world.coordinator.state().groups().len(), 0);
}

#[test]
fn a_new_coordinator_updates_outdated_targets() {
    let topics: Topics = [topic(1, "a", 6)].into_iter().collect();
    let mut world = World::new(GroupConfig::default(), topics);
    for member in ["m1", "m2"] {
        let heartbeat = Heartbeat {
            group: "g".to_owned(),
            member: member.to_owned(),
            subscription: Some(Subscription { topics: ["a".to_owned()].into(), regex: None }),
            rebalance_timeout_ms: Some(1_000),
            ..Heartbeat::default()
        };
        world.call(GroupRequest::Heartbeat(heartbeat)).unwrap();
    }
    let whole = world.log.len();
    let is_of_m2 = |record: &Record| String::from_utf8_lossy(&record.key).contains("m2");
    let mine: Vec<Vec<u8>> =
        world.log.iter().filter(|(_, r)| is_of_m2(r)).map(|(_, r)| r.key.clone()).collect();
    // The coordinator removes m2 and fails before it updates the targets.
    let keys: BTreeSet<Vec<u8>> = mine.into_iter().collect();
    for key in keys {
        let offset = world.end_offset;
        world.log.push((offset, Record { key, value: None }));
        world.end_offset += 1;
    }
    assert_eq!(world.log.len(), whole + 3);
    world.load();
    let group = world.coordinator.state().group("g").unwrap();
    assert_eq!(group.targets["m1"].partitions.len(), 6);
    assert_eq!(group.epochs.unwrap().epoch, 3);
}

#[test]
fn a_group_can_become_classic_before_its_targets_are_updated() {
    const GROUPS: u32 = 3_000;
    let name = |group: u32| format!("{group}-{}", "x".repeat(240));
    let topics: Topics = [topic(1, "a", 1)].into_iter().collect();
    let config = GroupConfig { initial_rebalance_delay_ms: 0, ..GroupConfig::default() };
    let mut now = Now { mono_ms: 1_000, wall_ms: 1_700_000_000_000 };
    let session_ms = config.session_timeout_ms;
    let (mut coordinator, _) = GroupLoader::new().finish(0, config, Arc::new(topics), now).unwrap();
    let mut log = GroupLoader::new();
    let mut append = |decision: GroupDecision| {
        for (offset, record) in (decision.base_offset..).zip(&decision.records) {
            log.replay(offset, record).unwrap();
        }
        decision.wake_at_ms
    };
    for group in 0..GROUPS {
        let heartbeat = Heartbeat {
            group: name(group),
            member: name(group),
            subscription: Some(Subscription { topics: ["a".to_owned()].into(), regex: None }),
            rebalance_timeout_ms: Some(1_000),
            ..Heartbeat::default()
        };
        append(coordinator.handle(now, group.into(), GroupRequest::Heartbeat(heartbeat)));
    }
    now.mono_ms += session_ms;
    let mut wake_at_ms = append(coordinator.on_timer(now));
    assert_eq!(wake_at_ms, Some(0), "there is more to do");
    let join = JoinGroup {
        group: name(0),
        member: String::new(),
        new_member: "m".to_owned(),
        require_known_member: false,
        instance: None,
        client_id: String::new(),
        host: String::new(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 1_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![("range".to_owned(), Vec::new())],
    };
    append(coordinator.handle(now, GROUPS.into(), GroupRequest::JoinGroup(join)));
    while wake_at_ms == Some(0) {
        wake_at_ms = append(coordinator.on_timer(now));
    }
    let group = coordinator.state().group(&name(0)).unwrap();
    assert!(group.classic.is_some() && group.topics.is_none() && group.epochs.is_none());
    assert_eq!(&log.state().unwrap(), coordinator.state());
}
