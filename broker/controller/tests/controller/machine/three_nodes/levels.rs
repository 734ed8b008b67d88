//! The part that controllers which are no brokers take in raising the feature level.

use tidemark_controller::{FeatureLevel, Quorum as _, RaiseLevel, Submission, UpgradeSchedule};
use tidemark_protocol::NodeId;

use super::{Cluster, NODES};

fn schedule(cluster: &Cluster) -> Option<UpgradeSchedule> {
    Some(cluster.nodes[&cluster.active()?].image().upgrade_schedule())
}

fn is_counting(cluster: &Cluster) -> bool {
    schedule(cluster).and_then(UpgradeSchedule::countdown).is_some()
}

fn counting() -> Cluster {
    let mut cluster = Cluster::starting_at(FeatureLevel::MINIMUM);
    cluster.until(is_counting);
    cluster
}

/// Stops all nodes and starts two. With a node down, a countdown can continue, but cannot begin.
fn restart_two(cluster: &mut Cluster) {
    for node in NODES {
        cluster.kill(node);
    }
    cluster.start(1);
    cluster.start(2);
    cluster.until(|cluster| cluster.active().is_some());
    cluster.pass(200);
}

#[test]
fn the_countdown_survives_restarts() {
    let mut cluster = counting();
    for _ in 0..3 {
        restart_two(&mut cluster);
        assert!(is_counting(&cluster));
    }
}

/// No node of this release has seen the other release.
#[test]
fn the_countdown_ends_if_the_previous_release_has_been_active() {
    let mut cluster = counting();
    cluster.levels.supported = FeatureLevel::MINIMUM;
    restart_two(&mut cluster);
    assert!(is_counting(&cluster), "that release leaves it alone");
    cluster.levels.supported = FeatureLevel::LATEST;
    restart_two(&mut cluster);
    assert_eq!(schedule(&cluster), Some(UpgradeSchedule::Idle));
}

#[test]
fn the_level_waits_for_every_controller() {
    let mut cluster = counting();
    let active = cluster.active().unwrap();
    let other: NodeId = NODES.into_iter().find(|node| *node != active).unwrap();
    let raise = |cluster: &mut Cluster| {
        let submission = Submission::RaiseFeatureLevel(RaiseLevel::to(FeatureLevel::LATEST));
        cluster.nodes.get_mut(&active).unwrap().submit(cluster.now_ms, &submission)
    };

    cluster.older = Some((other, FeatureLevel::MINIMUM));
    cluster.until(|cluster| !is_counting(cluster));
    let refused = raise(&mut cluster).unwrap_err().message;
    assert!(refused.contains(&format!("controller {other} runs an earlier version")), "{refused}");

    cluster.older = None;
    cluster.until(is_counting);
    cluster.kill(other);
    let refused = raise(&mut cluster).unwrap_err().message;
    assert!(refused.contains(&format!("controller {other} is down")), "{refused}");

    cluster.start(other);
    cluster.pass(500);
    raise(&mut cluster).unwrap();
    let has_risen = |cluster: &Cluster| {
        cluster.nodes.values().all(|node| node.image().feature_level() == FeatureLevel::LATEST)
    };
    cluster.until(has_risen);

    // The level survives restarts, and a controller below it no longer counts as alive.
    cluster.kill(other);
    cluster.start(other);
    cluster.older = Some((other, FeatureLevel::MINIMUM));
    cluster.until(|cluster| {
        let voters = cluster.nodes[&active].quorum().status().voters;
        voters.iter().all(|voter| voter.is_alive == (voter.id.node != other))
    });
    assert!(has_risen(&cluster));
}
