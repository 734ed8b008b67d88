//! What a [`PartitionCopy`] makes of the source's responses.

use std::ops::Range;

use bytes::Bytes;
use tidemark_mirror_core::{
    Append, Audit, DeletedKeys, Halt, PartitionCopy, Standing, compare, kafka::Fetched, parse,
};
use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchBuilder, BatchHeader, Compression, stamp},
};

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
fn corrupt_and_unconverted_batches_and_huge_gaps_stop_the_copy_after_what_precedes_them() {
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

fn anonymous() -> Standing {
    let mut standing = Standing::new(Some(0), None);
    standing.is_anonymous = true;
    standing
}

#[test]
fn without_topic_ids_an_equal_epoch_does_not_hide_a_new_topic() {
    let successor = || Fetched::new(0, 4, [batch(0, 1, "xyz"), batch(3, 1, "d")].concat().into());
    let mut copy = copied();
    assert_eq!(copy.witness(1).map(|it| it.offset), Some(2));
    assert_eq!(copy.confirm(Fetched::new(0, 4, batch(0, 1, "abc")), anonymous()), Ok(true));
    assert_eq!(copy.clone().confirm(successor(), anonymous()), Err(Halt::Diverged(2)));
    copy.distrust();
    assert_eq!((copy.fetch_offset(1), copy.witness(1)), (2, None));
    assert_eq!(copy.fetched(1, successor(), (0, 0), anonymous()), Err(Halt::Diverged(2)));
}

#[test]
fn without_topic_ids_a_missing_last_batch_or_a_lower_start_needs_an_audit() {
    let mut copy = copied();
    assert_eq!(copy.confirm(Fetched::new(0, 9, batch(8, 1, "d")), anonymous()), Ok(false));
    assert_eq!((copy.audit(3), copy.is_audited()), (Some(Audit::Records(Some(0))), false));

    let mut emptied = PartitionCopy::new(0, None);
    let mut take =
        |start, records| emptied.fetched(1, Fetched::new(start, 5, records), (0, 0), anonymous());
    assert_eq!(take(5, Bytes::new()).unwrap().unwrap().skip_to, 5);
    assert_eq!((take(0, batch(5, 1, "d")), take(0, batch(5, 1, "d"))), (Ok(None), Ok(None)));
    assert_eq!(emptied.audit(5), Some(Audit::Records(None)));
}

#[test]
fn a_first_copy_passes_gaps_and_is_complete_once_its_keys_are_checked() {
    let mut standing = Standing::new(Some(0), Some(100));
    standing.is_first_copy = true;
    let take = |copy: &mut PartitionCopy, end, records, now_ms| {
        let planned = copy.fetched(1, Fetched::new(0, end, records), (now_ms, now_ms), standing);
        copy.committed(copy.position());
        planned.map(|_| (copy.audit(copy.position()), copy.complete_ms()))
    };
    let mut copy = PartitionCopy::new(0, None);
    assert_eq!(take(&mut copy, 9, batch(0, 1, "a"), 500), Ok((None, None)));
    assert_eq!(take(&mut copy.clone(), 9, batch(8, 1, "b"), 599), Ok((None, Some(500))));
    assert_eq!(take(&mut copy, 9, batch(8, 1, "b"), 600), Ok((Some(Audit::DeletedKeys), None)));
    copy.keys_checked(9);
    assert_eq!(take(&mut copy, 9, Bytes::new(), 700), Ok((None, Some(700))));
    assert_eq!(take(&mut copy, 20, batch(19, 1, "c"), 800), Err(Halt::Stale(9)));

    let mut successor = PartitionCopy::new(9, Some(BatchHeader::parse(&batch(8, 7, "b")).unwrap()));
    assert_eq!(
        take(&mut successor, 9, batch(8, 1, "b"), 900),
        Ok((Some(Audit::DeletedKeys), None))
    );
}

#[test]
fn a_record_that_the_source_has_removed_needs_a_later_one_with_its_key() {
    let record = |offset, key: &str, value: Option<&[u8]>| {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(0, Some(key.as_bytes()), value, &[]);
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, offset, 0);
        Batch::parse(&mut bytes.into()).unwrap()
    };
    let mut keys = DeletedKeys::default();
    let kept = record(0, "kept", Some(b"1"));
    keys.add(&kept, Some(std::slice::from_ref(&kept))).unwrap();
    keys.add(&record(1, "tombstone", None), Some(&[])).unwrap();
    assert_eq!(keys.first(), None);
    keys.add(&record(2, "replaced", Some(b"1")), Some(&[])).unwrap();
    keys.add(&record(3, "deleted", Some(b"1")), Some(&[])).unwrap();
    assert_eq!(keys.first(), Some(2));
    keys.add(&record(4, "replaced", Some(b"2")), None).unwrap();
    assert_eq!(keys.first(), Some(3));
}

#[test]
fn an_adopted_log_that_ends_in_deleted_records_does_not_skip_those_of_the_source() {
    let adopt = |last: Option<Bytes>, start, records: &[Bytes]| {
        let last = last.map(|it| BatchHeader::parse(&it).unwrap());
        let fetched = Fetched::new(start, 7, records.concat().into());
        let planned =
            PartitionCopy::new(6, last).fetched(1, fetched, (0, 0), Standing::new(None, None));
        planned.map(|append| layout(&append.unwrap()))
    };
    let (first, next) = (batch(0, 1, "ab"), batch(6, 1, "g"));
    assert_eq!(adopt(None, 0, std::slice::from_ref(&next)), Err(Halt::Emptied(0)));
    assert_eq!(adopt(None, 6, std::slice::from_ref(&next)), Ok(vec![(6, 1)]));
    let skipped = [first.clone(), batch(3, 1, "def"), next.clone()];
    assert_eq!(adopt(Some(first.clone()), 0, &skipped), Err(Halt::Emptied(3)));
    assert_eq!(adopt(Some(first.clone()), 0, &[first, next]), Ok(vec![(6, 1)]));
}

#[test]
fn a_gap_that_arose_during_an_interruption_has_its_keys_checked() {
    let standing = Standing::new(Some(0), Some(1_000_000));
    for (now_ms, audit) in [(1_000, None), (60_000, Some(Audit::PurgedKeys))] {
        let mut copy = PartitionCopy::new(0, None);
        copy.fetched(1, Fetched::new(0, 1, batch(0, 1, "a")), (0, 0), standing).unwrap();
        copy.fetched(1, Fetched::new(0, 6, batch(5, 1, "b")), (now_ms, now_ms), standing).unwrap();
        assert_eq!((copy.audit(6), copy.is_audited()), (audit, true));
        copy.keys_checked(6);
        assert!(!copy.is_suspect());
    }
}

#[test]
fn a_removed_record_proves_a_deletion_only_if_its_transaction_has_committed() {
    let build = |offset, key: &[u8], is_marker| {
        let mut builder = BatchBuilder::new(Compression::None).with_producer(7, 0, 0);
        builder.set_transactional();
        let mut builder = if is_marker { builder.into_control() } else { builder };
        builder.push(0, Some(key), Some(&[0; 6]), &[]);
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, offset, 0);
        Batch::parse(&mut bytes.into()).unwrap()
    };
    for (kind, first) in [(0, None), (1, Some(0))] {
        let mut keys = DeletedKeys::proven();
        keys.add(&build(0, b"key", false), Some(&[])).unwrap();
        keys.add(&build(1, &[0, 0, 0, kind], true), Some(&[])).unwrap();
        assert_eq!(keys.first(), first);
        keys.add(&build(2, b"key", false), None).unwrap();
        assert_eq!(keys.first(), None);
    }
}

#[test]
fn another_batch_in_the_same_epoch_is_compared_record_by_record() {
    let mut copy = copied();
    copy.distrust();
    assert_eq!(take(&mut copy, 1, 0..4, &[batch(0, 1, "xyz"), batch(3, 1, "d")]), Ok(None));
    assert_eq!(copy.audit(3), Some(Audit::Records(Some(0))));
}

#[test]
fn the_barrier_at_its_end_matches_an_adopted_log_whose_last_batch_is_compacted_at_the_source() {
    for (offset, is_matched) in [(2, true), (3, false)] {
        let mut next = tidemark_protocol::batch::barrier(0).bytes().to_vec();
        stamp(&mut next, offset, 1);
        let mut copy = PartitionCopy::new(2, Some(BatchHeader::parse(&batch(0, 1, "ab")).unwrap()));
        let planned =
            copy.fetched(1, Fetched::new(0, 9, next.into()), (0, 0), Standing::new(None, Some(9)));
        assert_eq!(planned.err(), (!is_matched).then_some(Halt::Unmatched(1)));
    }
}

#[test]
fn a_last_batch_that_the_source_has_thinned_is_compared_record_by_record() {
    let whole = batch(0, 1, "ab");
    let mut thinned = batch(0, 1, "a").to_vec();
    // The last offset delta stays, as after a compaction.
    thinned[23..27].copy_from_slice(&whole[23..27]);
    for complete_ms in [None, Some(0)] {
        let standing = Standing::new(complete_ms, Some(1_000_000));
        let mut copy = PartitionCopy::new(2, Some(BatchHeader::parse(&whole).unwrap()));
        let take = |copy: &mut PartitionCopy| {
            copy.fetched(1, Fetched::new(0, 2, thinned.clone().into()), (0, 0), standing)
        };
        assert_eq!((take(&mut copy), copy.audit(2)), (Ok(None), Some(Audit::Records(Some(0)))));
        let found = compare::Comparison { equal: 1, different: None, one_sided: Some(1) };
        let other = compare::Comparison { different: Some(0), ..found };
        assert_eq!(copy.clone().compared(other, standing), Err(Halt::Diverged(0)));
        copy.compared(found, standing).unwrap();
        assert_eq!(take(&mut copy), Ok(None));
        assert_eq!((copy.is_verified_in(1), copy.unverified_at), (true, None));
    }
}
