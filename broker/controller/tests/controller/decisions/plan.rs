//! Plans: a broker's work after a metadata change, and the replicas that should move.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::{
    AddPartitions, AlterPartition, AlterPartitions, Command, CreateTopic, DeleteTopic, Image,
    IsrMember, Reassign, ReassignPartition, SetDraining,
    plan::{Difference, Moves, balance, difference, drain, evacuate, place, replica_brokers},
};
use tidemark_protocol::{BrokerId, TopicId, TopicPartition};

use super::cluster::{Cluster, Restart, TOPIC, create, register};

/// The numbers of partitions to open, assign, release and delete.
fn counts(difference: &Difference) -> [usize; 4] {
    let Difference { open, assign, release, delete, .. } = difference;
    [open, assign, release, delete].map(Vec::len)
}

/// The work of broker 1 after `act`.
fn follow(cluster: &mut Cluster, act: impl FnOnce(&mut Cluster)) -> Difference {
    let before = cluster.image.clone();
    act(cluster);
    difference(&before, &cluster.image, 1)
}

#[test]
fn a_broker_opens_new_partitions_and_deletes_removed_ones() {
    let mut cluster = Cluster::new(2);
    let create = |cluster: &mut Cluster, id: u8| {
        let command = CreateTopic { id: TopicId([id; 16]), ..create(TOPIC, 3, 2) };
        cluster.run(&Command::CreateTopic(command));
    };
    let delete = |cluster: &mut Cluster| {
        cluster.run(&Command::DeleteTopic(DeleteTopic::by_name(TOPIC)));
    };
    let opened = follow(&mut cluster, |cluster| create(cluster, 1));
    assert_eq!(counts(&opened), [3, 0, 0, 0]);
    let everything = difference(&Image::default(), &cluster.image, 1);
    assert_eq!(everything.open, opened.open, "as after a start");
    assert_eq!(counts(&difference(&Image::default(), &cluster.image, 7)), [0; 4]);
    let more = follow(&mut cluster, |cluster| {
        let (name, partitions) = (TOPIC.to_owned(), 5);
        let command =
            AddPartitions { name, partitions, seed: 0, validate_only: false, replicas: Vec::new() };
        cluster.run(&Command::AddPartitions(command));
    });
    assert_eq!(counts(&more), [2, 0, 0, 0]);
    let recreated = follow(&mut cluster, |cluster| {
        delete(cluster);
        create(cluster, 2);
    });
    assert_eq!(counts(&recreated), [3, 0, 0, 5]);
    assert_eq!(recreated.deleted_topics[0].id, TopicId([1; 16]));
    assert_eq!(recreated.open[0].id.topic_id, TopicId([2; 16]));
    assert_eq!(counts(&follow(&mut cluster, |_| {})), [0; 4]);
}

#[test]
fn a_replica_is_assigned_again_only_after_relevant_changes() {
    let mut cluster = Cluster::with_topic(3, &[]);
    let idle = follow(&mut cluster, |cluster| {
        cluster.run(&register(4, 1));
        cluster.unfence(4);
        cluster.run(&Command::CreateTopic(CreateTopic { seed: 3, ..create("other", 1, 1) }));
        cluster.run(&Command::SetDraining(SetDraining { broker_id: 2, draining: true }));
    });
    assert_eq!(counts(&idle), [0; 4]);
    let assigned = [0, 1, 0, 0];
    let in_sync = follow(&mut cluster, |cluster| drop(cluster.in_sync(&[1, 2])));
    assert_eq!(counts(&in_sync), assigned);
    let settings = follow(&mut cluster, |cluster| cluster.set(&[("retention_ms", "1h")]));
    assert_eq!(counts(&settings), assigned);
    let unfenced = follow(&mut cluster, |cluster| {
        cluster.fence(3);
        cluster.unfence(3);
    });
    assert_eq!(counts(&unfenced), [0; 4], "3 has the same registration and stays out of sync");
    let fenced = follow(&mut cluster, |cluster| cluster.fence(3));
    assert_eq!(counts(&fenced), assigned, "the partition is the same, its brokers are not");
    let restarted = follow(&mut cluster, |cluster| cluster.restart(3, Restart::Killed));
    assert_eq!(counts(&restarted), assigned);
    let partition = cluster.partition();
    let brokers: Vec<_> = replica_brokers(&cluster.image, partition)
        .into_iter()
        .map(|member| (member.id, member.broker_epoch, member.eligible))
        .collect();
    let epoch = |id| cluster.image.broker(id).unwrap().epoch;
    assert_eq!(brokers, [(1, epoch(1), true), (2, epoch(2), true), (3, epoch(3), false)]);
}

#[test]
fn a_replica_that_moves_away_is_released() {
    let mut cluster = Cluster::with_topic(2, &[]);
    let released = follow(&mut cluster, |cluster| {
        let changes = vec![ReassignPartition { partition: cluster.id(), replicas: Some(vec![2]) }];
        let throttle_bytes_per_second = None;
        cluster.run(&Command::Reassign(Reassign {
            changes,
            throttle_bytes_per_second,
            keeps_replica_count: false,
        }));
    });
    assert_eq!(counts(&released), [0, 0, 1, 0]);
    assert_eq!(released.release[0].partition.replicas, [1, 2], "in its last state");
}

/// Live brokers `1..=brokers` in `racks` racks, and `partitions` partitions on the first `used`
/// brokers.
fn racked(brokers: u32, racks: u32, used: u32, partitions: u32) -> Cluster {
    let mut cluster = Cluster::new(0);
    for id in 1..=brokers {
        let Command::RegisterBroker(mut command) = register(id, 1) else { unreachable!() };
        command.rack = Some(format!("rack-{}", id % racks));
        cluster.run(&Command::RegisterBroker(command));
        if id <= used {
            cluster.unfence(id);
        }
    }
    cluster.run(&Command::CreateTopic(create(TOPIC, partitions, 2)));
    for id in used + 1..=brokers {
        cluster.unfence(id);
    }
    cluster
}

/// Carries out a plan until all new replicas are in sync.
fn carry_out(cluster: &mut Cluster, moves: Moves) {
    let changes = moves.changes;
    let moved: Vec<_> = changes.iter().map(|change| change.partition).collect();
    cluster.run(&Command::Reassign(Reassign {
        changes,
        throttle_bytes_per_second: None,
        keeps_replica_count: false,
    }));
    for id in moved {
        let partition = cluster.image.partition(id).unwrap();
        let Some(leader) = partition.leader.filter(|_| partition.is_reassigning()) else {
            continue;
        };
        let epoch = |id: BrokerId| cluster.image.broker(id).map_or(0, |broker| broker.epoch);
        let member = |id: &BrokerId| IsrMember { id: *id, broker_epoch: epoch(*id) };
        let change = AlterPartition {
            topic_id: id.topic_id,
            partition: id.partition,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            isr: partition.replicas.iter().map(member).collect(),
            successor: None,
        };
        let (broker_id, broker_epoch, changes) = (leader, epoch(leader), vec![change]);
        let command = AlterPartitions { broker_id, broker_epoch, changes };
        cluster.run(&Command::AlterPartitions(command));
    }
}

/// Numbers of replicas and leaders by broker.
fn held(cluster: &Cluster) -> BTreeMap<BrokerId, (u32, u32)> {
    let ids = cluster.image.brokers().map(|broker| (broker.id, (0, 0)));
    let mut held: BTreeMap<_, _> = ids.collect();
    for partition in &cluster.image.topic(TOPIC).unwrap().partitions {
        assert!(!partition.is_reassigning());
        let racks: Vec<_> =
            partition.replicas.iter().map(|id| &cluster.image.broker(*id).unwrap().rack).collect();
        assert_ne!(racks[0], racks[1], "two racks");
        for (place, id) in partition.replicas.iter().enumerate() {
            let counts = held.get_mut(id).unwrap();
            *counts = (counts.0 + 1, counts.1 + u32::from(place == 0));
        }
    }
    held
}

#[test]
fn a_broker_is_drained_in_batches_and_racks_stay_apart() {
    let mut cluster = racked(6, 3, 6, 30);
    assert!((9..=11).contains(&held(&cluster)[&1].0));
    assert_eq!(drain(&cluster.image, 100), Moves::default(), "no broker is draining");
    let set = |draining| Command::SetDraining(SetDraining { broker_id: 1, draining });
    cluster.run(&set(true));
    let mut batches = 0;
    loop {
        let moves = drain(&cluster.image, 4);
        assert!(moves.changes.len() <= 4 && moves.stuck.is_empty());
        let has_more = moves.has_more;
        carry_out(&mut cluster, moves);
        batches += 1;
        if !has_more {
            break;
        }
    }
    assert_eq!(batches, 3);
    let held = held(&cluster);
    assert_eq!(held[&1], (0, 0));
    let others = held.iter().filter(|(id, _)| **id != 1).map(|(_, counts)| *counts);
    let (replicas, led): (Vec<_>, Vec<_>) = others.unzip();
    assert!(replicas.iter().all(|count| (9..=16).contains(count)), "{replicas:?}");
    assert!(led.iter().all(|count| (5..=8).contains(count)), "{led:?}");
    cluster.run(&set(false));
    assert_eq!(drain(&cluster.image, 100), Moves::default());
}

#[test]
fn moves_to_a_draining_broker_get_another_destination() {
    let mut cluster = Cluster::with_topic(2, &[]);
    for id in [3, 4] {
        cluster.run(&register(id, 1));
        cluster.unfence(id);
    }
    let changes = vec![ReassignPartition { partition: cluster.id(), replicas: Some(vec![3, 2]) }];
    cluster.run(&Command::Reassign(Reassign {
        changes,
        throttle_bytes_per_second: None,
        keeps_replica_count: false,
    }));
    cluster.run(&Command::SetDraining(SetDraining { broker_id: 1, draining: true }));
    assert_eq!(drain(&cluster.image, 10), Moves::default(), "it is leaving already");
    // Broker 3 is fenced and never gets in sync, and the limit 0 allows no new moves.
    cluster.fence(3);
    cluster.run(&Command::SetDraining(SetDraining { broker_id: 3, draining: true }));
    let moves = drain(&cluster.image, 0);
    assert_eq!(moves.changes[0].replicas, Some(vec![4, 2]));
    carry_out(&mut cluster, moves);
    assert_eq!(cluster.partition().replicas, [4, 2]);
}

#[test]
fn an_in_sync_replica_on_a_draining_broker_stays_until_the_others_are_in_sync() {
    let mut cluster = Cluster::with_topic(2, &[]);
    for id in 3..=5 {
        cluster.run(&register(id, 1));
        cluster.unfence(id);
    }
    let changes = vec![ReassignPartition { partition: cluster.id(), replicas: Some(vec![3, 4]) }];
    cluster.run(&Command::Reassign(Reassign {
        changes,
        throttle_bytes_per_second: None,
        keeps_replica_count: false,
    }));
    cluster.in_sync(&[1, 2, 3]);
    let drained = |cluster: &mut Cluster, broker_id| {
        cluster.run(&Command::SetDraining(SetDraining { broker_id, draining: true }));
        drain(&cluster.image, 10).changes
    };
    assert_eq!(drained(&mut cluster, 3), []);
    // Back to a broker from which it was moving away, and which is in sync.
    let changes = drained(&mut cluster, 4);
    assert_eq!(changes[0].replicas, Some(vec![3, 1]));
}

#[test]
fn a_drain_reports_partitions_without_a_destination() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.run(&Command::SetDraining(SetDraining { broker_id: 1, draining: true }));
    let moves = drain(&cluster.image, 10);
    assert_eq!((moves.changes.len(), moves.stuck), (0, vec![cluster.id()]));
    cluster.run(&register(3, 1));
    assert_eq!(drain(&cluster.image, 10).stuck.len(), 1, "3 is fenced");
    cluster.unfence(3);
    let moves = drain(&cluster.image, 10);
    assert_eq!(moves.changes[0].replicas, Some(vec![3, 2]));
    carry_out(&mut cluster, moves);
    assert_eq!(cluster.partition().replicas, [3, 2]);
    assert_eq!(drain(&cluster.image, 10), Moves::default());
}

#[test]
fn a_plan_reports_all_partitions_without_a_destination() {
    let mut cluster = Cluster::new(3);
    cluster.run(&Command::CreateTopic(create("narrow", 3, 2)));
    cluster.run(&Command::CreateTopic(create(TOPIC, 3, 3)));
    let (narrow, wide) = (ids(&cluster, "narrow"), ids(&cluster, TOPIC));
    let all = [&narrow[..], &wide].concat();
    let moves = evacuate(&cluster.image, &all, &[3], 1).unwrap();
    assert_eq!((moves.changes.len(), moves.has_more), (1, true));
    assert_eq!(moves.stuck.len(), 1, "the limit of moves applies to these, too");
    let moves = evacuate(&cluster.image, &all, &[3], 100).unwrap();
    assert_eq!(moves.stuck, wide);
    assert_eq!(evacuate(&cluster.image, &narrow, &[3], 100).unwrap().stuck, []);
    cluster.run(&Command::SetDraining(SetDraining { broker_id: 1, draining: true }));
    cluster.run(&register(4, 1));
    cluster.unfence(4);
    let moves = evacuate(&cluster.image, &wide, &[4], 100).unwrap();
    assert_eq!(moves, Moves::default(), "the plan is not about the draining broker 1");
    assert!(evacuate(&cluster.image, &narrow, &[9], 100).is_err());
}

fn ids(cluster: &Cluster, topic: &str) -> Vec<TopicPartition> {
    let topic = cluster.image.topic(topic).unwrap();
    let (topic_id, partitions) = (topic.id, 0..topic.partition_count());
    partitions.map(|partition| TopicPartition { topic_id, partition }).collect()
}

/// The brokers of each partition after it was placed on `on`.
fn placed(cluster: &mut Cluster, on: &[BrokerId], replication_factor: u16) -> Vec<Vec<BrokerId>> {
    let ids = ids(cluster, TOPIC);
    let moves = place(&cluster.image, &ids, on, Some(replication_factor)).unwrap();
    carry_out(cluster, moves);
    let again = place(&cluster.image, &ids, on, Some(replication_factor)).unwrap();
    assert_eq!(again, Moves::default(), "the partitions are in place");
    let topic = cluster.image.topic(TOPIC).unwrap();
    topic.partitions.iter().map(|partition| partition.replicas.clone()).collect()
}

#[test]
fn another_replication_factor_uses_as_many_racks_as_possible() {
    // Racks 1 and 4, 2 and 5, 3 and 6, with a partition on every pair of brokers in different
    // racks.
    let mut cluster = racked(6, 3, 6, 24);
    let racks = |replicas: &[BrokerId]| replicas.iter().map(|id| id % 3).collect::<BTreeSet<_>>();
    let pairs = (1..=6).flat_map(|first| (1..=6).map(move |second| vec![first, second]));
    let before: Vec<_> = pairs.filter(|pair| racks(pair).len() == 2).collect();
    let changes = ids(&cluster, TOPIC).into_iter().zip(&before);
    let change = |(partition, pair): (_, &Vec<_>)| ReassignPartition {
        partition,
        replicas: Some(pair.clone()),
    };
    let changes = changes.map(change).collect();
    carry_out(&mut cluster, Moves { changes, ..Moves::default() });
    let three = placed(&mut cluster, &[], 3);
    for (two, three) in before.iter().zip(&three) {
        assert!(two.iter().all(|id| three.contains(id)), "{two:?} became {three:?}");
        assert_eq!(racks(three).len(), 3, "{two:?} became {three:?}");
    }
    assert!(held(&cluster).values().all(|(replicas, _)| *replicas == 12));
    placed(&mut cluster, &[], 5);
    for replicas in placed(&mut cluster, &[], 2) {
        assert_eq!(racks(&replicas).len(), 2, "{replicas:?}");
    }
    for replicas in placed(&mut cluster, &[1, 4, 5], 2) {
        assert_eq!(racks(&replicas).len(), 2, "{replicas:?}");
    }
}

#[test]
fn new_brokers_get_their_share_with_the_fewest_moves() {
    let mut cluster = racked(5, 5, 3, 30);
    let all = ids(&cluster, TOPIC);
    let moves = balance(&cluster.image, &all, 100);
    assert_eq!(moves.changes.len(), 24, "two brokers of five get 12 replicas of 60 each");
    assert!(!moves.has_more && balance(&cluster.image, &all, 10).has_more);
    carry_out(&mut cluster, moves);
    let held = held(&cluster);
    for (replicas, led) in held.values() {
        assert_eq!(*replicas, 12);
        assert!((5..=7).contains(led), "{held:?}");
    }
    assert_eq!(balance(&cluster.image, &all, 100), Moves::default());
}

#[test]
fn balancing_a_single_topic_uses_a_new_broker() {
    for replication_factor in [1, 3] {
        let mut cluster = Cluster::new(3);
        cluster.run(&Command::CreateTopic(create("others", 30, 3)));
        cluster.run(&Command::CreateTopic(create(TOPIC, 12, replication_factor)));
        cluster.run(&register(4, 1));
        cluster.unfence(4);
        let asked = ids(&cluster, TOPIC);
        let moves = balance(&cluster.image, &asked, 100);
        assert!(moves.changes.iter().all(|change| asked.contains(&change.partition)));
        carry_out(&mut cluster, moves);
        let held = |broker| {
            let partitions = asked.iter().map(|id| cluster.image.partition(*id).unwrap());
            partitions.filter(|partition| partition.replicas.contains(&broker)).count()
        };
        let share = 3 * usize::from(replication_factor);
        assert_eq!([1, 2, 3, 4].map(held), [share; 4]);
    }
}

#[test]
fn placing_and_balancing_spread_preferred_leaders() {
    let mut cluster = Cluster::new(1);
    cluster.run(&Command::CreateTopic(create(TOPIC, 6, 1)));
    for id in [2, 3] {
        cluster.run(&register(id, 1));
        cluster.unfence(id);
    }
    let leaders = |lists: &[Vec<BrokerId>]| {
        let mut leaders: Vec<_> = lists.iter().map(|replicas| replicas[0]).collect();
        leaders.sort_unstable();
        leaders
    };
    assert_eq!(leaders(&placed(&mut cluster, &[], 3)), [1, 1, 2, 2, 3, 3]);

    // Leaders are even in total, but not within each topic.
    cluster.run(&Command::CreateTopic(create("others", 12, 3)));
    let list = |cluster: &mut Cluster, topic, lists: &[[BrokerId; 3]]| {
        let to = lists.iter().cycle().map(|replicas| Some(replicas.to_vec()));
        let changes = ids(cluster, topic).into_iter().zip(to);
        let change = |(partition, replicas)| ReassignPartition { partition, replicas };
        let changes = changes.map(change).collect();
        carry_out(cluster, Moves { changes, ..Moves::default() });
    };
    list(&mut cluster, TOPIC, &[[1, 2, 3]]);
    list(&mut cluster, "others", &[[2, 3, 1], [3, 1, 2]]);
    let all = [ids(&cluster, TOPIC), ids(&cluster, "others")].concat();
    let moves = balance(&cluster.image, &all, 100);
    assert_eq!(moves.changes.len(), 8, "two stay with 1, and eight with 2 and 3");
    carry_out(&mut cluster, moves);
    assert_eq!(leaders(&placed(&mut cluster, &[], 3)), [1, 1, 2, 2, 3, 3]);
    assert_eq!(balance(&cluster.image, &all, 100), Moves::default());
}

#[test]
fn one_plan_balances_any_number_of_new_brokers() {
    for (old, new) in [(3_u32, 1), (3, 3), (4, 2), (5, 3)] {
        let mut cluster = Cluster::new(old);
        let mut all = Vec::new();
        for (name, partitions, replication_factor) in [("a", 7, 1), ("b", 13, 2), ("c", 20, 3)] {
            cluster.run(&Command::CreateTopic(create(name, partitions, replication_factor)));
            all.extend(ids(&cluster, name));
        }
        for id in old + 1..=old + new {
            cluster.run(&register(id, 1));
            cluster.unfence(id);
        }
        let moves = balance(&cluster.image, &all, 100);
        carry_out(&mut cluster, moves);
        let mut held = BTreeMap::new();
        for id in all.iter().flat_map(|id| &cluster.image.partition(*id).unwrap().replicas) {
            *held.entry(*id).or_insert(0_u32) += 1;
        }
        let share = 93 / (old + new);
        assert!((1..=old + new).all(|id| held.contains_key(&id)), "{held:?}");
        assert!(held.values().all(|held| [share, share + 1].contains(held)), "{held:?}");
        assert_eq!(balance(&cluster.image, &all, 100), Moves::default());
    }
}
