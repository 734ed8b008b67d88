//! Moves that only remove replicas wait for the verification of those that stay, and the minimum ISR
//! follows the number of replicas.

use tidemark_controller::{
    AlterTopic, Command, Image, Reassign, ReassignPartition, Submission, Succession,
    moves::{CompleteMoves, Reduction},
};
use tidemark_protocol::{BrokerId, TopicPartition};

use super::rig::Rig;

/// Four brokers, and a partition on the first three.
fn rig() -> (Rig, TopicPartition) {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 1, 3);
    rig.start(4);
    let id = rig.ids("orders")[0];
    (rig, id)
}

fn reassignment(partition: TopicPartition, replicas: &[BrokerId]) -> Command {
    let changes = vec![ReassignPartition { partition, replicas: Some(replicas.to_vec()) }];
    Command::Reassign(Reassign {
        changes,
        throttle_bytes_per_second: None,
        keeps_replica_count: false,
    })
}

fn reassign(rig: &mut Rig, partition: TopicPartition, replicas: &[BrokerId]) {
    rig.run(reassignment(partition, replicas)).unwrap();
}

fn complete(rig: &mut Rig, reduction: Reduction) {
    let encoded = Submission::CompleteMoves(CompleteMoves::new(vec![reduction])).encode();
    rig.machine.submit(rig.now_ms, &Submission::decode(&encoded).unwrap()).unwrap();
    rig.flush();
}

#[test]
fn no_replica_is_removed_before_those_that_stay_are_verified() {
    let (mut rig, id) = rig();
    reassign(&mut rig, id, &[2]);
    rig.catch_up(id);
    rig.hand_over(vec![Succession { partition: id, successor: 2 }]);
    assert_eq!(rig.partition(id).replicas.len(), 3);
    assert_eq!(rig.machine.image().new_removals(&Image::default()), [id]);
    let reduction = rig.machine.image().reduction(id).unwrap();
    complete(&mut rig, reduction);
    assert_eq!((&rig.partition(id).replicas[..], rig.partition(id).leader), (&[2][..], Some(2)));
}

#[test]
fn a_verification_counts_only_for_the_same_replicas_and_runs() {
    let (mut rig, id) = rig();
    reassign(&mut rig, id, &[2]);
    let of_other_replica = rig.machine.image().reduction(id).unwrap();
    reassign(&mut rig, id, &[3]);
    let of_earlier_run = rig.machine.image().reduction(id).unwrap();
    rig.start(3);
    assert_eq!(rig.machine.image().reduction(id), None, "it is out of sync");
    rig.catch_up(id);
    for outdated in [of_other_replica, of_earlier_run] {
        complete(&mut rig, outdated);
        assert_eq!(rig.partition(id).replicas.len(), 3);
    }
}

#[test]
fn a_new_replica_needs_no_further_verification() {
    let (mut rig, id) = rig();
    reassign(&mut rig, id, &[4]);
    rig.catch_up(id);
    assert_eq!(rig.partition(id).replicas, [4]);
}

fn minimum(rig: &Rig, topic: &str) -> u16 {
    rig.machine.image().topic(topic).unwrap().config.min_insync_replicas
}

#[test]
fn a_minimum_isr_that_nobody_chose_follows_the_replication_factor() {
    let mut rig = Rig::with_brokers(4);
    let brokers = [1, 2, 3, 4];
    rig.create("orders", 2, 1);
    let ids = rig.ids("orders");
    for id in &ids {
        reassign(&mut rig, *id, &brokers[..3]);
        rig.pass(1_000, &brokers);
        assert_eq!(minimum(&rig, "orders"), 1, "a new replica is out of sync");
        rig.catch_up(*id);
    }
    rig.pass(1_000, &brokers);
    assert_eq!(minimum(&rig, "orders"), 2);

    reassign(&mut rig, ids[0], &brokers[..2]);
    assert_eq!(minimum(&rig, "orders"), 2, "the other partition has three replicas");
    reassign(&mut rig, ids[1], &brokers[..2]);
    rig.pass(1_000, &brokers);
    assert_eq!(minimum(&rig, "orders"), 1);
    assert!(rig.machine.image().topic("orders").unwrap().given.is_empty());
}

#[test]
fn a_chosen_minimum_isr_stays() {
    let (mut rig, id) = rig();
    rig.run(Command::AlterTopic(AlterTopic {
        name: "orders".to_owned(),
        set: [("min_insync_replicas".to_owned(), "2".to_owned())].into(),
        unset: Vec::new(),
        validate_only: false,
        given: None,
    }))
    .unwrap();
    for replicas in [&[1, 2, 3, 4][..], &[1, 2]] {
        reassign(&mut rig, id, replicas);
        rig.catch_up(id);
        rig.pass(1_000, &[1, 2, 3, 4]);
        assert_eq!(minimum(&rig, "orders"), 2);
    }
}

#[test]
fn a_minimum_isr_that_an_earlier_release_left_above_the_majority_stays() {
    let (rig, id) = rig();
    let mut image = Image::clone(rig.machine.image());
    let reduction = reassignment(id, &[1, 2]);
    assert_eq!(image.lowerable_by(&reduction), [id.topic_id].into());
    let (records, _) = image.decide(&reduction).unwrap();
    image.apply(image.metadata_index(), &records).unwrap();
    assert!(image.lowerable_by(&reassignment(id, &[1, 4])).is_empty());
}
