//! How a commit makes a log durable, and which of that work a combiner does.

use std::path::Path;

use bytes::Bytes;
use tidemark_protocol::{
    batch::{BatchBuilder, Compression},
    messages::Acks,
};
use tidemark_runtime::disk::{Disk, Journal, watch::DiskWatch};
use tidemark_storage::{DataDir, DataDirIdentity, LockedDataDir, disk::SimDisk};
use tokio::sync::oneshot;

use super::pair::{ID, Node, Pair};
use crate::{
    committer::{Committer, Sizes},
    flusher::{FlushKind, Flusher},
    shard::{Command, Trim},
};

fn with_journal(disk: &SimDisk, watch: &DiskWatch) -> Flusher {
    let data_dir = data_dir(disk);
    data_dir.recover(1).unwrap();
    let journal = Journal::new(&data_dir, 256 << 20, 1);
    Flusher::new(Some(Committer::new(journal, Sizes::DEFAULT, watch.clone())))
}

/// It has only the journal, which no test replays.
fn data_dir(disk: &SimDisk) -> DataDir<Disk> {
    let identity = DataDirIdentity { cluster_id: "c".into(), node_id: 1, directory_id: [1; 16] };
    let locked = LockedDataDir::lock(Disk::from(disk.clone()), Path::new("/other"), "a test");
    locked.unwrap().open(identity).unwrap()
}

/// Broker 1 leads. Both replicas have three records, the last of them in their journals.
fn journaled(isr: &[u32]) -> Pair {
    let mut pair = Pair::with_flushers(with_journal);
    pair.eligible = isr.contains(&2);
    pair.lead(1, 1, isr);
    for _ in 0..3 {
        let _produced = pair.produce(1, 1, Acks::All);
        pair.pump();
        for node in [1, 2] {
            let journal = pair[node].flusher.committer().unwrap().journal();
            journal.grow(&data_dir(&pair[node].disk)).unwrap();
        }
    }
    pair
}

fn batch_of(kib: usize) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(1, None, Some(&vec![7; kib << 10]), &[]);
    builder.build().unwrap()
}

/// Begins a commit, and returns the kinds of its fsyncs. They have run, but its frame has not.
fn commit(node: &mut Node) -> Vec<FlushKind> {
    node.wake();
    assert!(node.flusher.committer().unwrap().begin(node.clock.now()));
    node.wake();
    let fsyncs = node.flusher.take_due();
    let kinds = fsyncs.iter().map(|work| work.kind).collect();
    for work in fsyncs {
        node.flusher.run(work, &node.clock, &node.metrics);
    }
    kinds
}

/// The entries and KiB of the frame that waits.
fn frame(node: &Node) -> Option<(usize, u64)> {
    let job = node.flusher.committer().unwrap().next_frame(node.clock.now())?;
    job.run().ok().map(|done| (done.entries, done.bytes >> 10))
}

#[test]
fn the_appends_before_a_small_commit_share_one_entry() {
    let mut pair = journaled(&[1]);
    let mut outcomes = Vec::new();
    for _ in 0..7 {
        outcomes.push(pair.produce_batches(1, batch_of(16), Acks::All));
        pair[1].wake();
    }
    assert_eq!(commit(&mut pair[1]), []);
    pair[1].wake();
    assert!(outcomes.iter_mut().all(|outcome| outcome.try_recv().is_err()), "none is durable");
    assert_eq!(frame(&pair[1]), Some((1, 7 * 16)));
    assert_eq!(frame(&pair[1]), None);
    pair[1].combine();
    assert!(outcomes.iter_mut().all(|outcome| outcome.try_recv().unwrap().is_ok()));
}

#[test]
fn a_large_commit_writes_its_records_once() {
    let mut pair = journaled(&[1]);
    let mut outcome = pair.produce_batches(1, batch_of(128), Acks::All);
    assert_eq!(commit(&mut pair[1]), [FlushKind::Commit]);
    assert_eq!(frame(&pair[1]), None);
    pair[1].combine();
    assert!(outcome.try_recv().unwrap().is_ok());
}

#[test]
fn a_flush_that_would_hold_up_the_commit_runs_outside_it() {
    let mut pair = journaled(&[1]);
    let _much: Vec<_> = (0..5).map(|_| pair.produce_batches(1, batch_of(900), Acks::All)).collect();
    assert_eq!(commit(&mut pair[1]), [FlushKind::Urgent]);
    pair.lead(1, 2, &[1]);
    let _first_of_epoch = pair.produce_batches(1, batch_of(128), Acks::All);
    assert_eq!(commit(&mut pair[1]), [FlushKind::Urgent]);
}

#[test]
fn a_combiner_appends_only_what_stays_in_memory() {
    for (kib, acks, is_combined) in
        [(1, Acks::All, true), (150, Acks::All, false), (1, Acks::Leader, false)]
    {
        let mut pair = journaled(&[1, 2]);
        let _produced = pair.produce_batches(1, batch_of(kib), acks);
        pair[1].combine();
        assert_eq!(pair.ends(1).log_end_offset, 3 + u64::from(is_combined), "{kib} KiB");
        pair.deliver_from(1);
        pair[2].combine();
        assert_eq!(pair.ends(2).log_end_offset, 3 + u64::from(kib == 1), "{kib} KiB");
    }
}

#[test]
fn a_combiner_stops_at_a_blocking_command_and_nothing_overtakes_it() {
    let mut pair = journaled(&[1, 2]);
    let _before = pair.produce(1, 1, Acks::All);
    let (reply, mut trimmed) = oneshot::channel();
    pair[1].tell(Command::Trim { partition: ID, trim: Trim::before(Some(1)), reply });
    let _behind = pair.produce(1, 1, Acks::All);
    for _ in 0..2 {
        pair[1].combine();
        let ends = pair.ends(1);
        assert_eq!((ends.log_start_offset, ends.log_end_offset), (0, 4));
    }
    pair[1].wake();
    assert_eq!(trimmed.try_recv().unwrap().unwrap(), 1);
    assert_eq!(pair.ends(1).log_end_offset, 5);
}
