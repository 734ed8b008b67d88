//! S40, health: the cluster does not look healthy while damage that a broker has detected is
//! outstanding. A replica outside the ISR makes it unhealthy anyway. For one inside, its broker has
//! to report the damage within [`REPORT_US`].

use std::{collections::BTreeMap, path::Path};

use tidemark_protocol::Offset;
use tidemark_storage::disk::SimDisk;

use super::{ReplicaKey, Verdict, require};
use crate::sim::{
    core::{Micros, SECOND},
    segments::{Segment, segments},
    world::World,
};

const REPORT_US: Micros = 2 * SECOND;

/// Since when each replica has had damage that is detected and not reported.
#[derive(Debug, Default)]
pub struct Unreported(BTreeMap<ReplicaKey, Micros>);

/// Must be called at intervals that are shorter than `REPORT_US`.
pub fn check(world: &mut World) -> Verdict {
    let (now_us, before) = (world.core.now_us(), std::mem::take(&mut world.model.unreported));
    for key @ (id, partition) in world.model.damaged.clone() {
        let Some(is_reported) = is_reported(world, key) else { continue };
        world.core.figures.check("health of damaged brokers");
        if !is_reported {
            let since_us = before.0.get(&key).copied().unwrap_or(now_us);
            world.model.unreported.0.insert(key, since_us);
            require(now_us - since_us < REPORT_US, "S40", || {
                format!("node {id} has detected damage in {partition}, and reports none")
            })?;
        }
    }
    Ok(())
}

/// Whether the broker reports its damage. Returns `None` unless the replica is in sync, and its
/// broker has quarantined offsets, or has had a read error in the bytes of a live batch.
fn is_reported(world: &World, (id, partition): ReplicaKey) -> Option<bool> {
    let node = &world.nodes[&id];
    let broker = &node.process().filter(|_| !node.is_paused())?.broker;
    world.model.metadata.partition(partition).filter(|it| it.isr.contains(&id))?;
    let dir = world.log_dir(partition)?;
    let log_start = world.model.replicas.get(&(id, partition))?.start;
    let has_detected =
        broker.damaged_from(partition).is_some() || has_failed_read(&node.disk, &dir, log_start);
    has_detected.then(|| broker.reports_damage())
}

/// Whether a read has failed on the bytes of a batch from `log_start` on. Bad sectors elsewhere are
/// no damage: a read passes over the deleted batches of its segment, and a repair may leave bad
/// sectors behind the end of a segment.
fn has_failed_read(disk: &SimDisk, dir: &Path, log_start: Offset) -> bool {
    let is_hit = |segment: &Segment| {
        let failed = disk.failed_reads(&segment.path);
        !failed.is_empty()
            && segment.batches(disk).iter().any(|batch| {
                batch.header.next_offset() > log_start
                    && failed
                        .iter()
                        .any(|it| it.start < batch.bytes.end && batch.bytes.start < it.end)
            })
    };
    segments(disk, dir).iter().any(is_hit)
}
