//! Outages of the whole standby, during which the source changes in ways that no later batch shows.

use tidemark_controller::{AlterTopic, Command};
use tidemark_protocol::{
    ErrorCode,
    batch::{BatchBuilder, Compression},
    messages::OffsetQuery,
};

use super::{
    calls::{NamedPartition, not_yet, submit_at},
    pair::{Pair, Side},
    workload::{KEYED, TRUNCATED, Workload},
};
use crate::sim::{
    core::{MS, Micros, SECOND},
    heal::RunError,
    world::EPOCH_MS,
};

/// Long enough for a segment to roll, and then to be compacted or offloaded.
const SETTLE_US: Micros = 5 * SECOND;

pub(super) fn alter(
    pair: &mut Pair,
    side: Side,
    topic: &str,
    settings: &[(&str, &str)],
) -> Result<(), RunError> {
    let given =
        settings.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned())));
    let (name, (set, unset)) = (topic.to_owned(), Default::default());
    let alter = AlterTopic { name, set, unset, validate_only: false, given: Some(given.collect()) };
    submit_at(pair, side, &Command::AlterTopic(alter), ErrorCode::TopicExists)
}

fn wait(pair: &mut Pair, time_us: Micros) -> Result<(), RunError> {
    pair.wait(time_us).map_err(RunError::Safety)
}

fn stop_standby(pair: &mut Pair) {
    pair.gone.extend(Side::West.nodes());
    Side::West.nodes().into_iter().for_each(|id| pair.kill(id));
}

fn start_standby(pair: &mut Pair) -> Result<(), RunError> {
    pair.gone.retain(|id| !Side::West.nodes().contains(id));
    Side::West.nodes().into_iter().try_for_each(|id| pair.start(id)).map_err(RunError::Safety)
}

/// Returns whether the copy has caught up, which it does not if it has stopped.
fn await_copy(pair: &mut Pair, target: NamedPartition<'_>) -> Result<bool, RunError> {
    let end =
        pair.retry(("L3", "the end"), |pair| pair.offset(Side::East, target, OffsetQuery::Latest))?;
    let until_us = pair.core.now_us() + 3 * SETTLE_US;
    let has_all = |pair: &Pair| pair.ledger.as_ref().is_some_and(|it| it.copied_end(target) >= end);
    while !has_all(pair) && pair.core.now_us() < until_us {
        wait(pair, MS)?;
    }
    Ok(has_all(pair))
}

/// The source deletes a key, and keeps the tombstone only briefly. The standby then restarts once more, as
/// soon as it has copied the gap. M9 finds the key if the copy does not stop.
pub(super) fn purge_key(pair: &mut Pair, workload: &mut Workload) -> Result<(), RunError> {
    let target = (KEYED, 0);
    let image = pair.image(Side::East);
    let kept_ms = image.topic(KEYED).map_or(0, |it| it.config.delete_retention_ms).to_string();
    let write = |pair: &mut Pair, value: Option<&[u8]>| {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push((EPOCH_MS + pair.core.now_ms()).cast_signed(), Some(b"purged"), value, &[]);
        let batch = builder.build().expect("a small record is a batch");
        pair.retry(("L11", "a write"), |pair| pair.produce(Side::East, target, &batch, None))
    };
    write(pair, Some(b"source"))?;
    // A later record stays, so that the standby finds its last batch.
    let mut last = BatchBuilder::new(Compression::None);
    last.push((EPOCH_MS + pair.core.now_ms()).cast_signed(), Some(b"kept"), Some(b"source"), &[]);
    let last = last.build().expect("a small record is a batch");
    pair.retry(("L11", "a write"), |pair| pair.produce(Side::East, target, &last, None))?;
    if !await_copy(pair, target)? {
        return Ok(());
    }
    pair.core.figures.fault("key purged at the source");
    stop_standby(pair);
    alter(pair, Side::East, KEYED, &[("delete_retention_ms", "1")])?;
    write(pair, None)?;
    for _ in 0..3 {
        wait(pair, SETTLE_US)?;
        pair.retry(("L11", "a write"), |pair| workload.write(pair, Side::East, target, None))?;
    }
    alter(pair, Side::East, KEYED, &[("delete_retention_ms", &kept_ms)])?;
    start_standby(pair)?;
    await_copy(pair, target)?;
    stop_standby(pair);
    start_standby(pair)
}

/// The source loses records that the standby has copied and offloaded, and gets others. M3 finds a copy
/// that continues.
pub(super) fn truncate_offloaded(pair: &mut Pair, workload: &mut Workload) -> Result<(), RunError> {
    let target = (TRUNCATED, 0);
    let replicas = pair.retry(("L7", "the replicas"), |pair| {
        let image = pair.image(Side::East);
        let state =
            image.topic(TRUNCATED).and_then(|it| it.partition(0)).filter(|it| it.isr.len() == 2);
        Ok(state
            .and_then(|it| Some((it.leader?, it.isr.clone())))
            .map_or(not_yet("not in sync"), Ok))
    });
    let (leader, isr) = replicas?;
    let follower = isr[usize::from(isr[0] == leader)];
    pair.kill(follower);
    pair.gone.push(follower);
    pair.retry(("L11", "a write"), |pair| workload.write(pair, Side::East, target, None))?;
    if await_copy(pair, target)? {
        pair.core.figures.fault("source truncated below offloaded records");
        wait(pair, 2 * SETTLE_US)?;
    }
    stop_standby(pair);
    pair.kill(leader);
    pair.gone.retain(|id| *id != follower);
    pair.gone.push(leader);
    pair.start(follower).map_err(RunError::Safety)?;
    for _ in 0..4 {
        pair.retry(("L11", "a write"), |pair| workload.write(pair, Side::East, target, None))?;
    }
    pair.gone.clear();
    pair.start(leader).map_err(RunError::Safety)?;
    start_standby(pair)?;
    wait(pair, SETTLE_US)
}
