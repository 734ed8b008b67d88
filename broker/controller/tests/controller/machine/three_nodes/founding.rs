//! The feature level at which a new cluster starts.

use tidemark_controller::{Command, FeatureLevel};
use tidemark_protocol::ErrorCode;

use super::{Cluster, NODES};
use crate::machine::rig::registration;

/// Registers broker 1 as soon as the controller allows it. Returns the cluster's level then.
fn level_at_first_registration(cluster: &mut Cluster) -> FeatureLevel {
    cluster.until(|cluster| cluster.active().is_some());
    let deadline_ms = cluster.now_ms + 20_000;
    while let Err(refused) = cluster.run(Command::RegisterBroker(registration(1, 1))) {
        assert!(refused.code == ErrorCode::NotReady && cluster.now_ms < deadline_ms, "{refused}");
        cluster.tick();
    }
    let image = cluster.nodes[&cluster.active().unwrap()].image();
    assert_eq!(image.founding_level(), Some(image.feature_level()));
    image.feature_level()
}

/// A cluster whose third founder has not started yet.
fn without_node_3() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.kill(3);
    cluster.until(|cluster| cluster.active().is_some());
    cluster
}

fn refusal(cluster: &mut Cluster) -> String {
    cluster.run(Command::RegisterBroker(registration(1, 1))).unwrap_err().message
}

#[test]
fn a_new_cluster_starts_at_the_configured_level_and_writes_its_format() {
    for level in [FeatureLevel::MINIMUM, FeatureLevel::LATEST] {
        let mut cluster = Cluster::starting_at(level);
        assert_eq!(level_at_first_registration(&mut cluster), level);
        assert!(cluster.now_ms < 5_000, "it waits no longer than for the founders");
        cluster.until(Cluster::has_agreed);
        for machine in cluster.nodes.values() {
            let entries = machine.quorum().encoded_entries(0, 0, usize::MAX).unwrap();
            assert!(entries.iter().filter_map(|it| it.1.first()).all(|it| *it == level.number()));
        }
    }
}

#[test]
fn a_founder_of_the_previous_release_limits_the_level() {
    let mut cluster = without_node_3();
    cluster.older = Some((3, FeatureLevel::MINIMUM));
    cluster.start(3);
    assert_eq!(level_at_first_registration(&mut cluster), FeatureLevel::MINIMUM);
}

#[test]
fn a_founder_below_the_minimum_is_named() {
    let mut cluster = without_node_3();
    cluster.older = Some((3, FeatureLevel::new(4).unwrap()));
    cluster.start(3);
    cluster.pass(2_000);
    assert!(refusal(&mut cluster).contains("controller 3 runs 0.4.0 or earlier"));
}

#[test]
fn a_missing_founder_is_awaited_across_restarts() {
    let mut cluster = without_node_3();
    cluster.pass(15_000);
    assert!(refusal(&mut cluster).contains("waiting for controller 3"));
    cluster.kill(1);
    cluster.kill(2);
    for node in NODES {
        cluster.start(node);
    }
    assert_eq!(level_at_first_registration(&mut cluster), FeatureLevel::LATEST);
}
