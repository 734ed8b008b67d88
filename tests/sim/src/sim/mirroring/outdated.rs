//! A source broker that stays reachable from the standby while it misses changes of its own cluster.
//!
//! M14: it undoes nothing that the standby has copied, and stops no copy.

use tidemark_controller::{AccessChange, AlterTopic, Command};
use tidemark_protocol::{ErrorCode, TopicPartition};

use super::{
    calls::{not_yet, submit},
    pair::{Pair, Side},
    script::{await_in_sync, ensure, group_offset},
    state::read_rule,
    workload::{PARTITIONS, PLAIN, Workload, commit},
};
use crate::sim::{
    core::{MS, Micros, SECOND},
    heal::RunError,
};

/// Enough groups that the outdated broker usually coordinates one.
const GROUPS: [&str; 4] = ["first", "second", "third", "fourth"];
const REVOKED_USER: &str = "revoked";
const NEW_RETENTION_MS: u64 = 1 << 40;
/// Longer than any random fault, so that no delayed request changes the source back.
const SETTLE_US: Micros = 5 * SECOND;
const WATCH_US: Micros = 15 * SECOND;

/// Cuts a broker off from its cluster, or only withholds its metadata, so that it stays listed.
pub(super) fn run(pair: &mut Pair, workload: &mut Workload) -> Result<(), RunError> {
    pair.are_faults_on = false;
    pair.wait(SETTLE_US).map_err(RunError::Safety)?;
    await_in_sync(pair, Side::East)?;
    change_access(pair, AccessChange::AddRule(read_rule(REVOKED_USER)))?;
    commit_all(pair, 0)?;
    await_copied_rule(pair, true)?;

    // A mirror returns only to its bootstrap address once a broker is no longer listed.
    let outdated =
        if pair.core.chance(600) { Side::East.bootstrap() } else { pair.any(Side::East) };
    let mut cut = Vec::new();
    if pair.core.chance(700) {
        pair.core.figures.fault("source broker cut off");
        let others = Side::East.nodes().into_iter().filter(|it| *it != outdated);
        cut.extend(others.flat_map(|other| [(outdated, other), (other, outdated)]));
        pair.net.block(&cut);
        for target in PARTITIONS.into_iter().filter(|it| it.0 == PLAIN) {
            pair.retry(("L11", "a write"), |pair| workload.write(pair, Side::East, target, None))?;
        }
    } else {
        pair.core.figures.fault("source metadata withheld");
        pair.hold_metadata(outdated, WATCH_US);
    }
    change_retention(pair)?;
    change_access(pair, AccessChange::RemoveRule(read_rule(REVOKED_USER)))?;
    commit_all(pair, 1)?;
    watch(pair)?;
    await_copied_rule(pair, false)?;
    pair.net.unblock(&mut pair.core, &cut);
    pair.are_faults_on = true;
    Ok(())
}

fn change_access(pair: &mut Pair, change: AccessChange) -> Result<(), RunError> {
    submit(pair, &Command::ChangeAccess { changes: vec![change] }, ErrorCode::TopicExists)
}

fn change_retention(pair: &mut Pair) -> Result<(), RunError> {
    let set = [("retention_ms".to_owned(), NEW_RETENTION_MS.to_string())].into();
    let (name, unset) = (PLAIN.to_owned(), Vec::new());
    let command = AlterTopic { name, set, unset, validate_only: false, given: None };
    submit(pair, &Command::AlterTopic(command), ErrorCode::TopicExists)
}

fn commit_all(pair: &mut Pair, offset: u64) -> Result<(), RunError> {
    GROUPS.into_iter().try_for_each(|group| {
        pair.retry(("L10", "a commit"), |pair| commit(pair, Side::East, group, offset))
    })
}

fn has_copied_rule(pair: &Pair) -> bool {
    pair.image(Side::West).access().rules.iter().any(|rule| rule.user == REVOKED_USER)
}

fn await_copied_rule(pair: &mut Pair, exists: bool) -> Result<(), RunError> {
    pair.retry(("M12", "a changed ACL"), |pair| {
        Ok(if has_copied_rule(pair) == exists { Ok(()) } else { not_yet("it is not copied") })
    })
}

/// Restarts nodes of the standby, which then start from the bootstrap address again.
fn watch(pair: &mut Pair) -> Result<(), RunError> {
    let until_us = pair.core.now_us() + WATCH_US;
    let (mut before, mut newest_index) = (Vec::<&str>::new(), 0);
    while pair.core.now_us() < until_us {
        // Only a restarted node may have had the newest metadata.
        let index = pair.image(Side::West).metadata_index();
        if index >= newest_index {
            let now = copied_changes(pair)?;
            let undone: Vec<_> = before.iter().filter(|it| !now.contains(it)).collect();
            ensure(undone.is_empty(), "M14", || format!("the standby has undone {undone:?}"))?;
            (before, newest_index) = (now, index);
        }
        if pair.core.chance(60) {
            let node = pair.any(Side::West);
            pair.kill(node);
            pair.start(node).map_err(RunError::Safety)?;
        }
        pair.wait(300 * MS).map_err(RunError::Safety)?;
    }
    pair.core.figures.happened_times("changes copied past an outdated broker", before.len() as u64);
    Ok(())
}

/// Names the changes that the standby has.
fn copied_changes(pair: &mut Pair) -> Result<Vec<&'static str>, RunError> {
    let (image, mut copied) = (pair.image(Side::West), Vec::new());
    let topic = image.topic(PLAIN).expect("topics are copied before ACLs");
    for partition in 0..topic.partition_count() {
        let halted = image.halted(TopicPartition { topic_id: topic.id, partition });
        ensure(halted.is_none(), "M14", || format!("an intact copy has stopped: {halted:?}"))?;
    }
    if topic.config.retention_ms == Some(NEW_RETENTION_MS) {
        copied.push("the retention");
    }
    if !has_copied_rule(pair) {
        copied.push("the revocation");
    }
    for group in GROUPS {
        if group_offset(pair, Side::West, group)? == Some(1) {
            copied.push(group);
        }
    }
    Ok(copied)
}
