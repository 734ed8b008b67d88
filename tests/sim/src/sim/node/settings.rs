//! The configuration of a simulated broker.

use tidemark_broker::simulation::Limits;
use tidemark_coordinator::{GroupConfig, TransactionConfig};
use tidemark_runtime::config::NodeConfig;

use super::{Io, Node, ROOT};
use crate::sim::{
    client::rack_name,
    shape::{FaultClass, Shape},
};

pub(super) fn settings(node: &Node, io: &mut Io<'_>) -> NodeConfig {
    let shape = io.shape;
    let controllers: Vec<_> =
        shape.controllers.iter().map(|id| format!("{id}@node-{id}:9092")).collect();
    let settings = [
        ("node_id", &*node.id.to_string()),
        ("data_dir", ROOT),
        ("controllers", &controllers.join(",")),
        ("roles", if shape.controllers.contains(&node.id) { "both" } else { "broker" }),
        ("broker_session_timeout", &format!("{}ms", shape.session_timeout_ms)),
        ("stall_timeout", &format!("{}ms", shape.stall_timeout_ms)),
        ("replica_lag_timeout", &format!("{}ms", shape.replica_lag_ms)),
        ("leader_balance_interval", &format!("{}ms", io.core.draw(1_000, 20_000))),
        ("dead_broker_timeout", &format!("{}ms", shape.dead_broker_ms)),
        ("initial_feature_level", &shape.levels.initial.to_string()),
        ("topic_defaults", topic_defaults(io)),
        ("rack", &rack_name(shape.rack_of(node.id))),
        ("network_threads", "1"),
        ("shard_threads", &shape.shards.to_string()),
        ("replication_connections", *io.core.random.pick(&["1", "1", "2", "3"])),
        ("flush_interval", "200ms"),
        ("checkpoint_interval", "2s"),
        // The journal is so small that it is often full, and its files are reused many times.
        ("journal_bytes", *io.core.random.pick(&["0", "64KiB", "64KiB", "256KiB", "1MiB", "4MiB"])),
        ("retention_interval", "700ms"),
        ("scrub_interval", "700ms"),
        ("disk_reserve_bytes", "0"),
        ("advertised_address", &format!("node-{}:9092", node.id)),
    ];
    let of_bucket = shape.bucket.map(|bucket| {
        [
            ("bucket_url", "file:///simulated".to_owned()),
            ("bucket_lag", format!("{}ms", bucket.lag_ms)),
            ("bucket_keep_deleted", format!("{}ms", bucket.keep_deleted_ms)),
            ("bucket_offload_when_full", bucket.offload_when_full.to_owned()),
        ]
    });
    let of_bucket = of_bucket.iter().flatten().map(|(name, value)| (*name, value.as_str()));
    let settings: Vec<_> = settings.into_iter().chain(of_bucket).collect();
    NodeConfig::with(&settings).expect("a shape keeps within the bounds of the settings")
}

/// Draws the `topic_defaults` setting. Each start may get another value, so brokers often disagree.
fn topic_defaults(io: &mut Io<'_>) -> &'static str {
    const VALUES: [&str; 5] =
        ["retention_ms=8d", "retention_ms=8d", "retention_ms=8d", "retention_ms=2d", ""];
    if !io.shape.faults.contains(&FaultClass::TopicDefaults) {
        return "";
    }
    VALUES[usize::try_from(io.core.draw(0, 4)).expect("the number is small")]
}

/// The limits and timeouts are so small that transactions and groups go through all their states
/// within a minute.
pub(super) fn limits(shape: &Shape, seed: u64) -> Limits {
    let transactions = TransactionConfig {
        epoch_max: shape.epoch_max,
        producer_ids_min: 10,
        ids_max: shape.transactional_ids_max,
        ended_kept_ms: 300,
        ..TransactionConfig::default()
    };
    let groups = GroupConfig {
        session_timeout_ms: 2_000,
        heartbeat_interval_ms: 300,
        reconcile_interval_ms: 100,
        initial_rebalance_delay_ms: 200,
        classic_session_timeout_ms: (500, 10_000),
        ..GroupConfig::default()
    };
    let snapshot_every_bytes = shape.snapshot_every * 100;
    Limits {
        seed,
        upgrade_delay_ms: shape.levels.upgrade_delay_ms,
        snapshot_every_bytes,
        metadata_bytes_max: 4 << 10,
        quiet_log_bytes: shape.quiet_log_bytes,
        flush_step_bytes: shape.flush_step_bytes,
        groups,
        transactions,
    }
}
