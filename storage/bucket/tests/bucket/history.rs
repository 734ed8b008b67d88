//! Retention, restores to an earlier time, imports and verification.

use tidemark_bucket::{
    BucketError, Manifest, Moment, Object, Retention, import, restore::borrow, verify,
};
use tidemark_protocol::{batch::NO_PRODUCER_ID, messages::AbortedRecords};

use crate::rig::{
    DIR, append, assert_reads, batch, bucket, expire, lead, object, pass, state_at, sweep, trim,
    upload,
};

#[tokio::test(start_paused = true)]
async fn retention_is_exact_to_the_object_also_inside_pages() {
    let (bucket, store) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append(&bucket, &mut writer, 20).await;
    let (manifest, now_ms) = (writer.manifest(), store.now_ms());
    let bytes = manifest.entries[0].bytes;
    for (kept, from) in (1..=21_u64).flat_map(|kept| [0, 3, 10, 39].map(|from| (kept, from))) {
        let expected = Some(40_u64.saturating_sub(2 * kept)).filter(|end| *end > from);
        let by_age = Retention::new(Some((kept - 1) * 10_000), None);
        for retention in [by_age, Retention::new(None, Some(kept * bytes))] {
            let last = retention.last_expired(&bucket, manifest, from, now_ms).await.unwrap();
            assert_eq!(last.map(|last| last.end), expected, "{retention:?} from {from}");
        }
    }
    assert_eq!(Retention::default().last_expired(&bucket, manifest, 0, i64::MAX).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn records_without_a_plausible_timestamp_age_from_their_upload() {
    let (bucket, store) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    for timestamp_ms in [-1, i64::MAX] {
        writer.commit(upload(&bucket, &writer, &[timestamp_ms]).await).await.unwrap();
    }
    let retention = Retention::new(Some(1_000), None);
    for (age_ms, end) in [(1_000, None), (1_001, Some(2))] {
        let last = retention.last_expired(&bucket, writer.manifest(), 0, store.now_ms() + age_ms);
        assert_eq!(last.await.unwrap().map(|last| last.end), end);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_by_time_ends_before_the_first_later_batch() {
    let (bucket, store) = bucket();
    let (mut writer, began_ms) = (lead(&bucket, DIR, 1).await, store.now_ms());
    append(&bucket, &mut writer, 20).await;
    for end in 0..=40 {
        for later_ms in [0, 4_999] {
            let at_ms = began_ms + 5_000 * i64::try_from(end).unwrap() + later_ms;
            let state = state_at(&bucket, DIR, Some(at_ms)).await.unwrap();
            assert_reads(&bucket, DIR, &state, 0..end).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn false_timestamps_do_not_mislead_a_restore_by_time() {
    let (bucket, store) = bucket();
    let (mut writer, began_ms) = (lead(&bucket, DIR, 1).await, store.now_ms());
    for timestamp_ms in [i64::MAX, 0, 0] {
        writer.commit(upload(&bucket, &writer, &[timestamp_ms]).await).await.unwrap();
        pass(10_000).await;
    }
    // The second record may have been committed by then. The third was not.
    let state = state_at(&bucket, DIR, Some(began_ms + 5_000)).await.unwrap();
    assert_reads(&bucket, DIR, &state, 0..2).await;
}

#[tokio::test(start_paused = true)]
async fn deleted_and_replaced_records_can_be_restored_until_they_expire() {
    let (bucket, store) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append(&bucket, &mut writer, 20).await;
    let mut times = Vec::new();
    for start in [13, 30, 100] {
        times.push(store.now_ms() + 5_000);
        pass(10_000).await;
        trim(&mut writer, start).await;
    }
    append(&bucket, &mut writer, 1).await;
    sweep(&bucket, &mut writer).await;
    for (at_ms, start) in times.iter().zip([0, 13, 30]) {
        let to = format!("new/topics/from-{start}/0");
        let restored = borrow(&bucket, DIR, &to, Some(*at_ms)).await.unwrap();
        assert_reads(&bucket, &to, &restored, start..40).await;
    }
    assert_reads(&bucket, DIR, &state_at(&bucket, DIR, None).await.unwrap(), 100..102).await;
    expire(&bucket, &mut writer).await;
    let state = state_at(&bucket, DIR, Some(times[0])).await.unwrap();
    assert_eq!(state.start, state.end);
}

#[tokio::test(start_paused = true)]
async fn a_long_history_is_thinned_out_and_never_restores_less() {
    let (bucket, store) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    writer.commit(upload(&bucket, &writer, &[0; 600]).await).await.unwrap();
    let (mut next, began_ms) = (Manifest::clone(writer.manifest()), store.now_ms());
    let time = |start: u64| began_ms + 10_000 * i64::try_from(start).unwrap();
    (1..600).for_each(|start| next.delete_below(start, Moment::new(time(start), 0), false));
    assert!(next.encode().len() < 16 << 10);
    writer.commit(next).await.unwrap();
    for start in (0..600).step_by(37) {
        let state = state_at(&bucket, DIR, Some(time(start) + 5_000)).await.unwrap();
        assert!(state.start <= start && state.start + 20 > start, "{} for {start}", state.start);
    }
}

#[test]
fn an_import_keeps_offsets_and_hides_aborted_records() {
    let far = 5 << 30;
    let offsets = [(2, None), (3, Some(7)), (4, Some(8)), (9, Some(7)), (far, None)];
    let batches = offsets.map(|(offset, producer)| batch(offset, 0, producer));
    let aborted = AbortedRecords { producer_id: 7, first_offset: 3, last_offset: 5 };
    let (entry, content) = object(0, &batches, &[aborted], (0, 0));
    let object = Object::parse(&entry, content, true).unwrap();
    assert!(object.batches(0, entry.end).all(|batch| batch.header.leader_epoch == 0));
    let (mut next, mut visible) = (0, Vec::new());
    for batch in import::batches(&entry, &object, (0, entry.end), 6) {
        let header = batch.header;
        batch.verify_crc().unwrap();
        assert_eq!((header.base_offset, header.leader_epoch), (next, 6));
        assert!(header.producer_id == NO_PRODUCER_ID && !header.is_transactional());
        visible.extend(batch.records().unwrap().iter().map(|record| record.offset));
        next = header.next_offset();
    }
    assert_eq!((visible, next), (vec![2, 4, 9, far], far + 1));
}

#[tokio::test(start_paused = true)]
async fn verification_names_each_missing_or_corrupt_object() {
    let (bucket, store) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append(&bucket, &mut writer, 12).await;
    let entries = bucket.entries(writer.manifest()).await.unwrap();
    let names = [1, 6, 11].map(|at| entries[at].object.clone());
    bucket.store().delete(vec![names[0].clone()]).await.unwrap();
    store.edit(&names[1], |content| content.truncate(10));
    // The base offset, which the checksum of a batch does not cover.
    store.edit(&names[2], |content| content[7] ^= 1);
    for (is_deep, count) in [(false, 2), (true, 3)] {
        let problems = verify::partition(&bucket, DIR, 0, is_deep).await.unwrap().problems;
        assert!(matches!(problems[0], BucketError::Missing { .. }));
        assert_eq!(problems.len(), count);
        assert!(problems.iter().zip(&names).all(|(it, name)| it.to_string().contains(name)));
    }
}
