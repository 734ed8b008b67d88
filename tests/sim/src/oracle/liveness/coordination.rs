//! L9: all transactions end, and `read_committed` consumers read to the end. L10: groups become
//! stable, and every partition has one owner.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::TopicPartition;

use super::{Violation, served, violation};
use crate::sim::{
    client::{classic::Classic, member::Member, streams::StreamsMember},
    shape::LEDGER,
    world::World,
};

/// Returns the first unmet goal of transactions and groups.
pub(super) fn unmet(world: &World) -> Option<Violation> {
    if !world.can_coordinate() {
        return None;
    }
    let busy = world.transactors.values().filter(|transactor| !transactor.is_idle()).count();
    if busy > 0 {
        return Some(violation(
            "L9",
            format!("{busy} transactional producers wait for a response"),
        ));
    }
    if let Some(uncopied) = uncopied(world) {
        return Some(violation("L10", uncopied));
    }
    if let Some(unended) = world.model.scan.unended() {
        return Some(violation("L9", unended));
    }
    if let Some(unsettled) = unsettled(world).or_else(|| world.unassigned_task()) {
        return Some(violation("L10", unsettled));
    }
    if let Some(unread) = unread(world) {
        return Some(violation("L10", unread));
    }
    let ledger = world.model.metadata.image.topic(LEDGER)?;
    for partition in served(world).into_iter().filter(|id| id.topic_id == ledger.id) {
        let end = world.model.committed_end(partition);
        for reader in world.readers.values() {
            let at = reader.position(partition);
            if at < end {
                let text = format!("a read_committed consumer of {partition} is at {at} of {end}");
                return Some(violation("L9", text));
            }
        }
    }
    None
}

/// Describes a copier that still has records to copy or a request in progress.
fn uncopied(world: &World) -> Option<String> {
    let ledger = world.model.metadata.image.topic(LEDGER)?;
    for copier in world.copiers.values() {
        for partition in served(world).into_iter().filter(|id| id.topic_id == ledger.id) {
            let at = copier.committed(&world.model.scan.exactly_once, partition);
            let end = world.model.committed_end(partition);
            if at < end && !world.model.scan.exactly_once.is_off {
                let group = copier.group();
                return Some(format!("{group} is at {at} of {end} in {partition}"));
            }
        }
    }
    let busy = world.copiers.values().filter(|copier| !copier.is_idle()).count();
    (busy > 0).then(|| format!("{busy} copiers wait for a response"))
}

/// Describes a group whose members have not yet converged on an assignment of all partitions.
fn unsettled(world: &World) -> Option<String> {
    let ledger = world.model.metadata.image.topic(LEDGER)?;
    let mut given: BTreeMap<&str, (usize, BTreeSet<TopicPartition>)> = BTreeMap::new();
    for member in world.members.values() {
        let Some(has) = member.settled() else {
            return Some(format!(
                "{} of {} has no stable assignment",
                member.name(),
                member.group()
            ));
        };
        let (count, all) = given.entry(member.group()).or_default();
        *count += has.len();
        all.extend(has);
    }
    for classic in world.classics.values() {
        let Some((count, all)) = given.get_mut(classic.group()) else { continue };
        let Some((_, has)) = classic.settled() else {
            return Some(format!(
                "{} of {} has no stable assignment",
                classic.name(),
                classic.group()
            ));
        };
        *count += has.len();
        all.extend(has);
    }
    let partitions = ledger.partitions.len();
    let is_whole =
        |(count, all): &(usize, BTreeSet<_>)| *count == partitions && all.len() == partitions;
    if let Some((group, given)) = given.iter().find(|(_, given)| !is_whole(given)) {
        return Some(format!("{group} has assigned {given:?} of {partitions} partitions"));
    }
    let mixed: BTreeSet<&str> = given.into_keys().collect();
    unassigned(world, &mixed, partitions)
}

/// Describes records that no member of a group has received.
fn unread(world: &World) -> Option<String> {
    let members = world.members.values().map(Member::group);
    let members = members.chain(world.streams.values().map(StreamsMember::group));
    let groups: BTreeSet<_> = members.chain(world.classics.values().map(Classic::group)).collect();
    let ledger = world.model.metadata.image.topic(LEDGER)?;
    for partition in served(world).into_iter().filter(|id| id.topic_id == ledger.id) {
        let end = world.model.committed_end(partition);
        for group in &groups {
            let of = ((*group).to_owned(), partition);
            if let Some(missing) = world.model.deliveries.missing(&of, end) {
                return Some(format!(
                    "no member of {group} has received {missing:?} of {partition}"
                ));
            }
        }
    }
    None
}

/// Describes a classic group whose members are not yet in one generation that assigns every
/// partition.
fn unassigned(world: &World, mixed: &BTreeSet<&str>, partitions: usize) -> Option<String> {
    let mut generations: BTreeMap<&str, (i32, BTreeSet<TopicPartition>)> = BTreeMap::new();
    for classic in world.classics.values().filter(|classic| !mixed.contains(classic.group())) {
        let (name, group) = (classic.name(), classic.group());
        let Some((generation, has)) = classic.settled() else {
            return Some(format!("{name} of {group} has no generation"));
        };
        let (known, all) = generations.entry(group).or_insert((generation, BTreeSet::new()));
        if generation != *known {
            return Some(format!("{name} of {group} is in generation {generation}, not {known}"));
        }
        all.extend(has);
    }
    let (group, given) = generations.iter().find(|(_, (_, all))| all.len() != partitions)?;
    Some(format!("{group} has assigned {given:?} of {partitions} partitions"))
}
