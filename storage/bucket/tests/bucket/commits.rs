//! Commits of manifests and catalogs with several writers, and with writes whose outcome is unknown.

use tidemark_bucket::{BucketError, Catalog, CatalogTopic, CatalogWriter, Manifest, Writer};
use tidemark_protocol::{TopicId, messages::TopicSettings};

use crate::rig::{
    DIR, Fault, GRACE_MS, PAGE_ENTRIES, append, assert_holds, bucket, lead, sweep, sweep_once,
    upload,
};

#[tokio::test(start_paused = true)]
async fn of_two_leaders_that_loaded_the_same_manifest_the_later_one_prevails() {
    let (bucket, _) = bucket();
    let mut old = lead(&bucket, DIR, 1).await;
    let mut new = Writer::load(&bucket, DIR.into(), 2).await.unwrap();
    append(&bucket, &mut old, 1).await;
    assert!(matches!(new.take_over("orders", GRACE_MS).await, Err(BucketError::Conflict { .. })));
    let mut new = lead(&bucket, DIR, 2).await;
    assert!(matches!(old.confirm().await, Err(BucketError::Conflict { .. })));
    append(&bucket, &mut new, 1).await;
    assert_holds(&bucket, DIR, 0..4).await;
}

#[tokio::test(start_paused = true)]
async fn identical_edits_of_two_writers_are_not_mistaken_for_a_retry() {
    let (bucket, _) = bucket();
    let mut first = Writer::load(&bucket, DIR.into(), 1).await.unwrap();
    let mut second = Writer::load(&bucket, DIR.into(), 1).await.unwrap();
    first.take_over("orders", GRACE_MS).await.unwrap();
    assert!(matches!(
        second.take_over("orders", GRACE_MS).await,
        Err(BucketError::Conflict { .. })
    ));
}

#[tokio::test(start_paused = true)]
async fn already_exists_is_checked_by_reading() {
    let (bucket, store) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    store.inject(&[Fault::Retried, Fault::Busy, Fault::Retried]);
    append(&bucket, &mut writer, 1).await;
    let next = upload(&bucket, &writer, &[0]).await;
    store.inject(&[Fault::Busy; 3]);
    assert!(matches!(writer.commit(next).await, Err(BucketError::Request { .. })));
    assert_holds(&bucket, DIR, 0..2).await;
}

#[tokio::test(start_paused = true)]
async fn a_takeover_settles_a_write_whose_outcome_is_unknown() {
    for (fault, end) in [(Fault::Lost, 1), (Fault::Late, 0)] {
        let (bucket, store) = bucket();
        let mut writer = lead(&bucket, DIR, 1).await;
        let next = upload(&bucket, &writer, &[0]).await;
        store.inject(&[fault]);
        writer.commit(next).await.unwrap_err();
        let mut writer = lead(&bucket, DIR, 1).await;
        assert_eq!(writer.manifest().end, end);
        append(&bucket, &mut writer, 1).await;
        // The number of the late write is free again by then.
        sweep(&bucket, &mut writer).await;
        store.apply_late();
        writer.confirm().await.unwrap();
        assert_holds(&bucket, DIR, 0..end + 2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_leader_that_reuses_a_deleted_number_cannot_confirm_or_sweep() {
    let (bucket, _) = bucket();
    let mut stalled = lead(&bucket, DIR, 1).await;
    let mut leader = lead(&bucket, DIR, 2).await;
    append(&bucket, &mut leader, 3).await;
    sweep(&bucket, &mut leader).await;
    append(&bucket, &mut stalled, 1).await;
    let mut sweeper = tidemark_bucket::Sweeper::default();
    for _ in 0..2 {
        let refused = sweep_once(&mut sweeper, &bucket, &mut stalled).await;
        assert!(matches!(refused, Err(BucketError::Conflict { .. })));
    }
    assert_holds(&bucket, DIR, 0..6).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_that_ignores_the_condition_fails_the_check() {
    let (bucket, store) = bucket();
    bucket.check(1).await.unwrap();
    store.inject(&[Fault::Unconditional; 2]);
    assert!(matches!(bucket.check(1).await, Err(BucketError::Unfit(_))));
    assert!(store.names("checks").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_store_that_allows_one_write_per_second_and_name_passes_the_check() {
    let (bucket, store) = bucket();
    store.limit_writes();
    bucket.check(1).await.unwrap();
    assert!(store.names("checks").is_empty());
    store.inject(&[Fault::Unconditional; 3]);
    assert!(matches!(bucket.check(1).await, Err(BucketError::Unfit(_))));
}

#[tokio::test(start_paused = true)]
async fn pages_keep_a_manifest_short_and_can_be_cut() {
    let (bucket, _) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    for _ in 0..30 {
        append(&bucket, &mut writer, 1).await;
        assert!(writer.manifest().entries.len() <= 2 * PAGE_ENTRIES);
    }
    assert_holds(&bucket, DIR, 0..60).await;
    for offset in 0..60 {
        let entries = bucket.entries_from(writer.manifest(), offset).await.unwrap();
        assert!((entries[0].base..entries[0].end).contains(&offset));
    }
    for end in [59, 41, 40, 8, 1, 0] {
        let mut next = Manifest::clone(writer.manifest());
        next.truncate(&bucket, end).await.unwrap();
        writer.commit(next).await.unwrap();
        assert_holds(&bucket, DIR, 0..end).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_trickle_of_records_makes_few_objects_and_is_sent_few_times() {
    let (bucket, _) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    let mut sent = 0;
    for end in 1..=255 {
        let mut next = Manifest::clone(writer.manifest());
        next.take_small(crate::rig::batch(0, 0, None).len() as u64, bucket.object_bytes(), 0);
        let batches: Vec<_> = (next.end..end).map(|at| crate::rig::batch(at, 0, None)).collect();
        sent += batches.len();
        let (entry, content) = crate::rig::object(next.end, &batches, &[], (0, 0));
        next.push(bucket.put_object(DIR, entry, content).await.unwrap());
        writer.commit(next).await.unwrap();
    }
    assert!(writer.manifest().spans().count() <= 8 && sent <= 255 * 8, "{sent}");
    assert_holds(&bucket, DIR, 0..255).await;
}

#[tokio::test(start_paused = true)]
async fn catalogs_have_one_writer_and_old_ones_are_deleted() {
    let (bucket, store) = bucket();
    let mut old = CatalogWriter::load(&bucket, "c").await.unwrap();
    let mut new = CatalogWriter::load(&bucket, "c").await.unwrap();
    for index in 1..=45 {
        let mut catalog = Catalog::default();
        catalog.metadata_index = index;
        new.commit(catalog).await.unwrap();
    }
    assert!(store.names("c/catalog").len() < 20);
    assert!(matches!(old.commit(Catalog::default()).await, Err(BucketError::Conflict { .. })));
    assert_eq!(
        Catalog::load_intact(&bucket, "c").await.unwrap().document.unwrap().0.metadata_index,
        45
    );
}

#[test]
fn a_name_stands_for_the_topic_that_had_it_at_the_time() {
    let mut catalog = Catalog::default();
    for (id, name, deleted_ms) in [
        (2, "a", Some(20)),
        (3, "a", None),
        (1, "a", Some(10)),
        (4, "b", Some(10)),
        (5, "b", Some(20)),
    ] {
        let mut topic =
            CatalogTopic::new(TopicId([id; 16]), name.into(), (1, 1), TopicSettings::new());
        // The store's clock is wrong.
        (topic.deleted_ms, topic.deleted_wall_ms) =
            (deleted_ms.map(|_| 500), deleted_ms.unwrap_or(0));
        catalog.topics.push(topic);
    }
    let ids = |at_ms, or_deleted| -> Vec<_> {
        catalog.topics_at(at_ms, or_deleted).values().map(|topic| topic.id.0[0]).collect()
    };
    assert_eq!([ids(Some(5), false), ids(Some(15), false)], [[1, 4], [2, 5]]);
    assert_eq!([ids(Some(25), false), ids(None, false)], [[3], [3]]);
    assert_eq!([ids(Some(25), true), ids(None, true)], [[3, 5], [3, 5]]);
}
