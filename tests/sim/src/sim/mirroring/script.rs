//! What the operator does: start a mirror, promote it as planned or by force, and perhaps fail back.

use std::collections::BTreeMap;

use tidemark_protocol::{
    Offset,
    batch::Record,
    messages::{
        ChangeMirrorRequest, DescribeMirrorsRequest, FetchOffsetsRequest, MirrorAction,
        MirrorConfig, MirrorWaiver, OffsetQuery,
    },
    partitioner::partition_for_key,
};

use super::{
    calls::{LONG_TIMEOUT_MS, NamedPartition, init_at, not_yet},
    consumer::Consumer,
    outages, outdated,
    pair::{Pair, Side},
    state::State,
    survivor::Survivor,
    workload::{
        COUNTED_PRODUCER, GROUP, KEYED, LEDGER, PARTITIONS, PLAIN, REPLACED, TRUNCATED, Workload,
        commit,
    },
};
use crate::{
    oracle::require,
    sim::{core::SECOND, heal::RunError, trace::Who},
};

const MIRROR: &str = "move";
const GROUPS: &str = "__groups";
/// A group that commits offsets in both clusters.
const LOCAL_GROUP: &str = "auditing";

pub(super) fn migrate(pair: &mut Pair, seconds: u64, is_planned: bool) -> Result<(), RunError> {
    if pair.core.chance(250) {
        pair.set_upgraded(Side::West);
    }
    let mut workload = Workload::open(pair)?;
    let mut consumer = Consumer::new(PARTITIONS[0]);
    let (mut survivor, mut state) = (Survivor::start(pair)?, State::default());
    let mut work = |workload: &mut Workload, pair: &mut Pair, time_us| {
        let until_us = pair.core.now_us() + time_us;
        while pair.core.now_us() < until_us {
            match pair.core.draw(0, 19) {
                0 => state.work(pair)?,
                1..5 => survivor.work(pair)?,
                5 => consumer.poll(pair, Side::East)?,
                _ => workload.work(pair)?,
            }
        }
        Ok::<_, RunError>(())
    };
    let head_start_us = pair.core.draw(0, 5 * SECOND);
    work(&mut workload, pair, head_start_us)?;
    pair.are_faults_on = true;
    start(pair, Side::West, &[])?;
    for (side, offset) in [(Side::West, 0), (Side::East, 1)] {
        pair.retry(("L10", "a commit"), |pair| commit(pair, side, LOCAL_GROUP, offset))?;
    }
    if pair.has_bucket() {
        offload_copies(pair)?;
    }
    work(&mut workload, pair, seconds * SECOND)?;
    disturb(pair, &mut workload, is_planned)?;
    let early = workload.write(pair, Side::West, PARTITIONS[0], None)?;
    ensure(early.is_err(), "M4", || "a mirrored topic has accepted a client's record".to_owned())?;

    if is_planned {
        promote_as_planned(pair)?;
    } else {
        read_ahead(pair, &mut workload, &mut consumer)?;
        pair.gone = Side::East.nodes().into();
        Side::East.nodes().into_iter().for_each(|id| pair.kill(id));
        promote(pair, Side::West, &[], true)?;
    }
    check_groups(pair, &workload, is_planned)?;
    let promoted_at = end_of_first(pair, Side::West)?;
    check_local_writes(pair, &mut workload)?;
    consumer.follow_address(pair, Side::West, promoted_at, is_planned)?;
    survivor.fail_over(pair)?;
    state.check(pair, is_planned)?;
    if is_planned && pair.core.chance(500) {
        fail_back(pair)?;
    }
    pair.are_faults_on = false;
    await_in_sync(pair, Side::West)?;
    if is_planned { await_in_sync(pair, Side::East) } else { Ok(()) }
}

fn end_of_first(pair: &mut Pair, side: Side) -> Result<Offset, RunError> {
    pair.retry(("L3", "the end"), |pair| pair.offset(side, PARTITIONS[0], OffsetQuery::Latest))
}

/// Tiering is each cluster's own setting.
fn offload_copies(pair: &mut Pair) -> Result<(), RunError> {
    let settings = [("remote.storage.enable", "true"), ("local.retention.ms", "1")];
    [PLAIN, TRUNCATED]
        .into_iter()
        .try_for_each(|it| outages::alter(pair, Side::West, it, &settings))
}

/// Runs one of the scripts that need the random faults to pause, or none.
fn disturb(pair: &mut Pair, workload: &mut Workload, checks_keys: bool) -> Result<(), RunError> {
    let script = match pair.core.draw(0, 5) {
        0 | 1 => return outdated::run(pair, workload),
        2 | 3 if pair.has_bucket() => outages::truncate_offloaded,
        2..=4 if checks_keys => outages::purge_key,
        _ => return Ok(()),
    };
    pair.are_faults_on = false;
    // Until the last fault has ended.
    pair.wait(5 * SECOND).map_err(RunError::Safety)?;
    script(pair, workload)?;
    pair.are_faults_on = true;
    Ok(())
}

/// Cuts the link between the clusters. The consumer then reads records that the standby never gets.
fn read_ahead(
    pair: &mut Pair,
    workload: &mut Workload,
    consumer: &mut Consumer,
) -> Result<(), RunError> {
    let links =
        Side::East.nodes().into_iter().flat_map(|east| Side::West.nodes().map(|west| (east, west)));
    pair.net.block(&links.collect::<Vec<_>>());
    for _ in 0..pair.core.draw(0, 4) {
        drop(workload.write(pair, Side::East, PARTITIONS[0], None)?);
        consumer.poll(pair, Side::East)?;
    }
    Ok(())
}

pub(super) fn await_in_sync(pair: &mut Pair, side: Side) -> Result<(), RunError> {
    pair.retry(("L7", "the replicas"), |pair| {
        let image = pair.image(side);
        let mut lagging = image
            .topics()
            .filter(|topic| topic.partitions.iter().any(|it| it.isr.len() < it.replicas.len()));
        Ok(lagging.next().map_or(Ok(()), |topic| not_yet(format!("{} is not in sync", topic.name))))
    })
}

pub(super) fn ensure(
    holds: bool,
    property: &'static str,
    text: impl FnOnce() -> String,
) -> Result<(), RunError> {
    require(holds, property, text).map_err(RunError::Safety)
}

fn change(action: MirrorAction) -> ChangeMirrorRequest {
    // Neither cluster enforces ACLs, and the script knows which records its trims delete.
    let waivers =
        [MirrorWaiver::OpenCluster, MirrorWaiver::OlderRecords, MirrorWaiver::LocalAccess];
    ChangeMirrorRequest::new(MIRROR.to_owned(), action, &waivers, LONG_TIMEOUT_MS)
}

fn names(topics: &[&str]) -> Vec<String> {
    topics.iter().map(|it| (*it).to_owned()).collect()
}

/// Starts the mirror. If `adopted` is not empty, it mirrors only those existing topics.
fn start(pair: &mut Pair, side: Side, adopted: &[&str]) -> Result<(), RunError> {
    let source = if side == Side::West { Side::East } else { Side::West };
    let mut config = MirrorConfig::default();
    (config.source, config.topics) = (format!("node-{}", source.bootstrap()), names(adopted));
    config.copies_access = adopted.is_empty();
    let request = change(MirrorAction::Start { config, adopt: !adopted.is_empty() });
    pair.core.note(Who::World, "mirror", [side as u64, 0], String::new);
    pair.retry(("M10", "the start"), |pair| {
        let response = pair.call_slow(side, &request)?;
        Ok(response.and_then(|it| it.blockers.first().map_or(Ok(()), not_yet)))
    })
}

fn promote(pair: &mut Pair, side: Side, topics: &[&str], force: bool) -> Result<(), RunError> {
    let request = change(MirrorAction::Promote { topics: names(topics), force });
    pair.core.note(Who::World, "promote", [side as u64, force.into()], || format!("{topics:?}"));
    pair.core.figures.happened(if force { "forced promotions" } else { "planned promotions" });
    let began_at = pair.image(side).metadata_index();
    pair.retry(("M10", "the promotion"), |pair| {
        let response = pair.call_slow(side, &request)?;
        // A response may be lost, and a broker that has just started has old metadata.
        let image = pair.image(side);
        let has_ended = image.mirror(MIRROR).is_none() && image.metadata_index() > began_at;
        let is_unverified =
            image.findings_of_mirror(MIRROR).any(|(_, it)| it.unverified_at.is_some());
        if is_unverified && response.as_ref().is_ok_and(|it| it.needs_operator) {
            // The script compares the records itself. If this request fails, the next attempt repeats it.
            drop(pair.call_slow(side, &change(MirrorAction::Accept { topics: names(topics) }))?);
        }
        Ok(match response {
            Ok(response) => response.blockers.first().map_or(Ok(()), not_yet),
            Err(_) if has_ended => Ok(()),
            Err(failure) => Err(failure),
        })
    })
}

/// The records that both clusters must agree on. Others may differ, because compaction and trims do
/// not happen at the same time in both.
fn comparable_records(
    target: NamedPartition<'_>,
    mut records: Vec<Record>,
    start: Offset,
) -> Vec<Record> {
    records.retain(|record| record.offset >= start);
    if target.0 != KEYED {
        return records;
    }
    let newest: BTreeMap<_, _> = records.into_iter().map(|it| (it.key.clone(), it)).collect();
    newest.into_values().filter(|record| record.value.is_some()).collect()
}

/// Whether both clusters serve the same records of a partition.
fn are_equal(pair: &mut Pair, target: NamedPartition<'_>) -> Result<bool, RunError> {
    let what = ("M5", &*format!("reading {target:?}"));
    let start = pair.retry(what, |pair| pair.offset(Side::East, target, OffsetQuery::Earliest))?;
    let east = pair.retry(what, |pair| pair.read_all(Side::East, target))?;
    let west = pair.retry(what, |pair| pair.read_all(Side::West, target))?;
    Ok(comparable_records(target, east, start) == comparable_records(target, west, start))
}

fn promote_as_planned(pair: &mut Pair) -> Result<(), RunError> {
    // Until the last fault has ended, an unclean election may still change the source.
    pair.are_faults_on = false;
    pair.wait(10 * SECOND).map_err(RunError::Safety)?;
    Workload::close(pair)?;
    let mut stopped = vec![TRUNCATED];
    for topic in [KEYED, TRUNCATED, REPLACED] {
        let property = if topic == KEYED { "M9" } else { "M10" };
        let has_stopped = pair.retry((property, topic), |pair| {
            let described =
                pair.call_slow(Side::West, &DescribeMirrorsRequest::new(LONG_TIMEOUT_MS))?;
            let problems: Vec<_> = described
                .into_iter()
                .flat_map(|it| it.mirrors)
                .flat_map(|it| it.problems)
                .collect();
            if problems
                .iter()
                .any(|it| it.contains(topic) && (topic != KEYED || it.contains("tombstones")))
            {
                return Ok(Ok(true));
            }
            Ok(if are_equal(pair, (topic, 0))? {
                Ok(false)
            } else {
                not_yet(format!("it differs; {problems:?}"))
            })
        })?;
        pair.core.figures.happened(if has_stopped { "copies stopped" } else { "copies caught up" });
        // An empty topic equals its empty replacement.
        stopped.extend((has_stopped || topic == REPLACED).then_some(topic));
    }
    pair.are_faults_on = true;
    promote(pair, Side::West, &stopped, true)?;
    promote(pair, Side::West, &[], false)?;
    for target in PARTITIONS.into_iter().filter(|target| !stopped.contains(&target.0)) {
        ensure(are_equal(pair, target)?, "M8", || {
            format!("{target:?} differs after its promotion")
        })?;
    }
    Ok(())
}

/// Asks the current coordinator, because a replaced one that is cut off still responds.
pub(super) fn group_offset(
    pair: &mut Pair,
    side: Side,
    group: &str,
) -> Result<Option<Offset>, RunError> {
    pair.retry(("L10", "a group's offset"), |pair| {
        pair.at_leader(side, PARTITIONS[0], |pair, _, partition| {
            let count = pair.image(side).topic(GROUPS).map_or(1, |it| it.partition_count());
            let coordinator = (GROUPS, partition_for_key(group.as_bytes(), count));
            let (group, partitions) = (group.to_owned(), Some(vec![partition]));
            let request = FetchOffsetsRequest {
                group,
                member: None,
                partitions,
                require_stable: false,
                with_negative: false,
            };
            pair.at_leader(side, coordinator, |pair, node, _| {
                let found = pair
                    .call(node, &request, &[])?
                    .and_then(|mut it| it.partitions.remove(0).outcome);
                Ok(found.map(|it| it.map(|it| it.offset)))
            })
        })
    })
}

fn check_groups(pair: &mut Pair, workload: &Workload, is_planned: bool) -> Result<(), RunError> {
    let copied = group_offset(pair, Side::West, GROUP)?;
    let end = end_of_first(pair, Side::West)?;
    // The barrier is the last offset.
    let most = workload.committed.min(end.saturating_sub(1));
    ensure(copied <= Some(most), "M7", || format!("{GROUP} is at {copied:?}, beyond {most}"))?;
    let local = group_offset(pair, Side::West, LOCAL_GROUP)?;
    ensure(local == Some(0), "M7", || {
        format!("{LOCAL_GROUP} has committed 0, and is at {local:?}")
    })?;
    if is_planned {
        let original = group_offset(pair, Side::East, GROUP)?;
        ensure(copied == original, "M8", || format!("{GROUP} is at {copied:?}, not {original:?}"))?;
    }
    Ok(())
}

/// Checks that the promoted copy accepts records from its own producers. In an upgraded cluster,
/// one of those may have the same id as a producer of the source.
fn check_local_writes(pair: &mut Pair, workload: &mut Workload) -> Result<(), RunError> {
    let new = pair.retry(("L11", "a producer id"), |pair| init_at(pair, Side::West, None))?;
    let is_upgraded = pair.image(Side::West).founding_level().is_none();
    for target in PARTITIONS {
        let what = ("M6", &*format!("writing {target:?}"));
        let producer = if is_upgraded && target == PARTITIONS[0] { COUNTED_PRODUCER } else { new };
        let author = (target.0 != LEDGER).then_some((producer, 0));
        let offset = pair.retry(what, |pair| workload.write(pair, Side::West, target, author))?;
        let what = ("M5", &*format!("reading {target:?}"));
        let records = pair.retry(what, |pair| pair.read_all(Side::West, target))?;
        let local: Vec<_> =
            records.iter().filter(|it| super::ledger::is_local(it)).map(|it| it.offset).collect();
        let is_stored = if author.is_some() { local == [offset] } else { local.contains(&offset) };
        ensure(is_stored, "M6", || {
            format!("{target:?} has acknowledged {offset}, and has {local:?}")
        })?;
        let ledger = pair.ledger.as_ref().expect("no fail-back has begun");
        ledger.check_visible(target, &records).map_err(RunError::Safety)?;
        pair.core.figures.happened_times("mirrored records", records.len() as u64);
    }
    Ok(())
}

fn fail_back(pair: &mut Pair) -> Result<(), RunError> {
    pair.ledger = None;
    let moved = end_of_first(pair, Side::West)?;
    pair.retry(("L10", "a commit"), |pair| commit(pair, Side::West, GROUP, moved))?;
    // The adoption would move this group back, and is blocked until it is as far at the source.
    pair.retry(("L10", "a commit"), |pair| commit(pair, Side::West, LOCAL_GROUP, 1))?;
    start(pair, Side::East, &[PLAIN, LEDGER])?;
    promote(pair, Side::East, &[], false)?;
    pair.core.figures.happened("fail-backs");
    for target in &PARTITIONS[..4] {
        ensure(are_equal(pair, *target)?, "M8", || {
            format!("{target:?} differs after the fail-back")
        })?;
    }
    let offset = group_offset(pair, Side::East, GROUP)?;
    ensure(offset == Some(moved), "M8", || format!("{GROUP} is back at {offset:?}, not {moved}"))
}
