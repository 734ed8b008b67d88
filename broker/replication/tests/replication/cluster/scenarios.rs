//! Fault scenarios that randomized runs rarely reach. Each once caused a broker to lose data.

use tidemark_protocol::messages::Acks;
use tidemark_replication::StorageDurability;

use super::{
    IDS,
    world::{Message, World},
};

impl World {
    /// Delivers all messages between these two and flushes both logs, until they are equal.
    fn replicate(&mut self, follower: u32, leader: u32) {
        for _ in 0..4 {
            self.deliver_matching(|message| message.is_between(follower, leader));
            self.flush(follower);
            self.flush(leader);
        }
    }

    fn flush(&mut self, id: u32) {
        self.begin_flush(id);
        self.end_flush(id);
    }

    fn follow_newest(&mut self, id: u32) {
        self.follow(id, self.controller.versions.len() - 1);
    }

    fn settle_isr(&mut self) {
        self.deliver_matching(|it| {
            matches!(it, Message::AlterIsr { .. } | Message::IsrAnswered { .. })
        });
    }
}

fn world() -> World {
    World::new(&IDS, StorageDurability::Disk, 1)
}

/// 1 leads, then 2, then 1 again, but 1 never receives the metadata in which 2 led. Meanwhile 3
/// truncated its log to the end of 2's log: what 1 knew of 3 is not true any more.
#[test]
fn a_leader_that_missed_an_epoch_forgets_what_its_followers_reported() {
    let mut world = world();
    world.produce(1, 2, Acks::All);
    world.replicate(3, 1);
    world.controller.elect(2);
    world.follow_newest(2);
    world.follow_newest(3);
    world.replicate(3, 2);
    assert_eq!(world.brokers[&3].log.end(), 0, "3 truncated its log to the end of the log of 2");
    world.controller.fence(2);
    assert_eq!(world.controller.latest().leader, Some(1));
    world.follow_newest(1);
    world.produce(1, 1, Acks::All);
    world.flush(1);
    assert_eq!(world.ghost.true_watermark(), 0, "the log of 3 is empty");
    world.follow_newest(3);
    world.replicate(3, 1);
    assert_eq!(world.ghost.true_watermark(), 3);
    world.heal();
}

/// Replica 3 is removed, loses its log, and is added again. 1 receives all of this at once, which
/// looks as if 3 had only left the in-sync set. 3 must not join again before it has reported its
/// position.
#[test]
fn a_replica_that_was_removed_and_added_again_reports_before_it_joins() {
    let mut world = world();
    world.produce(1, 3, Acks::All);
    world.replicate(2, 1);
    world.replicate(3, 1);
    assert_eq!(world.ghost.true_watermark(), 3);
    world.controller.remove_replica(3);
    world.follow_newest(3);
    assert_eq!(world.brokers[&3].log.end(), 0, "its log is deleted");
    world.controller.add_replica(3);
    world.follow_newest(1);
    world.settle_isr();
    assert!(!world.controller.latest().isr.contains(&3), "it has not reported");
    world.follow_newest(2);
    world.follow_newest(3);
    world.replicate(3, 1);
    world.settle_isr();
    assert!(world.controller.latest().isr.contains(&3));
    world.heal();
}

/// A response that the logs diverge arrives late: the stream was replaced, the follower has fetched
/// again and truncated its log. The records after that offset are committed by now, and must not be
/// truncated.
#[test]
fn a_late_diverging_response_truncates_nothing() {
    let mut world = world();
    world.produce(1, 1, Acks::All);
    world.replicate(2, 1);
    world.replicate(3, 1);
    // Only 3 has these records, and 1, which does not come back.
    world.produce(1, 2, Acks::Leader);
    world.replicate(3, 1);
    world.crash(1, 0);
    world.controller.fence(1);
    world.controller.elect(2);
    world.follow_newest(2);
    world.follow_newest(3);
    world.deliver_matching(
        |it| matches!(it, Message::Position { from, to: 2, .. } if from.broker_id == 3),
    );
    let late = world.network.iter().position(|it| it.is_between(3, 2)).expect("2 has responded");
    let late = world.network.remove(late);
    world.break_stream(3, 2);
    world.produce(2, 2, Acks::All);
    world.replicate(3, 2);
    assert_eq!(world.ghost.true_watermark(), 3);
    world.network.push(late);
    world.replicate(3, 2);
    world.controller.fence(2);
    world.heal();
}

/// 3 lost its disk. A position that it sent before arrives when the leader already knows its new
/// run.
#[test]
fn a_position_from_before_a_lost_disk_is_ignored() {
    let mut world = world();
    world.produce(1, 2, Acks::All);
    world.replicate(2, 1);
    world.replicate(3, 1);
    world.break_stream(3, 1);
    let sent = world.network.iter().position(|it| it.is_between(3, 1)).expect("3 sent a position");
    let position = world.network.remove(sent);
    world.wipe(3);
    world.restart(3);
    for id in IDS {
        world.follow_newest(id);
    }
    world.network.retain(|message| !message.is_between(3, 1));
    world.network.push(position);
    world.deliver_matching(|message| message.is_between(3, 1));
    world.settle_isr();
    assert!(!world.controller.latest().isr.contains(&3), "its disk is empty");
    world.heal();
}

/// 1 proposes to add 3 to the in-sync set, and repeats the proposal because there is no response.
/// One copy is refused while 3 is fenced; the other arrives when 3 is not fenced any more. In
/// between, 1 must not acknowledge records that 3 lacks.
#[test]
fn a_late_copy_of_a_refused_isr_change_is_not_carried_out() {
    let mut world = world();
    world.controller.fence(3);
    world.controller.unfence(3);
    for id in IDS {
        world.follow_newest(id);
    }
    world.produce(1, 2, Acks::All);
    world.replicate(2, 1);
    world.replicate(3, 1);
    let proposed = world.network.iter().position(|it| matches!(it, Message::AlterIsr { .. }));
    let late = world.network.remove(proposed.expect("3 has the whole log"));
    world.now_ms += 1_000;
    world.tick(1);
    world.controller.fence(3);
    world.settle_isr();
    world.controller.unfence(3);
    world.produce(1, 1, Acks::All);
    world.replicate(2, 1);
    world.network.push(late);
    world.settle_isr();
    assert!(!world.controller.latest().isr.contains(&3), "the change was withdrawn");
    world.heal();
}
