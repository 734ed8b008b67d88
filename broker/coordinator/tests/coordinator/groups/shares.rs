//! Share groups: the fences of their stored progress, and their names. Every change is also replayed.

use proptest::prelude::*;
use tidemark_coordinator::{
    GroupConfig, Topics,
    groups::{SavedQueue, ShareGroups, ShareHeartbeat},
};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        MirrorQueuesRequest, OffsetSet, OpenQueueRequest, OpenQueueResponse, QueueOrigin,
        QueuePage, QueueWrite, REDRIVEN_RANGES_MAX, RestoreQueueRequest, StoredRange, StoredState,
    },
};

use super::world::{World, partition, topic};

const GROUP: &str = "mailer";

fn started() -> World {
    let mut world = World::new(GroupConfig::default(), Topics::from_iter([topic(1, "jobs", 2)]));
    decide(&mut world, |shares| shares.start(GROUP, &[(partition(1, 0), 10)])).unwrap();
    world
}

fn decide<T>(
    world: &mut World,
    call: impl FnOnce(&mut ShareGroups<'_>) -> Result<T, Failure>,
) -> Result<T, ErrorCode> {
    let (mut outcome, token) = (None, u64::MAX);
    let decision = world.coordinator.decide_on_shares(world.now, token, |shares| {
        outcome = Some(call(shares)?);
        Ok(())
    });
    world.take(decision);
    world.answer(token).unwrap().map(|_| outcome.unwrap()).map_err(|failure| failure.code)
}

fn open(world: &mut World, leader_epoch: u32) -> Result<OpenQueueResponse, ErrorCode> {
    decide(world, |shares| {
        shares.open(&OpenQueueRequest::new(GROUP.to_owned(), partition(1, 0), leader_epoch))
    })
}

/// A page with one unfinished record.
fn page(offset: u64) -> QueuePage {
    QueuePage::new(0, vec![StoredRange::new(offset, 1, StoredState::Available)])
}

fn store(world: &mut World, fence: u64, number: u64, offset: u64) -> Result<(), ErrorCode> {
    let mut write = QueueWrite::new(GROUP.to_owned(), partition(1, 0), fence, number);
    (write.frontier, write.pages) = (offset + 1, vec![page(offset)]);
    decide(world, |shares| shares.store(write))
}

#[test]
fn only_the_next_write_of_the_latest_opening_is_stored() {
    let (mut world, fenced) = (started(), Err(ErrorCode::FencedLeaderEpoch));
    let old = open(&mut world, 1).unwrap().fence;
    store(&mut world, old, 1, 11).unwrap();
    store(&mut world, old, 2, 12).unwrap();
    assert_eq!(store(&mut world, old, 1, 11), fenced, "a late write");
    assert_eq!(store(&mut world, old, 4, 14), fenced, "a write after a gap");
    assert_eq!(store(&mut world, old, 2, 13), Ok(()), "a repetition, which changes nothing");
    world.fail_over(true);

    let new = open(&mut world, 2).unwrap();
    assert_eq!((new.frontier, new.frontier_epoch, new.pages), (13, Some(1), vec![page(12)]));
    assert_eq!(store(&mut world, old, 1, 13), fenced);
    assert_eq!(open(&mut world, 1).map(drop), fenced);
    store(&mut world, new.fence, 1, 13).unwrap();
}

#[test]
fn a_reset_fences_the_leader_and_forgets_unfinished_records() {
    let mut world = started();
    let fence = open(&mut world, 1).unwrap().fence;
    store(&mut world, fence, 1, 50).unwrap();
    decide(&mut world, |shares| shares.reset(GROUP, &[(partition(1, 0), 3)])).unwrap();
    assert_eq!(store(&mut world, fence, 1, 51), Err(ErrorCode::FencedLeaderEpoch));
    world.fail_over(true);
    let opened = open(&mut world, 1).unwrap();
    assert_eq!((opened.frontier, opened.pages), (3, Vec::new()));
}

#[test]
fn a_member_gets_only_started_partitions_and_prevents_a_reset_until_its_session_ends() {
    let (mut world, mut beat) = (started(), ShareHeartbeat::default());
    (beat.group, beat.member, beat.topics) =
        (GROUP.into(), "a".into(), Some(["jobs".into()].into()));
    let joined = decide(&mut world, |shares| shares.heartbeat(&beat)).unwrap();
    assert_eq!(
        (joined.assignment, joined.unstarted),
        (Some([partition(1, 0)].into()), vec![partition(1, 1)])
    );
    world.fail_over(true);
    let reset =
        |world: &mut World| decide(world, |shares| shares.reset(GROUP, &[(partition(1, 0), 0)]));
    assert_eq!(reset(&mut world), Err(ErrorCode::GroupNotEmpty));
    world.wait(GroupConfig::default().session_timeout_ms);
    assert_eq!(reset(&mut world), Ok(()));
}

#[test]
fn a_shared_member_prevents_a_deletion_after_a_failover_but_no_reset() {
    let (mut world, mut beat) = (started(), ShareHeartbeat::default());
    (beat.group, beat.member, beat.topics) =
        (GROUP.into(), "http:jobs".into(), Some(["jobs".into()].into()));
    decide(&mut world, |shares| shares.heartbeat(&beat)).unwrap();
    world.fail_over(true);
    let topics = [partition(1, 0).topic_id];
    let delete = |world: &mut World| decide(world, |shares| shares.delete_progress(GROUP, &topics));
    assert_eq!(delete(&mut world), Err(ErrorCode::GroupNotEmpty));
    assert_eq!(decide(&mut world, |shares| shares.reset(GROUP, &[(partition(1, 0), 0)])), Ok(()));
    world.wait(59_000);
    assert_eq!(delete(&mut world), Err(ErrorCode::GroupNotEmpty));
    world.wait(1_000);
    assert_eq!(delete(&mut world), Ok(vec![true]));
}

#[test]
fn progress_in_a_deleted_topic_is_deleted() {
    let mut world = started();
    let fence = open(&mut world, 1).unwrap().fence;
    store(&mut world, fence, 1, 50).unwrap();
    world.set_topics(Topics::from_iter([topic(2, "jobs", 1)]));
    world.wait(1);
    assert_eq!(open(&mut world, 1).map(drop), Err(ErrorCode::UnknownGroup));
    world.check_compacted();
}

/// Copies progress with one unfinished record, under that record's offset as its digest.
fn mirror(world: &mut World, replaces: QueueOrigin, offset: u64) -> Option<ErrorCode> {
    let (mut request, mut part) =
        (MirrorQueuesRequest::default(), RestoreQueueRequest::new(String::new(), partition(1, 0)));
    (part.frontier, part.pages) = (Some(offset + 5), vec![page(offset)]);
    (request.group, request.parts) = (GROUP.to_owned(), vec![(part, Some(replaces), offset)]);
    decide(world, |shares| Ok(shares.mirror_progress(request))).unwrap().refusal.map(|it| it.code)
}

#[test]
fn a_mirror_replaces_progress_until_a_worker_uses_it() {
    let (mut world, stale) = (started(), Some(ErrorCode::StaleRequest));
    assert_eq!(mirror(&mut world, QueueOrigin::Started, 20), None);
    assert_eq!(mirror(&mut world, QueueOrigin::Started, 15), stale, "a late request");
    let write = |world: &mut World, used_ms| {
        let opened = open(world, 1).unwrap();
        let mut write = QueueWrite::new(GROUP.to_owned(), partition(1, 0), opened.fence, 1);
        (write.frontier, write.used_ms) = (opened.frontier + 1, Some(used_ms));
        decide(world, |shares| shares.store(write)).unwrap();
        (opened.frontier, opened.pages)
    };
    assert_eq!(write(&mut world, 0), (25, vec![page(20)]));
    world.fail_over(true);
    assert_eq!(mirror(&mut world, QueueOrigin::Copied(20), 30), None, "the leader only read ahead");
    assert_eq!(write(&mut world, 1_000), (35, vec![page(30)]));
    assert_eq!(mirror(&mut world, QueueOrigin::Copied(30), 40), stale);
    let exported = decide(&mut world, |it| Ok(it.group(GROUP)?.export_queue(partition(1, 0), 0)));
    let exported = exported.unwrap().unwrap();
    assert_eq!((exported.summary.frontier, exported.pages), (Some(36), vec![page(30)]));
    assert_eq!(exported.summary.origin, Some(QueueOrigin::Own(1_000)));
    world.check_compacted();
}

fn redriven(world: &mut World, group: &str) -> OffsetSet {
    let mut all = decide(world, |shares| Ok(shares.group(group)?.redriven_letters())).unwrap();
    all.pop().map_or_default(|(_, letters)| letters)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn exactly_the_marked_letters_are_redriven_after_failovers_and_restores(
        steps in prop::collection::vec((0..30_u64, 1..5_u64, 0..6_u8), 1..20),
    ) {
        let (mut world, id, mut model) = (started(), partition(1, 1), OffsetSet::default());
        for (start, count, kind) in steps {
            let letters = OffsetSet::from(if kind == 0 { 0..start / 3 } else { start..start + count });
            decide(&mut world, |shares| match kind {
                0 => shares.commit_redrive(GROUP, id, start / 3),
                _ => shares.mark_redriven(GROUP, id, &letters),
            }).unwrap();
            model = model.union(&letters);
            if kind == 1 {
                world.fail_over(true);
                world.wait(1);
            }
            prop_assert_eq!(&redriven(&mut world, GROUP), &model);
        }
        world.check_compacted();

        let exported = decide(&mut world, |it| Ok(it.group(GROUP)?.export(GROUP))).unwrap();
        let saved = SavedQueue {
            redriven: exported.topics[0].1.last().unwrap().redriven,
            redriven_later: exported.redriven_later.first().map_or_default(|it| it.1.clone()),
            ..SavedQueue::default()
        };
        // An older client relies on this offset, and must skip no pending letter.
        prop_assert_eq!(saved.redriven.unwrap_or(0), model.first_absent(0));
        decide(&mut world, |shares| shares.start("copy", &[(partition(1, 0), 0)])).unwrap();
        for part in saved.into_parts("copy", id, 20) {
            decide(&mut world, |shares| shares.restore_progress(part)).unwrap();
        }
        prop_assert_eq!(redriven(&mut world, "copy"), model.below(20));
    }
}

#[test]
fn the_ranges_of_redriven_letters_are_bounded_and_go_with_their_topic() {
    let (mut world, limit) = (started(), REDRIVEN_RANGES_MAX as u64);
    let mark = |world: &mut World, letters: OffsetSet| {
        decide(world, |shares| shares.mark_redriven(GROUP, partition(1, 1), &letters))
    };
    mark(&mut world, (0..limit).map(|it| 2 * it + 1..2 * it + 2).collect()).unwrap();
    assert_eq!(mark(&mut world, (3 * limit..4 * limit).into()), Err(ErrorCode::GroupFull));
    assert_eq!(mark(&mut world, (0..1).into()), Ok(()));
    decide(&mut world, |shares| shares.delete_progress(GROUP, &[partition(1, 0).topic_id]))
        .unwrap();
    assert!(redriven(&mut world, GROUP).is_empty());
    world.check_compacted();
}
