//! Which settings belong to a topic's records, and which to the cluster that stores them.

/// The settings of replication and placement.
const CLUSTER_SPECIFIC: [&str; 5] = [
    "min_insync_replicas",
    "unclean_leader_election",
    "leader_racks",
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// Whether a copy of a topic takes this setting from its source. Only the exceptions are listed, so a new
/// setting is carried unless it is added to them.
pub fn is_carried(name: &str) -> bool {
    !CLUSTER_SPECIFIC.contains(&name)
}
