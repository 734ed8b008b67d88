//! Controllers whose last log entry is torn or corrupt.

use std::path::Path;

use tidemark_controller::{EntryId, QuorumEvent};
use tidemark_protocol::{NodeId, batch::batches};
use tidemark_storage::{Disk, DiskFile};

use super::{
    cluster::Cluster,
    scenarios::{calm_and_large, decide, elected, others},
};

pub(super) const DELAY_MS: u64 = 10_000;

pub(super) fn is_any_doubtful(cluster: &Cluster) -> bool {
    cluster.hosts.values().any(|host| host.disk.exists(Path::new("/metadata/doubtful")).unwrap())
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    Flip,
    Zeros,
    Truncation,
}

/// Damages the last entry of a stopped node.
fn damage_last_entry(cluster: &Cluster, node: NodeId, damage: Damage) {
    let disk = &cluster.hosts[&node].disk;
    let path = Path::new("/metadata/log/00000000000000000000.log");
    let bytes = disk.read_file(path, usize::MAX).unwrap().unwrap();
    let entries = batches(bytes.into()).map_while(Result::ok);
    let last = entries.fold(0..0, |before, it| before.end..before.end + it.bytes().len());
    match damage {
        Damage::Flip => disk.bit_rot(path, last.end as u64 - 1, 1),
        Damage::Zeros => {
            let file = disk.open(path, 0).unwrap();
            file.write_at(last.start as u64, &vec![0; last.len()]).unwrap();
            file.sync(0..file.len()).unwrap();
        }
        Damage::Truncation => disk.truncate(path, last.start as u64),
    }
}

/// Lets the leader and `followers` store an entry, and kills each before it learns of the commit.
fn store_and_kill(cluster: &mut Cluster, leader: NodeId, followers: &[NodeId]) -> EntryId {
    let id = cluster.propose(leader).unwrap();
    cluster.step(leader, QuorumEvent::Flush);
    let has_it =
        |cluster: &Cluster, node| cluster.process(node).quorum.log().next_back() == Some(id);
    while followers.iter().any(|node| cluster.is_running(*node)) {
        cluster.advance();
        for node in followers {
            if cluster.is_running(*node) && has_it(cluster, *node) {
                cluster.kill(*node);
            }
        }
    }
    id
}

/// Only the leader and one follower have a committed entry, which is corrupt on that follower. All
/// nodes are down. Returns the leader, that follower and the other.
fn committed_and_corrupt(seed: u64, damage: Damage) -> (Cluster, [NodeId; 3], EntryId) {
    let (mut cluster, leader) = calm_and_large(seed, 3);
    let [corrupt, behind] = others(&cluster, leader)[..] else { panic!("there are three") };
    cluster.kill(behind);
    let id = store_and_kill(&mut cluster, leader, &[corrupt]);
    cluster.run_until(50, "it is committed", |cluster| cluster.oracle.is_committed(id));
    cluster.kill(leader);
    cluster.run(10);
    damage_last_entry(&cluster, corrupt, damage);
    (cluster, [leader, corrupt, behind], id)
}

#[test]
fn a_corrupt_last_entry_is_not_lost_if_the_other_node_that_has_it_returns_in_time() {
    let damages = [Damage::Flip, Damage::Zeros, Damage::Truncation];
    for (seed, damage) in (0..6).zip(damages.into_iter().cycle()) {
        let (mut cluster, [leader, corrupt, behind], id) = committed_and_corrupt(seed, damage);
        cluster.start(corrupt);
        if seed % 2 == 1 {
            // The first start has erased the entry.
            cluster.lose_power(corrupt);
            cluster.start(corrupt);
        }
        cluster.start(behind);
        cluster.run(DELAY_MS - 2_000);
        assert_eq!(cluster.leader(), None, "seed {seed}, {damage:?}");
        cluster.start(leader);
        assert_eq!(elected(&mut cluster), leader);
        assert!(cluster.process(corrupt).quorum.log().any(|entry| entry == id));
    }
}

#[test]
fn a_log_that_a_leader_has_confirmed_votes_at_once() {
    let (mut cluster, [leader, corrupt, behind], _) = committed_and_corrupt(0, Damage::Zeros);
    for node in [leader, corrupt, behind] {
        cluster.start(node);
    }
    let leader = elected(&mut cluster);
    cluster.run(50);
    for node in [leader, corrupt] {
        cluster.kill(node);
    }
    cluster.start(corrupt);
    cluster.run_until(2_000, "another leader", |cluster| cluster.leader().is_some());
}

/// Three stopped nodes, whose last entries are all torn.
fn all_torn(seed: u64) -> Cluster {
    let (mut cluster, leader) = calm_and_large(seed, 3);
    let followers = others(&cluster, leader);
    for node in &followers {
        cluster.network.cut(*node, leader);
    }
    store_and_kill(&mut cluster, leader, &followers);
    cluster.kill(leader);
    cluster.run(10);
    cluster.network.heal();
    (1..=3).for_each(|node| damage_last_entry(&cluster, node, Damage::Flip));
    cluster
}

#[test]
fn any_two_of_three_start_after_all_last_entries_were_torn() {
    for down in 1..=3 {
        let mut cluster = all_torn(u64::from(down));
        for node in others(&cluster, down) {
            cluster.start(node);
        }
        cluster.run(DELAY_MS);
        let leader = elected(&mut cluster);
        cluster.run(100);
        decide(&mut cluster, leader);
    }
}

#[test]
fn all_three_start_without_a_delay() {
    for seed in 0..4 {
        let mut cluster = all_torn(seed);
        (1..=3).for_each(|node| cluster.start(node));
        let leader = elected(&mut cluster);
        cluster.run(100);
        decide(&mut cluster, leader);
    }
}

#[test]
fn a_single_controller_starts_at_once_after_a_torn_write() {
    let (mut cluster, only) = calm_and_large(0, 1);
    cluster.propose(only).unwrap();
    cluster.kill(only);
    damage_last_entry(&cluster, only, Damage::Flip);
    cluster.start(only);
    cluster.run_until(50, "it leads", |cluster| cluster.leader().is_some());
    decide(&mut cluster, only);
}
