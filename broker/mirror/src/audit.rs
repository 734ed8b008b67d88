//! Reads both logs of a partition, where the copier cannot tell from one response that they agree.

use std::{sync::Arc, time::Duration};

use tidemark_mirror_core::{Audit, DeletedKeys, Halt, compare::Comparison, kafka::Limit};
use tidemark_partitions::view::PartitionView;
use tidemark_protocol::{Failure, Offset, batch::Batch};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    Mirrors, log, source_failure,
    verify::{Part, Reading, Sides},
};

/// How long the source's quota may hold back one request.
const QUOTA_TIMEOUT: Duration = Duration::from_mins(10);
/// Most parts that are read in search of a record that both sides have.
const PARTS_MAX: usize = 16;
/// How long a copy that has caught up may take to commit what the source has now.
const COMMIT_TIMEOUT: Duration = Duration::from_mins(1);
const COMMIT_PAUSE: Duration = Duration::from_millis(100);

pub(super) enum Verdict {
    Compared(Comparison),
    /// The copy has no deleted key below this offset.
    KeysChecked(Offset),
    Halted(Halt),
}

/// The mirror's throttle on this broker in bytes per second, which an operator may change at any time.
pub(super) type Rate = watch::Receiver<Option<u64>>;

pub(crate) async fn run(
    mirrors: &Mirrors,
    view: Arc<PartitionView>,
    audit: Audit,
    rate: Rate,
) -> Result<Verdict, Failure> {
    let mut sides = Sides::open(mirrors, view).await?;
    let verdict = match audit {
        Audit::Records(last) => records(&mut sides, last).await?,
        Audit::PurgedKeys => deleted_keys(&mut sides, DeletedKeys::proven(), rate).await?,
        Audit::DeletedKeys => deleted_keys(&mut sides, DeletedKeys::default(), rate).await?,
    };
    sides.close();
    Ok(verdict)
}

fn throttled() -> Failure {
    source_failure("the source's quota does not let the mirror read; raise it".to_owned())
}

async fn source_start(sides: &mut Sides<'_>) -> Result<Offset, Failure> {
    sides.source_limit(Limit::Start, Instant::now() + QUOTA_TIMEOUT).await?.ok_or_else(throttled)
}

async fn read(sides: &mut Sides<'_>, from: Offset) -> Result<Part, Failure> {
    match sides.read(from, Instant::now() + QUOTA_TIMEOUT).await? {
        Reading::Part(part) => Ok(part),
        Reading::Throttled => Err(throttled()),
        Reading::OutOfRange(failure) => Err(failure),
    }
}

/// Compares the last batch, which begins at `last`. If compaction has removed it, earlier records still
/// show whether the topic is another one.
async fn records(sides: &mut Sides<'_>, last: Option<Offset>) -> Result<Verdict, Failure> {
    let start = source_start(sides).await?;
    let end = sides.view.latest_offset()?;
    let local_start = sides.view.known_log_start_offset()?;
    let mut found = Comparison::default();
    match last.map(|last| last.max(start).max(local_start)) {
        Some(from) if from < end => {
            let part = read(sides, from).await?;
            found = sides.compare(part).await?;
        }
        // The copy has followed a log start that this log has not reached.
        None if start < local_start => return Ok(Verdict::Halted(Halt::Diverged(start))),
        _ => {}
    }
    let mut from = start.max(local_start);
    let mut is_decided = found.equal > 0;
    for _ in 0..PARTS_MAX {
        if is_decided || found.different.is_some() || from >= end {
            break;
        }
        let part = read(sides, from).await?;
        from = part.end;
        let earlier = sides.compare(part).await?;
        (found.different, is_decided) = (earlier.different, earlier.equal > 0);
    }
    Ok(Verdict::Compared(found))
}

/// Reads the copy and its source once more, for keys whose tombstones the copy has missed.
async fn deleted_keys(
    sides: &mut Sides<'_>,
    mut keys: DeletedKeys,
    mut rate: Rate,
) -> Result<Verdict, Failure> {
    let mirrors = sides.mirrors;
    let view = Arc::clone(&sides.view);
    let end = view.latest_offset()?;
    let mut from = source_start(sides).await?.max(view.known_log_start_offset()?);
    let mut source_end = end;
    // The record that has replaced another at the source may be newer than the copy's end.
    while from < end || (from < source_end && keys.first().is_some()) {
        let (ours, theirs) = if from < end {
            let Part { mut ours, theirs, end, source_end: newest } = read(sides, from).await?;
            // A batch that ends later may overlap batches of the source that were not read yet.
            let whole = ours.iter().take_while(|it| it.header.next_offset() <= end).count();
            ours.truncate(whole.max(1));
            source_end = source_end.max(newest);
            let bytes: u64 = theirs.iter().map(|it| it.bytes().len() as u64).sum();
            pay_for(bytes, &mut rate).await;
            (ours, Some(theirs))
        } else {
            await_commit(&view, from).await?;
            (log::read(&mirrors.node, &view, from).await?, None)
        };
        let next = ours.last().map_or(from + 1, |it| it.header.next_offset());
        let adding = move || {
            ours.iter()
                .try_for_each(|batch| keys.add(batch, overlapping(theirs.as_deref(), batch)))?;
            Ok(keys)
        };
        match mirrors.node.memory.decompress(&mirrors.node.tasks, adding).await? {
            Ok(added) => (keys, from) = (added, next),
            Err(halt) => return Ok(Verdict::Halted(halt)),
        }
    }
    Ok(keys.first().map_or(Verdict::KeysChecked(end), |at| Verdict::Halted(Halt::Stale(at))))
}

/// Waits for as long as these bytes take at the newest rate.
async fn pay_for(bytes: u64, rate: &mut Rate) {
    let began = Instant::now();
    loop {
        let Some(per_second) = *rate.borrow_and_update() else { return };
        tokio::select! {
            biased;
            () = sleep_until(began + Duration::from_millis(bytes * 1000 / per_second)) => return,
            Ok(()) = rate.changed() => {}
        }
    }
}

fn overlapping<'a>(all: Option<&'a [Batch]>, batch: &Batch) -> Option<&'a [Batch]> {
    let all = &all?
        [all?.partition_point(|other| other.header.next_offset() <= batch.header.base_offset)..];
    Some(&all[..all.partition_point(|it| it.header.base_offset < batch.header.next_offset())])
}

async fn await_commit(view: &PartitionView, offset: Offset) -> Result<(), Failure> {
    let began = Instant::now();
    while view.latest_offset()? <= offset {
        if began.elapsed() > COMMIT_TIMEOUT {
            return Err(source_failure("the copy has not caught up".to_owned()));
        }
        sleep(COMMIT_PAUSE).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_of_the_throttle_applies_to_a_wait_that_has_begun() {
        for (changed, seconds) in [(Some(1), 1_000), (Some(100), 10), (None, 2)] {
            let (throttle, mut rate) = watch::channel(Some(2));
            let began = Instant::now();
            let changing = async {
                sleep(Duration::from_secs(2)).await;
                throttle.send_replace(changed);
            };
            tokio::join!(biased; pay_for(1_000, &mut rate), changing);
            assert_eq!(began.elapsed().as_secs(), seconds, "{changed:?}");
        }
    }
}
