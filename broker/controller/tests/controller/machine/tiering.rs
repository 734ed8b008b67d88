//! The floor below which a partition's records may be only in the bucket.

use tidemark_controller::{ChangeTiering, ControllerEvent, Image, Submission};
use tidemark_protocol::{ErrorCode, Failure, LeaderEpoch, Offset, TopicPartition};

use super::rig::Rig;

fn with_partition() -> (Rig, TopicPartition) {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 1, 3);
    let partition = rig.ids("orders")[0];
    (rig, partition)
}

fn change(rig: &mut Rig, change: &ChangeTiering) -> Result<(), Failure> {
    let outcome = rig.machine.submit(rig.now_ms, &Submission::ChangeTiering(change.clone()));
    rig.flush();
    outcome
}

fn offload(partition: TopicPartition, leader_epoch: LeaderEpoch, floor: Offset) -> ChangeTiering {
    ChangeTiering::Offload { partition, leader_epoch, floor: (floor, leader_epoch) }
}

#[test]
fn only_the_current_leader_raises_the_floor_and_it_never_falls() {
    let (mut rig, id) = with_partition();
    let (leader, epoch) = (rig.partition(id).leader.unwrap(), rig.partition(id).leader_epoch);
    change(&mut rig, &offload(id, epoch, 100)).unwrap();
    change(&mut rig, &offload(id, epoch, 50)).unwrap();

    rig.event(ControllerEvent::ConnectionClosed { connection: leader.into() });
    let refused = change(&mut rig, &offload(id, epoch, 200)).unwrap_err();
    assert_eq!(refused.code, ErrorCode::FencedLeaderEpoch);
    assert_eq!(rig.machine.image().tiering(id).floor, 100);
}

#[test]
fn a_late_report_that_all_is_local_does_not_hide_later_offloads() {
    let (mut rig, partition) = with_partition();
    let leader_epoch = rig.partition(partition).leader_epoch;
    change(&mut rig, &offload(partition, leader_epoch, 200)).unwrap();
    for (floor, is_remote) in [(100, true), (200, false)] {
        change(&mut rig, &ChangeTiering::Local { partition, leader_epoch, floor }).unwrap();
        assert_eq!(rig.machine.image().tiering(partition).is_remote, is_remote);
    }
}

#[test]
fn a_snapshot_keeps_the_floor() {
    let (mut rig, id) = with_partition();
    let epoch = rig.partition(id).leader_epoch;
    change(&mut rig, &offload(id, epoch, 100)).unwrap();
    let read = Image::from_snapshot(&rig.machine.image().to_snapshot()).unwrap();
    assert!(read.tiering(id).is_remote);
    assert_eq!(read.tiering(id), rig.machine.image().tiering(id));
}
