//! When a follower serves consumers, and what it tells them when it does not.

use std::{pin::pin, sync::mpsc};

use futures_util::FutureExt as _;
use tidemark_protocol::{
    ErrorCode, LeaderEpoch, Offset,
    messages::{Acks, Isolation},
};
use tidemark_runtime::{clock::Clock, health::Health, metrics::Metrics};
use tidemark_storage::testing::Faults;
use tokio::task::spawn_blocking;

use super::pair::Pair;
use crate::{
    reads::{ColdReads, Wanted, in_sync},
    shard::Command,
};

const REFUSED: Result<Offset, ErrorCode> = Err(ErrorCode::NotLeader);

/// Broker 1 leads in epoch 1, and both have three committed records.
fn committed() -> Pair {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let _produced = pair.produce(1, 3, Acks::All);
    pair.pump();
    assert_eq!(read(&pair, 0, 1), Ok(3));
    pair
}

fn wanted(offset: Offset, epoch: LeaderEpoch) -> Wanted {
    let isolation = Isolation::ReadUncommitted;
    Wanted { leader_epoch: Some(epoch), offset, max_bytes: 1 << 20, isolation }
}

fn metrics() -> Metrics {
    Metrics::new(Clock::start(), Health::starting())
}

/// Reads from broker 2, and returns the offset after the records.
fn read(pair: &Pair, offset: Offset, epoch: LeaderEpoch) -> Result<Offset, ErrorCode> {
    let (pool, metrics) = (ColdReads::inline(), metrics());
    let read = in_sync::read(&pool, &pair[2].view, wanted(offset, epoch), &metrics).now_or_never();
    read.unwrap().map(|read| read.next_offset).map_err(|failure| failure.code)
}

#[test]
fn a_follower_serves_only_committed_records() {
    let mut pair = committed();
    let _produced = pair.produce(1, 2, Acks::All);
    pair.deliver_from(1);
    pair[2].work();
    assert_eq!(pair.ends(2).log_end_offset, 5);
    assert_eq!([0, 3, 5].map(|offset| read(&pair, offset, 1)), [Ok(3), Ok(3), Ok(5)]);
    pair.pump();
    assert_eq!(read(&pair, 3, 1), Ok(5));
}

#[test]
fn a_follower_leaves_other_offsets_and_epochs_to_the_leader() {
    let mut pair = committed();
    pair[1].trim(Some(2)).unwrap();
    pair.pump();
    assert_eq!([1, 2, 4].map(|offset| read(&pair, offset, 1)), [REFUSED, Ok(3), REFUSED]);
    assert_eq!([0, 2].map(|epoch| read(&pair, 2, epoch)), [REFUSED; 2]);
}

#[test]
fn a_follower_serves_only_while_it_is_in_the_isr_and_has_a_stream() {
    let mut pair = committed();
    pair.lead(1, 1, &[1]);
    assert_eq!(read(&pair, 0, 1), REFUSED);
    pair.lead(1, 1, &[1, 2]);
    assert_eq!(read(&pair, 0, 1), Ok(3));
    pair[2].tell(Command::LeaderConnected { leader: 1 });
    pair[2].work();
    assert_eq!(read(&pair, 0, 1), REFUSED);
    pair.pump();
    assert_eq!(read(&pair, 0, 1), Ok(3));
}

#[test]
fn a_follower_with_stale_metadata_notices_that_it_is_behind() {
    let mut pair = committed();
    // Only the leader learns that it is fenced.
    pair.eligible = false;
    pair.assign(1, 1, 1, &[1]);
    let _produced = pair.produce(1, 2, Acks::All);
    pair[1].work();
    assert_eq!(pair.ends(1).high_watermark, 5);
    // It cannot append what it is sent.
    pair.damage = Some(|bytes| bytes[70] ^= 1);
    pair.pump();
    assert_eq!((pair.ends(2).log_end_offset, read(&pair, 0, 1)), (3, REFUSED));
}

#[test]
fn a_follower_with_stale_metadata_notices_that_its_leader_refuses_it() {
    let mut pair = committed();
    let _produced = pair.produce(1, 1, Acks::All);
    pair.deliver_from(1);
    pair.assign(1, 1, 2, &[1]);
    pair.pump();
    assert_eq!(read(&pair, 0, 1), REFUSED);
}

#[test]
fn a_follower_whose_disk_has_failed_serves_nothing() {
    let mut pair = committed();
    pair[2].disk.set_faults(Faults { failing_syncs: 1, ..Faults::default() });
    let _produced = pair.produce(1, 1, Acks::All);
    pair.pump();
    assert!(pair[2].failure().is_some());
    assert_eq!(read(&pair, 0, 1), REFUSED);
}

#[test]
fn a_follower_that_finds_corruption_serves_nothing() {
    let mut pair = committed();
    let _produced = pair.produce(1, 2, Acks::All);
    pair.pump();
    pair.flip_bit(2, 70);
    pair[2].disk.evict();
    assert_eq!([0, 3].map(|offset| read(&pair, offset, 1)), [REFUSED; 2]);
}

#[test]
fn a_read_that_a_new_leader_epoch_overtakes_returns_no_records() {
    let mut pair = committed();
    pair[2].disk.evict();
    let (view, pool, metrics) = (pair[2].view.clone(), ColdReads::new(1), metrics());
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
    let read = runtime.unwrap().block_on(async {
        // The one blocking thread runs its work in order.
        let (release, released) = mpsc::channel::<()>();
        spawn_blocking(move || released.recv());
        let mut read = pin!(in_sync::read(&pool, &view, wanted(0, 1), &metrics));
        assert!(read.as_mut().now_or_never().is_none(), "it reads from the disk");
        pair.lead(1, 2, &[1, 2]);
        pair.pump();
        drop(release);
        read.await
    });
    assert_eq!(read.unwrap_err().code, ErrorCode::NotLeader);
}
