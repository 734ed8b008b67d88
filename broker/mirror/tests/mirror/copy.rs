//! What a [`PartitionCopy`] makes of the source's responses.

use std::ops::Range;

use bytes::Bytes;
use tidemark_mirror::{Append, Halt, PartitionCopy, Standing, compare, kafka::Fetched, parse};
use tidemark_protocol::{Offset, batch::BatchHeader};

use crate::batch;

const KEPT_MS: i64 = 1_000;

fn take(
    copy: &mut PartitionCopy,
    epoch: i32,
    log: Range<Offset>,
    batches: &[Bytes],
) -> Result<Option<Append>, Halt> {
    let fetched = Fetched::new(log.start, log.end, batches.concat().into());
    copy.fetched(epoch, fetched, (0, 0), Standing::new(Some(0), None))
}

/// Each batch's first offset and number of records.
fn layout(append: &Append) -> Vec<(Offset, u32)> {
    append.batches.iter().map(|it| (it.header.base_offset, it.header.record_count)).collect()
}

/// Has offsets 0 to 2 of the source's epoch 1.
fn copied() -> PartitionCopy {
    let mut copy = PartitionCopy::new(0, None);
    take(&mut copy, 1, 0..3, &[batch(0, 1, "abc")]).unwrap();
    copy
}

#[test]
fn gaps_are_filled_up_to_a_batch_but_not_up_to_the_high_watermark() {
    let mut copy = PartitionCopy::new(0, None);
    let partial = batch(12, 1, "d").slice(..30);
    let append = take(&mut copy, 1, 5..20, &[batch(4, 1, "ab"), batch(9, 1, "c"), partial])
        .unwrap()
        .unwrap();
    assert_eq!((append.skip_to, layout(&append)), (4, vec![(4, 2), (6, 0), (9, 1)]));
    assert_eq!(take(&mut copy, 1, 5..20, &[]), Ok(None));
    assert_eq!((copy.position(), copy.missed), (10, None));
}

#[test]
fn offsets_that_the_source_has_deleted_are_skipped_and_reported() {
    let mut copy = copied();
    copy.out_of_range(1, 50, Standing::new(Some(0), None)).unwrap();
    assert_eq!(copy.fetch_offset(1), 50);
    let append = take(&mut copy, 1, 50..50, &[]).unwrap().unwrap();
    assert_eq!((append.base_offset, append.skip_to, copy.missed), (3, 50, Some((3, 50))));
}

#[test]
fn a_new_leader_of_the_source_must_still_have_the_last_batch() {
    assert_eq!((copied().fetch_offset(1), copied().fetch_offset(2)), (3, 2));
    let same = take(&mut copied(), 2, 0..4, &[batch(0, 1, "abc"), batch(3, 2, "d")]);
    assert_eq!(layout(&same.unwrap().unwrap()), [(3, 1)]);
    let refilled = take(&mut copied(), 2, 0..4, &[batch(0, 2, "xyz"), batch(3, 2, "d")]);
    assert_eq!(refilled, Err(Halt::Diverged(2)));
    assert_eq!(copied().out_of_range(2, 0, Standing::new(Some(0), None)), Err(Halt::Diverged(2)));
}

#[test]
fn a_new_local_leader_compares_checksums() {
    let restarted =
        || PartitionCopy::new(3, Some(BatchHeader::parse(&batch(0, 7, "abc")).unwrap()));
    assert_eq!(take(&mut restarted(), 1, 0..3, &[batch(0, 1, "abc")]), Ok(None));
    assert_eq!(take(&mut restarted(), 1, 0..3, &[batch(0, 1, "abd")]), Err(Halt::Diverged(2)));
    assert_eq!(restarted().out_of_range(1, 3, Standing::new(None, None)), Err(Halt::Unmatched(2)));
}

#[test]
fn a_gap_stops_a_compacted_copy_that_may_have_missed_tombstones() {
    let after = |now_ms| {
        let fetched = Fetched::new(0, 9, batch(8, 1, "d"));
        copied().fetched(
            1,
            fetched,
            (now_ms, now_ms),
            Standing::new(Some(0), Some(KEPT_MS.unsigned_abs())),
        )
    };
    assert!(after(KEPT_MS - 1).is_ok());
    assert_eq!(after(KEPT_MS), Err(Halt::Stale(3)));
}

#[test]
fn corrupt_and_old_batches_and_huge_gaps_stop_the_copy_after_what_precedes_them() {
    for at in [16, 65] {
        let mut bad = batch(4, 1, "e").to_vec();
        bad[at] ^= 3;
        let (mut copy, bad) = (copied(), Bytes::from(bad));
        let append = take(&mut copy, 1, 0..5, &[batch(3, 1, "d"), bad.clone()]).unwrap().unwrap();
        assert_eq!(layout(&append), [(3, 1)]);
        assert!(matches!(take(&mut copy, 1, 0..5, &[bad]), Err(Halt::Unsupported(4, _))));
    }
    let far = 1 << 60;
    assert_eq!(take(&mut copied(), 1, 0..far + 1, &[batch(far, 1, "d")]), Err(Halt::Gap(far)));
}

#[test]
fn a_comparison_ignores_epochs_and_finds_the_first_difference() {
    let log = |batches: &[Bytes]| parse(batches.concat().into(), 0).unwrap();
    let ours = log(&[batch(0, 1, "ab"), batch(2, 1, "cd"), batch(4, 1, "e")]);
    let theirs = log(&[batch(0, 9, "ab"), batch(2, 9, "cx")]);
    let found = compare::batches(&ours, &theirs, 0..5).unwrap();
    assert_eq!((found.equal, found.different, found.one_sided), (3, Some(3), Some(4)));
}
