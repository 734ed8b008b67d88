//! The write cache: what it saves, what readers see of it, and what a kill leaves.

use tidemark_protocol::{Offset, batch::batches};
use tidemark_storage::{
    Disk, FlushError, ReadOutcome, Residency, StorageError, WritePolicy,
    testing::{Faults, SimDisk},
};

use super::{
    node::{CACHE_BYTES, Node, path},
    numbers,
};
use crate::log::model::flush;

/// Log 0 has the numbers 0, 0 and 1 in its segment, and 2, 3 and 4 in its cache. All are committed,
/// the last four with a frame each.
fn cached(disk: &SimDisk) -> Node {
    let mut node = Node::warm(disk, 1);
    node.policy = WritePolicy::Behind;
    node.commit([0], 1);
    assert_eq!(node.logs[0].cached_bytes(), 0, "the first append after a sync is written");
    (2..=4).for_each(|number| node.commit([0], number));
    assert_eq!(node.logs[0].cached_bytes() * 2, node.logs[0].size_bytes());
    node
}

fn read(node: &Node, offset: Offset, upper_bound: Offset, max_bytes: usize) -> Vec<Offset> {
    let read = node.logs[0].reader().read(offset, upper_bound, max_bytes, Residency::Hot);
    let ReadOutcome::Batches { bytes, next_offset } = read.unwrap() else { panic!("cold") };
    let found: Vec<_> = batches(bytes).map(|batch| batch.unwrap().header.base_offset).collect();
    assert_eq!(next_offset, found.last().map_or(offset, |last| last + 1));
    found
}

#[test]
fn a_commit_of_cached_batches_does_not_touch_their_segments() {
    let disk = SimDisk::new(1);
    let mut node = Node::warm(&disk, 10);
    node.policy = WritePolicy::Behind;
    node.commit(0..10, 1);
    let before = disk.operations();
    node.commit(0..10, 2);
    assert_eq!(disk.operations() - before, 3, "the frame, its sync and the commit mark");
}

#[test]
fn readers_cannot_tell_cached_batches_from_written_ones() {
    let mut node = cached(&SimDisk::new(1));
    let batch_bytes = usize::try_from(node.logs[0].size_bytes() / 6).unwrap();
    let observe = |node: &Node| {
        let (mut reads, reader) = (Vec::new(), node.logs[0].reader());
        for (offset, upper_bound) in (0..=6).flat_map(|from| (0..8).map(move |to| (from, to))) {
            for max_bytes in (0..8).map(|batches| batches * batch_bytes) {
                reads.push(read(node, offset, upper_bound, max_bytes));
            }
        }
        let searches = (0..7).flat_map(|time| (0..8).map(move |upper_bound| (time, upper_bound)));
        let found = searches.map(|(time, bound)| reader.offset_for_timestamp(time, bound).unwrap());
        (reads, found.collect::<Vec<_>>(), reader.max_timestamp_ms(), reader.size_bytes())
    };
    assert_eq!(read(&node, 1, 5, usize::MAX), [1, 2, 3, 4]);
    let from_cache = observe(&node);
    node.logs[0].write_cached().unwrap();
    assert_eq!((node.logs[0].cached_bytes(), node.cache.used_bytes()), (0, 0));
    assert_eq!(from_cache, observe(&node));
}

#[test]
fn memory_that_readers_hold_counts_and_appends_go_on_without_it() {
    let mut node = cached(&SimDisk::new(1));
    let reader = node.logs[0].reader();
    let held: Vec<_> = (0..100).map(|_| reader.read(3, 6, usize::MAX, Residency::Hot)).collect();
    assert!((CACHE_BYTES - 1000..=CACHE_BYTES).contains(&node.cache.used_bytes()));
    assert_eq!(read(&node, 3, 6, usize::MAX), [3], "a single batch needs no memory");
    node.append(0, (0, 5), 10).unwrap();
    assert_eq!(node.logs[0].cached_bytes(), 0);
    drop(held);
    assert_eq!(node.cache.used_bytes(), 0);
}

#[test]
fn a_kill_loses_only_cached_batches_that_were_not_committed() {
    for (policy, end) in [(WritePolicy::Behind, 4), (WritePolicy::Through, 6)] {
        let disk = SimDisk::new(1);
        let mut node = cached(&disk);
        node.append(0, (0, 5), 10).unwrap();
        node.policy = policy;
        node.append(0, (0, 6), 10).unwrap();
        drop(node);
        disk.crash();
        let expected: Vec<_> = [0].into_iter().chain(0..=end).collect();
        assert_eq!(numbers(&Node::start(&disk, 1).unwrap(), 0), expected);
    }
}

#[test]
fn a_corrupt_last_frame_after_a_kill_is_reported() {
    for has_state in [true, false] {
        let disk = SimDisk::new(1);
        drop(cached(&disk));
        disk.crash();
        disk.bit_rot(&path("journal/0000"), 3 * 4096 + 50, 0);
        if !has_state {
            disk.unlink(&path("journal-state")).unwrap();
        }
        let node = Node::start(&disk, 1).unwrap();
        assert_eq!((node.replayed.frames, node.replayed.corrupt_frames), (3, 1));
        assert_eq!(node.logs[0].damaged_from(), Some(5));
    }
}

#[test]
fn a_corrupt_commit_mark_does_not_hide_a_corrupt_last_frame() {
    for copy_at in [0, 512] {
        let disk = SimDisk::new(1);
        drop(cached(&disk));
        disk.crash();
        disk.bit_rot(&path("journal/0000"), 3 * 4096 + 50, 0);
        disk.bit_rot(&path("journal/committed"), copy_at + 27, 0);
        assert_eq!(Node::start(&disk, 1).unwrap().logs[0].damaged_from(), Some(5));
    }
}

#[test]
fn a_damaged_commit_mark_costs_nothing() {
    let harms: [fn(&SimDisk); 3] = [
        |disk| disk.unlink(&path("journal/committed")).unwrap(),
        |disk| disk.shrink(&path("journal/committed"), 5).unwrap(),
        |disk| disk.bit_rot(&path("journal/committed"), 18, 0),
    ];
    for harm in harms {
        let disk = SimDisk::new(1);
        drop(cached(&disk));
        disk.crash();
        harm(&disk);
        let node = Node::start(&disk, 1).unwrap();
        assert_eq!(
            (numbers(&node, 0), node.logs[0].damaged_from()),
            (vec![0, 0, 1, 2, 3, 4], None)
        );
    }
}

#[test]
fn the_commit_mark_keeps_its_format() {
    let disk = SimDisk::new(1);
    let _node = cached(&disk);
    let read = |name| disk.read_file(&path(name), 1 << 20).unwrap().unwrap();
    let (mark, frames) = (read("journal/committed"), read("journal/0000"));
    let fields = [b"TDMC", &frames[4..12], &0_u64.to_be_bytes(), &4_u64.to_be_bytes()].concat();
    assert_eq!(mark[..32], [&fields[..], &crc32fast::hash(&fields).to_be_bytes()].concat());
    assert_eq!(mark[512..544], mark[..32]);
}

#[test]
fn a_flush_that_cannot_write_the_cache_fails_and_keeps_the_journal() {
    let disk = SimDisk::new(1);
    let mut node = cached(&disk);
    disk.stop_at(disk.operations());
    assert!(matches!(flush(&mut node.logs[0]), Err(StorageError::Flush(FlushError::Failed(_)))));
    assert!(node.logs[0].pins_journal() && !node.logs[0].is_synced());
    assert_eq!(read(&node, 3, 6, usize::MAX), [3, 4, 5]);
    drop(node);
    disk.set_faults(Faults::default());
    disk.power_loss();
    assert_eq!(numbers(&Node::start(&disk, 1).unwrap(), 0), [0, 0, 1, 2, 3, 4]);
}

#[test]
fn a_scrub_ends_at_cached_batches_behind_an_unreadable_segment() {
    let disk = SimDisk::new(1);
    let node = cached(&disk);
    disk.make_unreadable(&node.log_dir(0).join(format!("{:020}.log", 0)), 0..1);
    disk.evict();
    let reader = node.logs[0].reader();
    drop(reader.scrub(0, 1 << 20));
    assert_eq!(reader.ranges_to_repair().last(), Some(&(0..3)));
    for offset in 3..6 {
        let step = reader.scrub(offset, 1 << 20).unwrap();
        assert_eq!((step.next_offset, step.only_in_memory), (None, None), "at {offset}");
    }
}
