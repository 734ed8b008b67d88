//! An active controller that keeps its quorum, but loses its brokers.

use tidemark_controller::{ControllerConfig, ControllerEvent, Quorum as _};
use tidemark_protocol::{BrokerId, NodeId};

use super::{Cluster, TICK_MS};

/// They run on other nodes than the controllers.
const BROKERS: [BrokerId; 4] = [4, 5, 6, 7];
const MOST: [BrokerId; 3] = [4, 5, 6];

fn session_ms() -> u64 {
    ControllerConfig::default().broker_session_timeout_ms
}

/// Also returns the active controller.
fn with_brokers() -> (Cluster, NodeId) {
    let mut cluster = Cluster::new();
    cluster.until(|cluster| cluster.nodes[&1].image().founding_level().is_some());
    for id in BROKERS {
        cluster.register(id, 1);
    }
    let active = cluster.active().unwrap();
    (cluster, active)
}

fn fenced(cluster: &Cluster) -> Vec<BrokerId> {
    let image = cluster.nodes[&cluster.active().unwrap()].image();
    image.brokers().filter(|broker| broker.fenced).map(|broker| broker.id).collect()
}

/// Lets time pass, while the brokers send heartbeats to an active controller that they reach.
/// Returns the brokers that were fenced at any time.
fn pass(
    cluster: &mut Cluster,
    ms: u64,
    reaches: impl Fn(BrokerId, NodeId) -> bool,
) -> Vec<BrokerId> {
    let mut ever_fenced = Vec::new();
    for _ in 0..ms / TICK_MS {
        cluster.tick();
        let Some(active) = cluster.active() else { continue };
        ever_fenced.extend(fenced(cluster));
        for id in BROKERS.into_iter().filter(|id| reaches(*id, active)) {
            cluster.heartbeat(id).unwrap();
        }
    }
    ever_fenced.sort_unstable();
    ever_fenced.dedup();
    ever_fenced
}

#[test]
fn a_controller_that_most_brokers_cannot_reach_hands_over_and_fences_none() {
    let (mut cluster, cut_off) = with_brokers();
    let reaches = |broker, controller| controller != cut_off || !MOST.contains(&broker);
    assert_eq!(pass(&mut cluster, 3 * session_ms(), reaches), [0; 0]);
    assert_ne!(cluster.active(), Some(cut_off));
}

#[test]
fn brokers_whose_connections_the_network_has_closed_return_under_the_next_controller() {
    let (mut cluster, cut_off) = with_brokers();
    for id in MOST {
        cluster.event(cut_off, ControllerEvent::ConnectionClosed { connection: id.into() });
    }
    assert_eq!(fenced(&cluster), MOST, "their processes may have exited");
    let reaches = |broker, controller| controller != cut_off || !MOST.contains(&broker);
    pass(&mut cluster, 10 * TICK_MS, reaches);
    assert_eq!(fenced(&cluster), [0; 0]);
}

#[test]
fn the_next_controller_fences_brokers_that_it_does_not_hear_either_and_stays() {
    let (mut cluster, _) = with_brokers();
    let is_alive = |broker, _| !MOST.contains(&broker);
    assert_eq!(pass(&mut cluster, 2 * session_ms() + 10 * TICK_MS, is_alive), MOST);
    let term = |cluster: &Cluster| cluster.nodes[&1].quorum().status().term;
    let before = term(&cluster);
    pass(&mut cluster, 3 * session_ms(), is_alive);
    assert_eq!(term(&cluster), before);
}

#[test]
fn half_of_the_brokers_are_fenced_after_one_session() {
    let (mut cluster, active) = with_brokers();
    assert_eq!(pass(&mut cluster, session_ms() + TICK_MS, |broker, _| broker > 5), [4, 5]);
    assert_eq!(cluster.active(), Some(active));
}
