//! Scripted quorum scenarios, each covering a single event.

use std::path::Path;

use tidemark_controller::{
    FeatureLevel, LogEntry, ProposeError, Quorum, QuorumEvent, Record, VoterChange,
};
use tidemark_protocol::{
    NodeId, TopicId,
    messages::{TopicSettings, VoterId},
};
use tidemark_storage::{Disk, testing::Faults};

use super::{cluster::Cluster, network::Weather};

/// A cluster with a leader and a reliable network.
fn calm(seed: u64, voters: u32) -> (Cluster, NodeId) {
    calmed(Cluster::new(seed, voters))
}

/// The same, for large decisions.
pub(super) fn calm_and_large(seed: u64, voters: u32) -> (Cluster, NodeId) {
    calmed(Cluster::with_snapshots_every(1 << 20, seed, voters))
}

fn calmed(mut cluster: Cluster) -> (Cluster, NodeId) {
    cluster.network.weather = Weather { delay_max_ms: 3, ..Weather::default() };
    let leader = elected(&mut cluster);
    (cluster, leader)
}

/// Waits for an active leader that all running nodes follow.
pub(super) fn elected(cluster: &mut Cluster) -> NodeId {
    cluster.run_until(2_000, "a leader", |cluster| leads_all(cluster).is_some());
    leads_all(cluster).unwrap()
}

fn leads_all(cluster: &Cluster) -> Option<NodeId> {
    let leader = cluster.leader()?;
    let status = cluster.process(leader).quorum.status();
    let mut running = cluster.nodes().into_iter().filter(|node| cluster.is_running(*node));
    let is_followed = running.all(|node| {
        let other = cluster.process(node).quorum.status();
        other.leader == Some(leader) && other.committed_index == status.log_end_index
    });
    is_followed.then_some(leader)
}

pub(super) fn others(cluster: &Cluster, than: NodeId) -> Vec<NodeId> {
    cluster.nodes().into_iter().filter(|node| *node != than).collect()
}

/// Commits a decision and waits until all running nodes have applied it.
pub(super) fn decide(cluster: &mut Cluster, leader: NodeId) {
    let id = cluster.propose(leader).unwrap();
    cluster.step(leader, QuorumEvent::Flush);
    cluster.run_until(1_000, "all nodes apply the decision", |cluster| {
        let mut running = cluster.nodes().into_iter().filter(|node| cluster.is_running(*node));
        running.all(|node| cluster.process(node).image.metadata_index() > id.index)
    });
}

#[test]
fn a_leader_whose_connections_close_is_replaced_at_once() {
    for seed in 0..20 {
        let (mut cluster, leader) = calm(seed, 3);
        cluster.kill(leader);
        // Messages that were sent before the connection closed arrive first.
        cluster.run(3);
        for node in others(&cluster, leader) {
            cluster.step(node, QuorumEvent::PeerLost { node: leader });
        }
        // Far less than the shortest election timeout, which applies to silence.
        cluster.run_until(150, "another leader", |cluster| {
            cluster.leader().is_some_and(|other| other != leader)
        });
    }
}

#[test]
fn a_silent_leader_is_replaced() {
    for seed in 0..20 {
        let (mut cluster, leader) = calm(seed, 3);
        cluster.kill(leader);
        cluster.run_until(1_200, "another leader", |cluster| {
            cluster.leader().is_some_and(|other| other != leader)
        });
    }
}

/// How long the followers take to give up a leader that has become silent.
fn time_to_notice(cluster: &mut Cluster, leader: NodeId) -> u64 {
    let (killed_ms, followers) = (cluster.now_ms, others(cluster, leader));
    cluster.kill(leader);
    cluster.run_until(5_000, "a follower notices", |cluster| {
        followers.iter().any(|node| cluster.process(*node).quorum.status().leader != Some(leader))
    });
    cluster.now_ms - killed_ms
}

#[test]
fn nodes_that_are_slower_than_the_election_timeout_find_a_leader_and_then_fail_over_as_before() {
    for seed in 0..5 {
        let mut cluster = Cluster::new(seed, 3);
        // A round trip takes longer than the longest configured timeout.
        cluster.network.latency_ms = 300;
        cluster.run_until(20_000, "a leader", |cluster| leads_all(cluster).is_some());
        cluster.network.latency_ms = 0;
        cluster.run(10_000);
        let leader = elected(&mut cluster);
        assert!(time_to_notice(&mut cluster, leader) <= 420, "seed {seed}");
    }
}

#[test]
fn a_time_without_a_majority_does_not_lengthen_the_election_timeout() {
    for seed in 0..5 {
        let (mut cluster, _) = calm(seed, 3);
        cluster.run(1_500);
        cluster.network.split(&[1, 2], &[2, 3]);
        cluster.run(5_000);
        cluster.network.heal();
        cluster.run_until(1_200, "a leader", |cluster| cluster.leader().is_some());
    }
}

#[test]
fn a_disconnected_follower_does_not_cause_an_election() {
    let (mut cluster, leader) = calm(1, 3);
    let term = cluster.process(leader).quorum.status().term;
    let node = others(&cluster, leader)[0];
    for _ in 0..10 {
        cluster.step(node, QuorumEvent::PeerLost { node: leader });
        cluster.run(100);
    }
    let far = others(&cluster, leader)[1];
    cluster.network.split(&[far], &[leader, node]);
    cluster.run(2_000);
    cluster.network.heal();
    cluster.run(500);
    let status = cluster.process(leader).quorum.status();
    assert!(status.is_leader && status.term == term, "{status:?}");
    assert!(status.voters.iter().all(|voter| voter.is_alive));
}

#[test]
fn a_leader_without_a_majority_steps_down() {
    let (mut cluster, leader) = calm(2, 3);
    let rest = others(&cluster, leader);
    cluster.network.split(&[leader], &rest);
    cluster
        .run_until(600, "it notices", |cluster| !cluster.process(leader).quorum.status().is_leader);
    assert_eq!(cluster.propose(leader), Err(ProposeError::NotLeader));
}

#[test]
fn a_controller_with_a_replaced_disk_does_not_vote_again() {
    for seed in 0..10 {
        let (mut cluster, leader) = calm(seed, 3);
        let rest = others(&cluster, leader);
        let (near, far) = (rest[0], rest[1]);
        cluster.network.split(&[far], &[leader, near]);
        let id = cluster.propose(leader).unwrap();
        cluster.step(leader, QuorumEvent::Flush);
        cluster.run_until(500, "two of three have it", |cluster| {
            cluster.process(leader).image.metadata_index() > id.index
        });
        // One of the two loses its disk and comes back empty; the other is unreachable.
        let old = cluster.hosts[&near].me;
        let new = cluster.add_passive(near);
        cluster.network.heal();
        cluster.network.split(&[leader], &[near, far]);
        cluster.run(3_000);
        for node in [near, far] {
            assert!(!cluster.process(node).quorum.status().is_leader, "seed {seed}");
        }
        // When the other is reachable again, the cluster has all entries, and the new disk gets
        // them.
        cluster.network.heal();
        cluster.run_until(1_000, "a leader", |cluster| cluster.leader().is_some());
        replace(&mut cluster, old, new);
        assert!(cluster.process(near).image.metadata_index() > id.index);
    }
}

/// Two of three controllers have replaced their disks, and lose power just when the last voter
/// without a disk is removed; then the third replaces its disk, too. The first two are a majority
/// of the present voters, and have to know that.
#[test]
fn a_removed_voter_stays_removed_after_a_power_loss() {
    for seed in 0..10 {
        let (mut cluster, leader) = calm(seed, 3);
        for node in others(&cluster, leader) {
            let old = cluster.hosts[&node].me;
            let new = cluster.add_passive(node);
            replace(&mut cluster, old, new);
        }
        let rest = others(&cluster, leader);
        let voters = cluster.voters(rest[0]);
        assert!(rest.iter().all(|node| cluster.voters(*node) == voters && voters.len() == 3));
        for node in rest.iter().chain([&leader]) {
            cluster.lose_power(*node);
        }
        for node in &rest {
            cluster.start(*node);
            assert_eq!(cluster.voters(*node), voters, "seed {seed}");
        }
        cluster.run_until(2_000, "one of the two leads", |cluster| cluster.leader().is_some());
    }
}

#[test]
fn a_new_disk_gets_its_vote_only_after_the_old_one_has_lost_it() {
    let (mut cluster, leader) = calm(1, 3);
    let node = others(&cluster, leader)[0];
    let (old, voters) = (cluster.hosts[&node].me, cluster.voters(leader));
    let new = cluster.add_passive(node);
    cluster.change_voters(VoterChange::Add(new));
    cluster.run(2_000);
    assert_eq!(cluster.voters(node), voters, "it has caught up, as a learner");
    cluster.change_voters(VoterChange::Remove(old));
    cluster.run_until(1_000, "it votes", |cluster| cluster.voters(leader).contains(&new));
}

/// Repeats a replacement of a voter until it is complete.
fn replace(cluster: &mut Cluster, old: VoterId, new: VoterId) {
    let limit_ms = cluster.now_ms + 5_000;
    loop {
        cluster.run(50);
        assert!(cluster.now_ms < limit_ms, "not replaced:\n{}", cluster.describe());
        let Some(leader) = cluster.leader() else { continue };
        let voters = cluster.voters(leader);
        if voters.contains(&old) {
            cluster.change_voters(VoterChange::Remove(old));
        } else if !voters.contains(&new) {
            cluster.change_voters(VoterChange::Add(new));
        } else if leads_all(cluster).is_some() {
            return;
        }
    }
}

#[test]
fn leadership_is_transferred_at_any_moment() {
    let (mut cluster, mut leader) = calm(1, 3);
    for pause_ms in 0..60 {
        // The library forgets once in an election timeout who was heard.
        cluster.run(400 + 7 * pause_ms);
        cluster.step(leader, QuorumEvent::TransferLeadership { to: None });
        cluster.run_until(150, "another leader", |cluster| {
            leads_all(cluster).is_some_and(|other| other != leader)
        });
        leader = cluster.leader().unwrap();
    }
}

#[test]
fn leadership_can_be_transferred() {
    let (mut cluster, leader) = calm(3, 3);
    let to = others(&cluster, leader)[1];
    cluster.step(leader, QuorumEvent::TransferLeadership { to: Some(to) });
    assert_eq!(
        cluster.propose(leader),
        Err(ProposeError::NotLeader),
        "decisions wait for the next leader"
    );
    cluster.run_until(100, "it leads", |cluster| leads_all(cluster) == Some(to));
    cluster.step(to, QuorumEvent::TransferLeadership { to: None });
    cluster.run_until(100, "another controller leads", |cluster| {
        leads_all(cluster).is_some_and(|leader| leader != to)
    });
    let leader = elected(&mut cluster);
    decide(&mut cluster, leader);
}

#[test]
fn a_failed_transfer_leaves_the_leader_in_place() {
    let (mut cluster, leader) = calm(4, 3);
    let to = others(&cluster, leader)[0];
    cluster.kill(to);
    cluster.step(leader, QuorumEvent::TransferLeadership { to: Some(to) });
    cluster.run(500);
    assert!(cluster.process(leader).quorum.status().is_leader);
    decide(&mut cluster, leader);
}

#[test]
fn one_controller_becomes_three_and_one_again() {
    let (mut cluster, leader) = calm(5, 1);
    decide(&mut cluster, leader);
    for node in [2, 3] {
        let me = cluster.add_passive(node);
        cluster.change_voters(VoterChange::Add(me));
        cluster.run_until(1_000, "it votes", |cluster| {
            leads_all(cluster).is_some() && cluster.voters(node).contains(&me)
        });
        decide(&mut cluster, leader);
    }
    // A leader that is to be removed first transfers its leadership, and its successor removes it.
    let me = cluster.hosts[&leader].me;
    for _ in 0..20 {
        cluster.change_voters(VoterChange::Remove(me));
        cluster.run(100);
    }
    let next = cluster.leader().unwrap();
    assert!(next != leader && cluster.voters(next).len() == 2, "{}", cluster.describe());
    let other = 5 - next;
    let me = cluster.hosts[&other].me;
    cluster.change_voters(VoterChange::Remove(me));
    cluster.run_until(500, "it is alone", |cluster| cluster.voters(next).len() == 1);
    // Removed controllers try to win elections, and are ignored.
    cluster.run(2_000);
    assert!(cluster.process(next).quorum.status().is_leader, "{}", cluster.describe());
    let id = cluster.propose(next).unwrap();
    cluster.step(next, QuorumEvent::Flush);
    assert!(cluster.process(next).image.metadata_index() > id.index, "it decides alone");
    let me = cluster.hosts[&next].me;
    cluster.change_voters(VoterChange::Remove(me));
    assert_eq!(cluster.voters(next), [me], "the last one stays");
}

#[test]
fn a_controller_that_was_never_added_does_not_take_part() {
    let (mut cluster, leader) = calm(6, 3);
    cluster.add_passive(4);
    cluster.run(2_000);
    let status = cluster.process(4).quorum.status();
    assert!(status.term == 0 && !status.is_leader && status.voters.is_empty(), "{status:?}");
    assert!(cluster.process(leader).quorum.status().is_leader);
}

const LARGE_BYTES: usize = 100_000;

/// Decisions of that many bytes each.
fn decide_large(cluster: &mut Cluster, leader: NodeId, count: u32, bytes: usize) {
    let throttled = "leader.replication.throttled.replicas".to_owned();
    let given = TopicSettings::from([(throttled, "0:1,".repeat(bytes / 4))]);
    for decision in 0..count {
        let mut id = [0xff; 16];
        id[..4].copy_from_slice(&decision.to_be_bytes());
        let records = [Record::TopicCreated {
            id: TopicId(id),
            name: format!("large-{decision}"),
            settings: TopicSettings::new(),
            given: Some(given.clone()),
        }];
        let process = cluster.hosts.get_mut(&leader).unwrap().process.as_mut().unwrap();
        process.quorum.propose(&LogEntry::new(FeatureLevel::MINIMUM, records.to_vec())).unwrap();
        cluster.step(leader, QuorumEvent::Flush);
        cluster.run(20);
    }
}

#[test]
fn a_follower_that_is_far_behind_gets_a_snapshot_in_parts() {
    let (mut cluster, leader) = calm_and_large(7, 3);
    let away = others(&cluster, leader)[0];
    cluster.kill(away);
    decide_large(&mut cluster, leader, 40, LARGE_BYTES);
    let snapshot = cluster.process(leader).quorum.latest_snapshot().unwrap();
    assert!(snapshot.bytes.len() > 3 << 20, "several parts: {}", snapshot.bytes.len());
    cluster.network.weather = Weather { lost_one_in: 5, doubled_one_in: 5, delay_max_ms: 20 };
    cluster.start(away);
    cluster.run_until(20_000, "it has caught up", |cluster| {
        let end = cluster.process(leader).image.metadata_index();
        cluster.process(away).image.metadata_index() == end
    });
    let first = cluster.process(away).quorum.log().next();
    assert!(first.is_none_or(|first| first.index >= snapshot.index), "not entry by entry");
}

#[test]
fn a_power_loss_during_the_installation_of_a_snapshot_is_harmless() {
    let mut operation = 0;
    loop {
        let (mut cluster, leader) = calm(8, 3);
        let away = others(&cluster, leader)[0];
        cluster.kill(away);
        // A snapshot follows each.
        decide_large(&mut cluster, leader, 4, 4_000);
        let end = cluster.process(leader).image.metadata_index();
        let disk = cluster.hosts[&away].disk.clone();
        disk.stop_at(disk.operations() + operation);
        // The start itself may fail.
        if cluster.try_start(away).is_ok() {
            cluster.run(300);
        }
        let was_stopped = disk.stopped().is_some() || !cluster.is_running(away);
        cluster.lose_power(away);
        cluster.start(away);
        cluster.run_until(5_000, "it has caught up", |cluster| {
            cluster.process(away).image.metadata_index() >= end
        });
        if !was_stopped {
            break;
        }
        operation += 1;
    }
    assert!(operation > 20, "the snapshot was installed in {operation} operations");
}

/// Fills a node's disk completely.
fn fill(cluster: &Cluster, node: NodeId) {
    const PLENTY_BYTES: u64 = 1 << 40;
    let disk = &cluster.hosts[&node].disk;
    disk.set_faults(Faults { capacity_bytes: Some(PLENTY_BYTES), ..Faults::default() });
    let used = PLENTY_BYTES - disk.space(Path::new("/")).unwrap().free_bytes;
    disk.set_faults(Faults { capacity_bytes: Some(used), ..Faults::default() });
}

#[test]
fn a_follower_with_a_full_disk_votes_and_later_catches_up() {
    let (mut cluster, leader) = calm_and_large(9, 3);
    let rest = others(&cluster, leader);
    let (full, other) = (rest[0], rest[1]);
    fill(&cluster, full);
    decide_large(&mut cluster, leader, 60, LARGE_BYTES);
    let end = cluster.process(leader).image.metadata_index();
    assert!(cluster.process(other).image.metadata_index() == end, "the others continue");
    assert!(cluster.process(full).image.metadata_index() < end, "it has no space for the entry");
    assert!(cluster.is_running(full), "a full disk is not a failure");
    // Its vote is needed, and must be possible.
    cluster.kill(leader);
    cluster.run_until(3_000, "the other leads", |cluster| cluster.leader() == Some(other));
    cluster.hosts[&full].disk.set_faults(Faults::default());
    cluster.run_until(5_000, "it has caught up", |cluster| {
        cluster.process(full).image.metadata_index() > end
    });
}

#[test]
fn a_leader_with_a_full_disk_refuses_decisions_until_there_is_space() {
    let (mut cluster, leader) = calm(10, 3);
    fill(&cluster, leader);
    let mut refused = 0;
    for _ in 0..2_000 {
        match cluster.propose(leader) {
            Ok(_) => cluster.step(leader, QuorumEvent::Flush),
            Err(error) => {
                assert_eq!(error, ProposeError::Full);
                refused += 1;
            }
        }
    }
    assert!(refused > 0, "the disk was not full");
    cluster.run(1_000);
    let leader = elected(&mut cluster);
    cluster.hosts[&leader].disk.set_faults(Faults::default());
    decide(&mut cluster, leader);
}

#[test]
fn invalid_messages_are_ignored() {
    let (mut cluster, leader) = calm(11, 3);
    let rest = others(&cluster, leader);
    let from = cluster.hosts[&rest[0]].me;
    let non_member = VoterId { node: 9, ..from };
    for round in 0..3_000_usize {
        let mut bytes = vec![1_u8; round % 60];
        for byte in &mut bytes {
            *byte = u8::try_from(cluster.chance.below(256)).unwrap();
        }
        if let Some(first) = bytes.first_mut().filter(|_| round % 3 != 0) {
            *first = 1;
        }
        for (node, from) in [(leader, from), (rest[1], from), (leader, non_member)] {
            let message = bytes.clone().into();
            cluster.step(node, QuorumEvent::Received { from, message });
        }
    }
    decide(&mut cluster, leader);
}
