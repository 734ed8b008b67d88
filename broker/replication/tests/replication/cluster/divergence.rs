//! Diverging logs, and where the follower truncates its own: the seven cases in the description of
//! KIP-966, and cases that take more than one fetch.

use tidemark_protocol::Offset;
use tidemark_replication::StorageDurability;

use super::{log::Log, world::World};

/// The epoch of the leader, higher than any epoch in the logs.
const EPOCH: u32 = 10;

/// A log that starts at `start` and has one record of each of these epochs.
fn log(start: Offset, epochs: &[u32]) -> Log {
    let mut log = Log::default();
    log.restart_at(start);
    for epoch in epochs {
        // Both logs have the same record where epoch and offset are the same.
        log.append((*epoch, u64::from(*epoch) * 1000 + log.end()));
    }
    log.flushed = log.end();
    log
}

/// The offsets to which a follower truncates its log, one fetch after the other, until it agrees
/// with the leader's.
fn follower_truncations(leader_start: Offset, leader: &[u32], follower: &[u32]) -> Vec<Offset> {
    let mut world = World::new(&[1, 2], StorageDurability::Disk, 1);
    world.network.clear();
    let mut metadata = world.controller.latest().clone();
    (metadata.leader_epoch, metadata.partition_epoch) = (EPOCH, EPOCH);
    metadata.isr.remove(&2);
    world.controller.versions.push(metadata);
    for (id, start, epochs) in [(1, leader_start, leader), (2, 0, follower)] {
        let broker = world.brokers.get_mut(&id).unwrap();
        (broker.log, broker.replica) = (log(start, epochs), None);
        // Readers may have seen all of the leader's records.
        world.ghost.commit_all(&world.brokers[&1].log);
    }
    world.follow(1, 1);
    world.follow(2, 1);
    world.deliver_matching(|_| true);
    let [one, two] = [1, 2].map(|id| world.brokers[&id].log.clone());
    let records = |log: &Log| log.read(log.start(), usize::MAX);
    assert_eq!(records(&two), one.read(two.start(), usize::MAX), "both logs are equal in the end");
    assert_eq!(one.end(), two.end());
    world.truncations.into_iter().map(|(_, offset)| offset).collect()
}

#[test]
fn a_follower_truncates_to_where_the_logs_diverge() {
    for (case, leader, follower, truncations) in [
        ("A: behind, in the same epoch", &[1, 1, 1, 1][..], &[1, 1][..], &[][..]),
        ("B: behind, and there were epochs since", &[1, 1, 2, 2], &[1, 1], &[]),
        ("C: ahead, in the same epoch", &[1, 1], &[1, 1, 1, 1], &[2]),
        ("D: ahead, in a later epoch", &[1, 1], &[1, 1, 2, 2], &[2]),
        ("E: forked, in two epochs", &[1, 1, 3, 3], &[1, 1, 2, 2], &[2]),
        ("F: forked, the leader's epoch went on", &[1, 1, 1, 1], &[1, 2, 2], &[1]),
        ("G: nothing in common", &[1, 1], &[2, 2], &[0]),
        ("two fetches", &[1, 1, 3, 3], &[1, 2, 2, 4], &[3, 1]),
        ("four fetches", &[1, 3, 5, 7], &[2, 4, 4, 6, 6, 8], &[4, 3, 1, 0]),
        ("the follower is empty", &[1, 1], &[], &[]),
        ("the leader is empty", &[], &[1, 1], &[0]),
    ] {
        assert_eq!(follower_truncations(0, leader, follower), truncations, "{case}");
    }
}

#[test]
fn a_follower_of_a_trimmed_leader_truncates_no_more_than_necessary() {
    for (case, start, leader, follower, truncations) in [
        ("the follower ends before the leader begins", 5, &[3, 3][..], &[1, 1][..], &[5][..]),
        (
            "it ends where the leader begins: it may differ, and starts over",
            2,
            &[3, 3],
            &[1, 1],
            &[2],
        ),
        ("it is inside", 2, &[1, 1, 1], &[1, 1, 1], &[]),
        ("it forked inside", 2, &[1, 1, 3], &[1, 1, 1, 1, 2], &[4]),
        (
            "it forked before, and the history does not tell where",
            2,
            &[3, 3, 3],
            &[1, 2, 2, 2],
            &[2, 2],
        ),
    ] {
        assert_eq!(follower_truncations(start, leader, follower), truncations, "{case}");
    }
}
