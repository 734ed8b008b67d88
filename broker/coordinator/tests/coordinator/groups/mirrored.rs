//! Offsets that a mirror stores, lists and removes.

use tidemark_coordinator::{
    GroupConfig,
    groups::{CommitOffsets, Committer, GroupRequest, GroupResponse, MirrorOffsets},
};
use tidemark_protocol::{ErrorCode, TopicPartition, messages::OffsetToCommit};

use super::world::{World, partition, topic};

fn offset(number: u32) -> OffsetToCommit {
    let (partition, metadata) = (partition(1, number), String::new());
    OffsetToCommit { partition, offset: 5, leader_epoch: None, metadata }
}

fn mirror(world: &mut World, offsets: &MirrorOffsets) -> GroupResponse {
    let decision = world.coordinator.mirror_offsets(world.now, u64::MAX, offsets);
    world.take(decision);
    world.answer(u64::MAX).unwrap().unwrap()
}

fn listed(world: &World, after: Option<(&str, TopicPartition)>) -> Vec<u32> {
    let offsets = world.coordinator.state().replaceable_offsets(&|_| Some(0), after);
    offsets.map(|(_, id)| id.partition).collect()
}

#[test]
fn only_copied_offsets_are_listed_and_removed() {
    let mut world = World::new(GroupConfig::default(), [topic(1, "a", 3)].into_iter().collect());
    let group = || "billing".to_owned();
    mirror(&mut world, &MirrorOffsets::new(group(), (0..3).map(|it| (offset(it), 0)).collect()));
    let own =
        CommitOffsets { group: group(), committer: Committer::NonMember, offsets: vec![offset(2)] };
    world.call(GroupRequest::CommitOffsets(own)).unwrap();
    world.fail_over(true);
    assert_eq!(listed(&world, None), [0, 1]);
    assert_eq!(listed(&world, Some(("billing", partition(1, 0)))), [1]);

    let mut removal = MirrorOffsets::new(group(), Vec::new());
    (removal.removed, removal.removed_since_ms) = (vec![partition(1, 0)], 0);
    let kept = GroupResponse::CommitOffsets(vec![Err(ErrorCode::GroupNotEmpty)]);
    assert_eq!(mirror(&mut world, &removal), kept, "the group has committed on the copy");
    // As in a fail-back, the group's own commit is older than the copy.
    (removal.removed, removal.removed_since_ms) =
        (vec![partition(1, 0), partition(1, 2)], i64::MAX);
    let outcomes = vec![Ok(()), Err(ErrorCode::GroupNotEmpty)];
    assert_eq!(mirror(&mut world, &removal), GroupResponse::CommitOffsets(outcomes));
    assert_eq!(listed(&world, None), [1]);
    assert_eq!(world.coordinator.state().group("billing").unwrap().offsets.len(), 2);
}
