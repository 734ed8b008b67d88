//! The feature level at which a new cluster starts.

use tidemark_controller::{Command, FeatureLevel, Quorum as _};
use tidemark_protocol::ErrorCode;

use super::{Cluster, with_topic};
use crate::machine::rig::registration;

/// Registers broker 1 as soon as the controller allows it. Returns the cluster's level then.
fn level_at_first_registration(cluster: &mut Cluster) -> FeatureLevel {
    cluster.until(|cluster| cluster.active().is_some());
    let deadline_ms = cluster.now_ms + 20_000;
    while let Err(refused) = cluster.run(Command::RegisterBroker(registration(1, 1))) {
        assert!(refused.code == ErrorCode::NotReady && cluster.now_ms < deadline_ms, "{refused}");
        cluster.tick();
    }
    level(cluster)
}

fn level(cluster: &Cluster) -> FeatureLevel {
    cluster.nodes[&cluster.active().unwrap()].image().feature_level()
}

/// A cluster whose third founder has not started yet.
fn without_node_3() -> Cluster {
    let mut cluster = Cluster::starting_at(FeatureLevel::LATEST);
    cluster.kill(3);
    cluster.until(|cluster| cluster.active().is_some());
    cluster
}

#[test]
fn a_new_cluster_starts_at_the_configured_level_and_writes_its_format() {
    for (level, version) in [(1, 1), (2, 1), (3, 1), (4, 4)] {
        let level = FeatureLevel::new(level).unwrap();
        let mut cluster = Cluster::starting_at(level);
        assert_eq!(level_at_first_registration(&mut cluster), level);
        assert!(cluster.now_ms < 5_000, "it waits no longer than for the founders");
        cluster.until(Cluster::has_agreed);
        for machine in cluster.nodes.values() {
            let entries = machine.quorum().encoded_entries(0, 0, usize::MAX).unwrap();
            assert_eq!(entries.last().unwrap().1[0], version);
            assert_eq!(entries.len() as u64, machine.quorum().status().committed_index);
        }
    }
}

#[test]
fn a_late_founder_is_awaited_and_limits_the_level_if_it_is_older() {
    for (of_level_2, expected) in [(None, FeatureLevel::LATEST), (Some(3), FeatureLevel::V2)] {
        let mut cluster = without_node_3();
        let refused = cluster.run(Command::RegisterBroker(registration(1, 1))).unwrap_err();
        assert_eq!(refused.code, ErrorCode::NotReady);
        cluster.of_level_2 = of_level_2;
        cluster.start(3);
        assert_eq!(level_at_first_registration(&mut cluster), expected);

        // Its upgrade is that of an existing cluster.
        cluster.of_level_2 = None;
        let until_ms = cluster.now_ms + 1_000;
        cluster.until(|cluster| cluster.now_ms >= until_ms);
        assert_eq!(level(&cluster), expected);
    }
}

#[test]
fn the_cluster_starts_without_a_missing_founder_and_is_raised_when_that_arrives() {
    let mut cluster = without_node_3();
    assert_eq!(level_at_first_registration(&mut cluster), FeatureLevel::V1);
    cluster.start(3);
    cluster.until(|cluster| level(cluster) == FeatureLevel::LATEST);
}

#[test]
fn an_existing_cluster_keeps_its_level() {
    let mut cluster = with_topic();
    cluster.initial_level = FeatureLevel::LATEST;
    for node in super::NODES {
        cluster.kill(node);
        cluster.start(node);
    }
    let until_ms = cluster.now_ms + 5_000;
    cluster.until(|cluster| cluster.now_ms >= until_ms && cluster.active().is_some());
    assert_eq!(level(&cluster), FeatureLevel::V1);
}
