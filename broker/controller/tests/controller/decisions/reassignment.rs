//! Reassignments of partitions.

use tidemark_controller::{
    Answer, Command, CreateTopic, Reassign, ReassignPartition, Record, SetDraining,
};
use tidemark_protocol::{BrokerId, ErrorCode, Failure, TopicPartition};

use super::cluster::{Cluster, Restart, create, settings_of};

/// Five brokers and one partition on the first three, with `min_insync_replicas` 1.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new(5);
    for id in [4, 5] {
        cluster.fence(id);
    }
    let settings = settings_of(&[("min_insync_replicas", "1")]);
    let topic = CreateTopic { settings, ..create(super::cluster::TOPIC, 1, 3) };
    cluster.run(&Command::CreateTopic(topic));
    for id in [4, 5] {
        cluster.unfence(id);
    }
    cluster
}

fn command(partition: TopicPartition, replicas: Option<&[BrokerId]>) -> Command {
    let replicas = replicas.map(<[_]>::to_vec);
    let changes = vec![ReassignPartition { partition, replicas }];
    Command::Reassign(Reassign {
        changes,
        throttle_bytes_per_second: None,
        keeps_replica_count: false,
    })
}

fn reassign(cluster: &mut Cluster, replicas: Option<&[BrokerId]>) -> Result<(), Failure> {
    let answer = cluster.run(&command(cluster.id(), replicas));
    let Answer::Reassigned(outcomes) = answer else { panic!() };
    outcomes.into_iter().next().unwrap()
}

/// The replica sets and the leader, as readable text.
fn moves(cluster: &Cluster) -> String {
    let partition = cluster.partition();
    format!(
        "{:?} adding {:?} removing {:?} isr {:?} leader {}",
        partition.replicas,
        partition.adding,
        partition.removing,
        partition.isr,
        partition.leader.map_or("-".to_owned(), |id| id.to_string())
    )
}

#[test]
fn a_move_removes_replicas_after_the_new_ones_are_in_sync() {
    let mut cluster = cluster();
    reassign(&mut cluster, Some(&[4, 2, 5])).unwrap();
    let begun = "[4, 2, 5, 1, 3] adding [4, 5] removing [1, 3] isr [2, 1, 3] leader 1";
    assert_eq!(moves(&cluster), begun);
    assert_eq!(cluster.partition().leader_epoch, 0, "the leader is the same");
    cluster.in_sync(&[1, 2, 3, 4]);
    assert_eq!(cluster.partition().leader_epoch, 0);
    let state = cluster.in_sync(&[1, 2, 3, 4, 5]);
    assert_eq!(state.leader, Some(1), "only its handover, which follows, replaces it");
    assert_eq!(moves(&cluster), "[4, 2, 5] adding [] removing [] isr [4, 2, 5] leader 4");
    assert_eq!(cluster.partition().leader_epoch, 1);
}

#[test]
fn a_move_completes_when_all_remaining_replicas_are_in_sync() {
    let mut cluster = cluster();
    cluster.in_sync(&[1, 3]);
    reassign(&mut cluster, Some(&[1, 2, 4])).unwrap();
    cluster.in_sync(&[1, 3, 4]);
    let waiting = "[1, 2, 4, 3] adding [4] removing [3] isr [1, 4, 3] leader 1";
    assert_eq!(moves(&cluster), waiting, "2 stays and is behind");
    cluster.in_sync(&[1, 4]);
    assert!(cluster.partition().is_reassigning());
    cluster.in_sync(&[1, 2, 4]);
    assert_eq!(moves(&cluster), "[1, 2, 4] adding [] removing [] isr [1, 2, 4] leader 1");
    assert_eq!(cluster.partition().leader_epoch, 1, "increases because a replica was removed");
}

#[test]
fn removing_or_reordering_replicas_copies_nothing() {
    let mut cluster = cluster();
    reassign(&mut cluster, Some(&[3, 1])).unwrap();
    assert_eq!(moves(&cluster), "[3, 1] adding [] removing [] isr [3, 1] leader 1");
    assert_eq!(cluster.partition().leader_epoch, 1);
    reassign(&mut cluster, Some(&[1, 3])).unwrap();
    assert_eq!(moves(&cluster), "[1, 3] adding [] removing [] isr [1, 3] leader 1");
    assert_eq!(cluster.partition().leader_epoch, 1, "no replica was removed");
    let idle = cluster.image.decide(&command(cluster.id(), Some(&[1, 3]))).unwrap();
    assert_eq!(idle.0, []);
}

#[test]
fn a_cancelled_move_restores_the_replicas() {
    let mut cluster = cluster();
    reassign(&mut cluster, Some(&[4, 5])).unwrap();
    cluster.in_sync(&[1, 2, 3, 4]);
    reassign(&mut cluster, None).unwrap();
    assert_eq!(moves(&cluster), "[1, 2, 3] adding [] removing [] isr [1, 2, 3] leader 1");
    assert_eq!(cluster.partition().leader_epoch, 1, "fetches of 4 must be refused now");
    let failure = reassign(&mut cluster, None).unwrap_err();
    assert_eq!(failure.code, ErrorCode::InvalidRequest);
}

#[test]
fn a_new_move_replaces_the_present_one() {
    let mut cluster = cluster();
    reassign(&mut cluster, Some(&[1, 2, 4])).unwrap();
    cluster.in_sync(&[1, 2, 3]);
    reassign(&mut cluster, Some(&[1, 2, 5])).unwrap();
    let replaced = "[1, 2, 5, 3] adding [5] removing [3] isr [1, 2, 3] leader 1";
    assert_eq!(moves(&cluster), replaced);
    reassign(&mut cluster, Some(&[1, 2, 3])).unwrap();
    assert_eq!(moves(&cluster), "[1, 2, 3] adding [] removing [] isr [1, 2, 3] leader 1");
}

#[test]
fn the_only_complete_replica_cannot_be_removed() {
    let mut cluster = cluster();
    reassign(&mut cluster, Some(&[4])).unwrap();
    cluster.in_sync(&[1, 4]);
    // The move is complete, so 4 is alone. Move it away and let the new replica be the last one in
    // sync.
    assert_eq!(moves(&cluster), "[4] adding [] removing [] isr [4] leader 4");
    reassign(&mut cluster, Some(&[5, 2])).unwrap();
    cluster.in_sync(&[4, 5]);
    cluster.fence(4);
    assert_eq!(moves(&cluster), "[5, 2, 4] adding [5, 2] removing [4] isr [5] leader 5");
    cluster.fence(5);
    let failure = reassign(&mut cluster, None).unwrap_err();
    assert!(failure.message.contains("[5"), "{failure}");
    let failure = reassign(&mut cluster, Some(&[4, 2])).unwrap_err();
    assert_eq!(failure.code, ErrorCode::InvalidRequest, "{failure}");
    cluster.fence(2);
    cluster.set(&[("unclean_leader_election", "true")]);
    cluster.unfence(4);
    reassign(&mut cluster, None).unwrap();
    assert_eq!(moves(&cluster), "[4] adding [] removing [] isr [4] leader 4");
}

/// The last leader is a new replica, and no other can lead. The eligible replicas may still turn
/// out to have lost data, so the move cannot be cancelled (simulator seed 678).
#[test]
fn the_last_leader_stays_while_no_other_replica_can_lead() {
    let mut cluster = cluster();
    cluster.set(&[("min_insync_replicas", "2")]);
    reassign(&mut cluster, Some(&[4, 2, 3])).unwrap();
    cluster.in_sync(&[1, 4]);
    for id in [1, 4] {
        cluster.fence(id);
    }
    let partition = cluster.partition();
    assert_eq!((partition.leader, partition.last_known_leader), (None, Some(4)));
    assert!(partition.elr.contains(&1), "{partition:?}");
    for back in [Some(&[1, 2, 3][..]), None] {
        let failure = reassign(&mut cluster, back).unwrap_err();
        assert!(failure.message.contains("the last leader"), "{failure}");
    }
    cluster.unfence(4);
    cluster.unfence(1);
    assert_eq!(cluster.partition().leader, Some(4));
    reassign(&mut cluster, None).unwrap();
    assert_eq!(moves(&cluster), "[2, 3, 1, 4] adding [] removing [4] isr [4] leader 4");
    cluster.in_sync(&[4, 1, 2, 3]);
    assert_eq!(moves(&cluster), "[2, 3, 1] adding [] removing [] isr [2, 3, 1] leader 2");
}

/// Even if unclean elections are allowed, records that can be copied are kept.
#[test]
fn a_move_off_a_read_only_broker_copies_its_records() {
    let mut cluster = Cluster::with_topic(1, &[("unclean_leader_election", "true")]);
    cluster.run(&super::cluster::register(2, 2));
    cluster.unfence(2);
    cluster.make_read_only(1);
    reassign(&mut cluster, Some(&[2])).unwrap();
    assert_eq!(moves(&cluster), "[2, 1] adding [2] removing [1] isr [1] leader 1");
    cluster.in_sync(&[1, 2]);
    assert_eq!(moves(&cluster), "[2] adding [] removing [] isr [2] leader 2");
}

#[test]
fn invalid_targets_are_refused() {
    let mut cluster = cluster();
    cluster.fence(4);
    cluster.run(&Command::SetDraining(SetDraining { broker_id: 5, draining: true }));
    for (target, hint) in [
        (&[][..], "1 to 32"),
        (&[1, 1], "replicas twice"),
        (&[1, 9], "no broker 9"),
        (&[1, 4], "not alive"),
        (&[1, 5], "draining"),
    ] {
        let failure = reassign(&mut cluster, Some(target)).unwrap_err();
        assert!(failure.message.contains(hint), "{:?} lacks {hint:?}", failure.message);
    }
    assert_eq!(cluster.partition().partition_epoch, 0);
    cluster.fence(2);
    reassign(&mut cluster, Some(&[2, 1])).unwrap();
    assert!(cluster.partition().is_reassigning(), "a fenced broker may keep its replica");
}

#[test]
fn a_throttle_can_be_set_with_a_move_or_alone() {
    let mut cluster = cluster();
    let Command::Reassign(mut with) = command(cluster.id(), Some(&[1, 2])) else { panic!() };
    with.throttle_bytes_per_second = Some(1 << 20);
    cluster.run(&Command::Reassign(with.clone()));
    assert_eq!(cluster.image.replication_throttle(), Some(1 << 20));
    // Zero removes the throttle.
    let none = Reassign {
        changes: Vec::new(),
        throttle_bytes_per_second: Some(0),
        keeps_replica_count: false,
    };
    let (records, _) = cluster.image.decide(&Command::Reassign(none)).unwrap();
    assert_eq!(records, [Record::ReplicationThrottled { bytes_per_second: None }]);
    let alone = |bytes_per_second| Command::SetReplicationThrottle { bytes_per_second };
    assert_eq!(cluster.image.decide(&alone(Some(1 << 20))).unwrap().0, []);
    let (records, _) = cluster.image.decide(&alone(None)).unwrap();
    assert_eq!(records, [Record::ReplicationThrottled { bytes_per_second: None }]);
}

#[test]
fn a_move_survives_the_restart_of_its_leader() {
    let mut cluster = cluster();
    reassign(&mut cluster, Some(&[4, 5])).unwrap();
    cluster.in_sync(&[1, 2, 3, 4]);
    cluster.restart(1, Restart::Killed);
    assert_eq!(
        moves(&cluster),
        "[4, 5, 1, 2, 3] adding [4, 5] removing [1, 2, 3] isr [4, 2, 3] leader 4"
    );
    cluster.in_sync(&[2, 4, 5]);
    assert_eq!(moves(&cluster), "[4, 5] adding [] removing [] isr [4, 5] leader 4");
}

/// `kafka-reassign-partitions --disallow-replication-factor-change`.
#[test]
fn a_move_can_be_bound_to_the_number_of_replicas() {
    let mut cluster = cluster();
    let mut bound = |replicas: &[BrokerId]| {
        let Command::Reassign(reassign) = command(cluster.id(), Some(replicas)) else { panic!() };
        let answer =
            cluster.run(&Command::Reassign(Reassign { keeps_replica_count: true, ..reassign }));
        let Answer::Reassigned(outcomes) = answer else { panic!() };
        outcomes.into_iter().next().unwrap().map_err(|failure| failure.message)
    };
    let changed = |to| Err(format!("The replication factor is changed from 3 to {to}"));
    assert_eq!(bound(&[1, 2]), changed(2));
    assert_eq!(bound(&[1, 2, 3, 4]), changed(4));
    bound(&[1, 2, 4]).unwrap();
    assert_eq!(bound(&[1, 2, 4, 5]), changed(4), "during a move, too");
    bound(&[1, 2, 5]).unwrap();
}
