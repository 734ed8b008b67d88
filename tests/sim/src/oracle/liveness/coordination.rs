//! L9: all transactions end, and `read_committed` consumers read to the end. L10: groups become
//! stable, and every partition has one owner.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::TopicPartition;

use super::{Violation, served, violation};
use crate::sim::{
    client::{classic::Classic, member::Member},
    shape::LEDGER,
    world::World,
};

/// What transactions wait for.
pub(super) fn unmet(world: &World) -> Option<Violation> {
    if !world.can_coordinate() {
        return None;
    }
    let busy = world.transactors.values().filter(|transactor| !transactor.is_idle()).count();
    if busy > 0 {
        return Some(violation("L9", format!("{busy} transactional producers wait for an answer")));
    }
    if let Some(uncopied) = uncopied(world) {
        return Some(violation("L10", uncopied));
    }
    if let Some(unended) = world.ghost.scan.unended() {
        return Some(violation("L9", unended));
    }
    if let Some(unsettled) = unsettled(world) {
        return Some(violation("L10", unsettled));
    }
    if let Some(unread) = unread(world) {
        return Some(violation("L10", unread));
    }
    let ledger = world.ghost.metadata.image.topic(LEDGER)?;
    for partition in served(world).into_iter().filter(|id| id.topic_id == ledger.id) {
        let end = world.ghost.true_end(partition);
        for reader in world.readers.values() {
            let at = reader.position(partition);
            if at < end {
                let text =
                    format!("a reader of what is decided in {partition} is at {at} of {end}");
                return Some(violation("L9", text));
            }
        }
    }
    None
}

/// Records that copiers still have to copy. With none left, no copier has an open transaction.
fn uncopied(world: &World) -> Option<String> {
    let ledger = world.ghost.metadata.image.topic(LEDGER)?;
    for copier in world.copiers.values() {
        for partition in served(world).into_iter().filter(|id| id.topic_id == ledger.id) {
            let at = copier.committed(&world.ghost.scan.exactly_once, partition);
            let end = world.ghost.true_end(partition);
            if at < end && !world.ghost.scan.exactly_once.is_off {
                let group = copier.group();
                return Some(format!("{group} is at {at} of {end} in {partition}"));
            }
        }
    }
    let busy = world.copiers.values().filter(|copier| !copier.is_idle()).count();
    (busy > 0).then(|| format!("{busy} copiers wait for an answer"))
}

/// What groups have yet to agree on.
fn unsettled(world: &World) -> Option<String> {
    let ledger = world.ghost.metadata.image.topic(LEDGER)?;
    let mut given: BTreeMap<&str, (usize, BTreeSet<TopicPartition>)> = BTreeMap::new();
    for member in world.members.values() {
        let Some(has) = member.settled() else {
            return Some(format!("{} of {} is not settled", member.name(), member.group()));
        };
        let (count, all) = given.entry(member.group()).or_default();
        *count += has.len();
        all.extend(has);
    }
    for classic in world.classics.values() {
        let Some((count, all)) = given.get_mut(classic.group()) else { continue };
        let Some((_, has)) = classic.settled() else {
            return Some(format!("{} of {} is not settled", classic.name(), classic.group()));
        };
        *count += has.len();
        all.extend(has);
    }
    let partitions = ledger.partitions.len();
    let is_whole =
        |(count, all): &(usize, BTreeSet<_>)| *count == partitions && all.len() == partitions;
    if let Some((group, given)) = given.iter().find(|(_, given)| !is_whole(given)) {
        return Some(format!("{group} has given {given:?} of {partitions} partitions"));
    }
    let mixed: BTreeSet<&str> = given.into_keys().collect();
    unassigned(world, &mixed, partitions)
}

/// What no member of a group was handed.
fn unread(world: &World) -> Option<String> {
    let members = world.members.values().map(Member::group);
    let groups: BTreeSet<_> = members.chain(world.classics.values().map(Classic::group)).collect();
    let ledger = world.ghost.metadata.image.topic(LEDGER)?;
    for partition in served(world).into_iter().filter(|id| id.topic_id == ledger.id) {
        let end = world.ghost.true_end(partition);
        for group in &groups {
            let of = ((*group).to_owned(), partition);
            if let Some(missing) = world.ghost.handed.missing(&of, end) {
                return Some(format!("no member of {group} was given {missing:?} of {partition}"));
            }
        }
    }
    None
}

/// What groups whose members assign have yet to agree on: one generation, in which every partition has a member.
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
