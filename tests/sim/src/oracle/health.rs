//! S40, health: the cluster does not look healthy while damage that a broker has detected is
//! outstanding. A replica outside the ISR makes it unhealthy anyway. For one inside, its broker has
//! to report the damage within [`REPORT_US`].

use std::{collections::BTreeMap, path::Path};

use tidemark_protocol::Offset;
use tidemark_storage::disk::Disk as _;

use super::{ReplicaKey, Verdict, require};
use crate::sim::{
    core::{Micros, SECOND},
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
/// broker has quarantined offsets, or has had a read error in a log that has never had a quarantine.
fn is_reported(world: &World, (id, partition): ReplicaKey) -> Option<bool> {
    let node = &world.nodes[&id];
    let broker = &node.process().filter(|_| !node.is_paused())?.broker;
    world.model.metadata.partition(partition).filter(|it| it.isr.contains(&id))?;
    let dir = world.log_dir(partition)?;
    let mut files = node.disk.list(&dir).ok()?.into_iter().map(|entry| dir.join(entry.name));
    let log_start = world.model.replicas.get(&(id, partition))?.start;
    // Bad sectors outside the log's records are no damage. A read passes over the deleted records of its
    // segment, and the repair of a quarantine may leave them behind the end of a segment.
    let has_failed_read = world.shape.survives_damage
        && !node.disk.exists(&dir.join("quarantine")).ok()?
        && files.any(|it| segment_base(&it) >= Some(log_start) && node.disk.has_failed_read(&it));
    (has_failed_read || broker.damaged_from(partition).is_some()).then(|| broker.reports_damage())
}

/// The first offset of a segment. `None` for any other file.
fn segment_base(path: &Path) -> Option<Offset> {
    path.file_name()?.to_str()?.strip_suffix(".log")?.parse().ok()
}
