//! Restores by the leader's time: where they end, which state of a compacted log they get, and which
//! trims they undo.

use tidemark_bucket::{
    Bucket, Entry, Manifest, Mark, Moment, Writer,
    consistent::ConsistentCut,
    restore::{End, Plan, Reach, Start, Wanted},
};
use tidemark_protocol::{Offset, TimestampMs, messages::CutPosition};

use crate::rig::{
    DIR, append, assert_reads, batch, bucket, expire, lead, object, planned, sweep, upload,
};

/// The record at offset `n` is committed in the second that ends at `n + 2` seconds.
fn mark(offset: Offset) -> Mark {
    let since_ms = 1_000 * (offset.cast_signed() + 1);
    Mark::new(since_ms, since_ms + 1_000, offset + 1)
}

/// Commits objects of three records, to which their producer has given this timestamp.
async fn append_marked(bucket: &Bucket, writer: &mut Writer, objects: u64, dated_ms: TimestampMs) {
    for _ in 0..objects {
        let mut next = upload(bucket, writer, &[dated_ms; 3]).await;
        let marks: Vec<_> = (0..next.end).map(mark).collect();
        next.entries.last_mut().unwrap().set_marks(&marks);
        next.complete_ms = mark(next.end).since_ms;
        writer.commit(next).await.unwrap();
    }
}

async fn at(bucket: &Bucket, at_ms: TimestampMs) -> Plan {
    planned(bucket, |wanted| *wanted = Wanted::at(Some(at_ms))).await
}

async fn delete(writer: &mut Writer, start: Offset, wall_ms: TimestampMs, is_trim: bool) {
    let mut next = Manifest::clone(writer.manifest());
    next.delete_below(start, Moment::new(writer.now_ms(), wall_ms), is_trim);
    writer.commit(next).await.unwrap();
}

/// Replaces the backup with a log of which compaction has left only the last record.
async fn rewrite(bucket: &Bucket, writer: &mut Writer, wall_ms: TimestampMs) {
    let mut next = Manifest::clone(writer.manifest());
    let (end, now_ms) = (next.end, writer.now_ms());
    next.start_over(0, Moment::new(now_ms, wall_ms));
    let (mut entry, content) = object(0, &[batch(end - 1, 0, None)], &[], (0, now_ms));
    entry.compacted_to = end;
    entry.set_marks(&[Mark::new(0, wall_ms, end)]);
    next.push(bucket.put_object(DIR, entry, content).await.unwrap());
    writer.commit(next).await.unwrap();
}

#[test]
fn an_entry_keeps_the_marks_that_cover_it() {
    let marks = [Mark::new(1, 2, 10), Mark::new(2, 3, 20), Mark::new(3, 4, 30)];
    let ends = |base, end| {
        let mut entry = Entry::default();
        (entry.base, entry.end) = (base, end);
        entry.set_marks(&marks);
        entry.marks.iter().map(|mark| (mark.until_ms, mark.end)).collect::<Vec<_>>()
    };
    assert_eq!(ends(10, 20), [(3, 20)]);
    assert_eq!(ends(9, 21), [(2, 10), (3, 20), (4, 21)]);
    assert_eq!(ends(25, 31), []);
}

#[tokio::test(start_paused = true)]
async fn a_restore_ends_by_the_leaders_time_however_the_records_are_dated() {
    for dated_ms in [-1, 0, 20_000, i64::MAX] {
        let (bucket, _) = bucket();
        let mut writer = lead(&bucket, DIR, 1).await;
        append_marked(&bucket, &mut writer, 14, dated_ms).await;
        assert!(!writer.manifest().chapters.is_empty());
        for (end, later_ms) in (0..=42).flat_map(|end| [(end, 0), (end, 999)]) {
            let since_ms = mark(end).since_ms;
            let plan = at(&bucket, since_ms + later_ms).await;
            assert_reads(&bucket, DIR, &plan.state, 0..end).await;
            let reach = if end < 42 { Reach::Before } else { Reach::Copied };
            assert_eq!(plan.reach, reach(since_ms));
            assert_eq!((plan.is_approximate, plan.history_ms), (false, None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_from_entries_without_marks_is_approximate() {
    let (bucket, store) = bucket();
    let (mut writer, began_ms) = (lead(&bucket, DIR, 1).await, store.now_ms());
    append(&bucket, &mut writer, 3).await;
    let plan = at(&bucket, began_ms + 15_000).await;
    assert_reads(&bucket, DIR, &plan.state, 0..3).await;
    assert!(plan.is_approximate);
}

#[tokio::test(start_paused = true)]
async fn an_end_among_records_of_unknown_age_is_unknown_however_they_are_dated() {
    for (dated_ms, compacted_to, end) in
        [(1_000, 0, 3), (19_000, 0, 0), (600_000, 0, 0), (19_000, 3, 0)]
    {
        let (bucket, _) = bucket();
        let mut writer = lead(&bucket, DIR, 1).await;
        let mut next = upload(&bucket, &writer, &[dated_ms; 3]).await;
        next.entries[0].set_marks(&[Mark::new(0, 20_000, 3)]);
        next.entries[0].compacted_to = compacted_to;
        writer.commit(next).await.unwrap();
        let plan = at(&bucket, 18_000).await;
        assert_eq!((plan.state.end, plan.is_approximate, plan.reach), (end, true, Reach::Unknown));
        assert_eq!(at(&bucket, 20_000).await.reach, Reach::Copied(0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_compacted_log_is_restored_as_it_was_until_that_state_expires() {
    let (bucket, _) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append_marked(&bucket, &mut writer, 4, 0).await;
    rewrite(&bucket, &mut writer, 20_000).await;
    sweep(&bucket, &mut writer).await;
    for (at_ms, end) in [(6_000, 5), (19_999, 12)] {
        let plan = at(&bucket, at_ms).await;
        assert_reads(&bucket, DIR, &plan.state, 0..end).await;
        assert_eq!((plan.history_ms, plan.reach), (None, Reach::Before(mark(end).since_ms)));
    }
    assert_eq!(at(&bucket, 20_000).await.state.entries, writer.manifest().entries);

    expire(&bucket, &mut writer).await;
    assert_eq!(at(&bucket, 6_000).await.history_ms, Some(20_000));
    assert_eq!(at(&bucket, 20_000).await.history_ms, None);
}

#[tokio::test(start_paused = true)]
async fn a_restore_does_not_end_among_records_that_were_compacted_before_their_upload() {
    let (bucket, _) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append_marked(&bucket, &mut writer, 3, 0).await;
    let mut next = Manifest::clone(writer.manifest());
    next.entries[1].compacted_to = 8;
    writer.commit(next).await.unwrap();
    for (decided, end) in [(3, 3), (4, 3), (7, 3), (8, 8)] {
        let plan = at(&bucket, mark(decided).since_ms).await;
        assert_eq!((plan.state.end, plan.reach), (end, Reach::Before(mark(end).since_ms)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_time_before_the_oldest_kept_state_is_reported() {
    let (bucket, _) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append_marked(&bucket, &mut writer, 4, 0).await;
    delete(&mut writer, 9, 20_000, false).await;
    let plan = at(&bucket, 19_999).await;
    assert_eq!((plan.state.start, plan.history_ms), (0, None));
    expire(&bucket, &mut writer).await;
    let plan = at(&bucket, 19_999).await;
    assert_eq!((plan.state.start, plan.history_ms), (9, Some(20_000)));

    // A manifest keeps 256 earlier ones.
    for wall_ms in 30_000..30_257 {
        rewrite(&bucket, &mut writer, wall_ms).await;
    }
    assert_eq!(at(&bucket, 29_999).await.history_ms, Some(30_000));
    assert_eq!(at(&bucket, 30_000).await.history_ms, None);
}

#[tokio::test(start_paused = true)]
async fn only_trims_after_the_cut_are_undone() {
    let (bucket, _) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append_marked(&bucket, &mut writer, 4, 0).await;
    delete(&mut writer, 2, 20_000, false).await;
    delete(&mut writer, 4, 30_000, true).await;
    // The manifest has neither of these, and the second is beyond its end.
    let trims = [(40_000, 7), (50_000, 15)];
    for (cut_ms, offsets) in
        [(19_999, 2..12), (29_999, 2..12), (30_000, 4..12), (40_000, 7..12), (50_000, 15..15)]
    {
        let plan =
            planned(&bucket, |it| it.start = Start::Time { at_ms: cut_ms, trims: &trims }).await;
        assert_eq!(plan.undone_to, (cut_ms < 50_000).then_some(15));
        assert_reads(&bucket, DIR, &plan.state, offsets).await;
    }
}

/// A cut at 3,000 whose position is this, in the writer's newest manifest.
fn cut_of(writer: &Writer, start: Offset, end: Offset) -> (ConsistentCut, CutPosition) {
    let mut position = CutPosition::default();
    (position.start, position.end, position.manifest) = (start, end, writer.manifest().number);
    (ConsistentCut { at_ms: 3_000, ..ConsistentCut::default() }, position)
}

#[tokio::test(start_paused = true)]
async fn an_extended_cut_keeps_its_start_and_never_ends_before_it() {
    let (bucket, _) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append_marked(&bucket, &mut writer, 4, 0).await;
    // The manifest has only the later trim.
    let (cut, position) = cut_of(&writer, 2, 6);
    delete(&mut writer, 8, mark(10).since_ms, true).await;
    for (end, offsets, undone_to) in [
        (End::Cut, 2..6, Some(8)),
        (End::Time(mark(3).since_ms), 2..6, None),
        (End::Time(mark(9).since_ms), 2..9, None),
        (End::Newest, 2..12, Some(8)),
    ] {
        let start = Start::Cut(&cut, Some(&position));
        let plan = planned(&bucket, |it| (it.start, it.end) = (start, end)).await;
        assert_eq!((plan.is_at_cut, plan.undone_to), (offsets.end == 6, undone_to), "{end:?}");
        assert_reads(&bucket, DIR, &plan.state, offsets).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_position_whose_manifest_is_forgotten_is_reported_whatever_the_clocks_say() {
    let (bucket, _) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append_marked(&bucket, &mut writer, 2, 0).await;
    let (cut, position) = cut_of(&writer, 0, 6);
    let start = Start::Cut(&cut, Some(&position));
    let is_reported = async || {
        planned(&bucket, |it| (it.start, it.end) = (start, End::Cut)).await.history_ms.is_some()
    };
    // By this leader's clock, that is before the cut.
    rewrite(&bucket, &mut writer, 1).await;
    assert!(!is_reported().await);
    let mut next = Manifest::clone(writer.manifest());
    next.expire_history(&bucket, DIR, Moment::new(i64::MAX, 1)).await.unwrap();
    writer.commit(next).await.unwrap();
    assert!(is_reported().await);
}

#[tokio::test(start_paused = true)]
async fn a_cut_from_before_an_emptied_backup_has_expired_and_is_not_damaged() {
    let (bucket, _) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append_marked(&bucket, &mut writer, 2, 0).await;
    let (cut, position) = cut_of(&writer, 0, 6);
    let start = Start::Cut(&cut, Some(&position));
    let mut next = Manifest::clone(writer.manifest());
    next.start_over(0, Moment::new(writer.now_ms(), 1));
    next.expire_history(&bucket, DIR, Moment::new(i64::MAX, 1)).await.unwrap();
    writer.commit(next).await.unwrap();
    let plan = planned(&bucket, |it| (it.start, it.end) = (start, End::Cut)).await;
    assert_eq!((plan.history_ms.is_some(), plan.damage), (true, None));
}
