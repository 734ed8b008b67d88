//! Sweeps delete what nothing needs, and spare what restored partitions have claimed.

use tidemark_bucket::{
    Bucket, BucketError, Sweeper, layout,
    restore::{Wanted, borrow, plan},
    verify,
};

use crate::rig::{
    DIR, Fault, GRACE_MS, append, assert_holds, bucket, expire, lead, pass, sweep, sweep_once,
    trim, upload,
};

const CHILD: &str = "new/topics/b/0";
const GRANDCHILD: &str = "newer/topics/c/0";

async fn purge(bucket: &Bucket, dir: &str) {
    let mut sweeper = Sweeper::default();
    for _ in 0..4 {
        sweeper.purge(bucket, dir).await.unwrap();
        pass(GRACE_MS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_is_deleted_by_the_second_sweep_that_finds_it_unreferenced() {
    let (bucket, store) = bucket();
    let (mut writer, mut sweeper) = (lead(&bucket, DIR, 1).await, Sweeper::default());
    append(&bucket, &mut writer, 20).await;
    upload(&bucket, &writer, &[0]).await;
    trim(&mut writer, 11).await;
    expire(&bucket, &mut writer).await;
    let before = store.names(DIR);
    sweep_once(&mut sweeper, &bucket, &mut writer).await.unwrap();
    assert_eq!(store.names(DIR), before);
    let grace = std::time::Duration::from_millis(GRACE_MS);
    assert!(!sweeper.is_due(grace));
    pass(GRACE_MS).await;
    assert!(sweeper.is_due(grace));
    sweep_once(&mut sweeper, &bucket, &mut writer).await.unwrap();
    assert_eq!(store.names(DIR), bucket.referenced(DIR, writer.manifest()).await.unwrap());
    assert_eq!(bucket.entries(writer.manifest()).await.unwrap()[0].base, 10);
    assert_holds(&bucket, DIR, 11..40).await;
}

#[tokio::test(start_paused = true)]
async fn the_manifests_of_an_unlisted_topic_outlast_its_records() {
    let (bucket, store) = bucket();
    append(&bucket, &mut lead(&bucket, DIR, 1).await, 20).await;
    let mut sweeper = Sweeper::default();
    for _ in 0..3 {
        sweeper.purge_unlisted(&bucket, DIR).await.unwrap();
        let has = |is_such: fn(&str) -> bool| store.names(DIR).iter().any(|it| is_such(it));
        assert!(has(layout::is_manifest) || !has(layout::is_data));
        pass(GRACE_MS).await;
    }
    assert!(store.names(DIR).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_claim_keeps_objects_until_the_restored_partition_has_dropped_them() {
    let (bucket, store) = bucket();
    let mut source = lead(&bucket, DIR, 1).await;
    append(&bucket, &mut source, 20).await;
    borrow(&bucket, DIR, CHILD, None).await.unwrap();
    trim(&mut source, 40).await;
    expire(&bucket, &mut source).await;
    sweep(&bucket, &mut source).await;
    let mut child = lead(&bucket, CHILD, 0).await;
    append(&bucket, &mut child, 1).await;
    sweep(&bucket, &mut child).await;
    assert_holds(&bucket, CHILD, 0..42).await;
    trim(&mut child, 40).await;
    expire(&bucket, &mut child).await;
    assert!(child.manifest().borrowed.is_empty());
    sweep(&bucket, &mut source).await;
    assert!(store.names(DIR).iter().all(|name| layout::is_manifest(name)));
}

#[tokio::test(start_paused = true)]
async fn a_restore_of_a_restore_outlives_both_of_its_sources() {
    let (bucket, store) = bucket();
    append(&bucket, &mut lead(&bucket, DIR, 5).await, 10).await;
    borrow(&bucket, DIR, CHILD, None).await.unwrap();
    append(&bucket, &mut lead(&bucket, CHILD, 0).await, 10).await;
    borrow(&bucket, CHILD, GRANDCHILD, None).await.unwrap();
    for dir in ["new/topics/b", "old/topics/a"] {
        purge(&bucket, dir).await;
    }
    assert_holds(&bucket, GRANDCHILD, 0..40).await;
    let verified = verify::partition(&bucket, GRANDCHILD, 0, true).await.unwrap();
    assert_eq!((verified.objects, verified.problems), (20, Vec::new()));
    for dir in ["newer/topics/c", "new/topics/b", "old/topics/a"] {
        purge(&bucket, dir).await;
        assert!(store.names(dir).is_empty(), "{:?}", store.names(dir));
    }
}

#[tokio::test(start_paused = true)]
async fn the_claim_of_an_interrupted_restore_delays_one_sweep() {
    let (bucket, store) = bucket();
    let (mut source, mut sweeper) = (lead(&bucket, DIR, 1).await, Sweeper::default());
    append(&bucket, &mut source, 2).await;
    sweep_once(&mut sweeper, &bucket, &mut source).await.unwrap();
    store.inject(&[Fault::Lost]);
    borrow(&bucket, DIR, CHILD, None).await.unwrap_err();
    let before = store.names(DIR);
    sweep_once(&mut sweeper, &bucket, &mut source).await.unwrap();
    assert_eq!(store.names(DIR), before);
    sweep_once(&mut sweeper, &bucket, &mut source).await.unwrap();
    assert_eq!(store.names(DIR), bucket.referenced(DIR, source.manifest()).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_outlasts_the_grace_period_is_refused() {
    let (bucket, store) = bucket();
    append(&bucket, &mut lead(&bucket, DIR, 1).await, 1).await;
    store.inject(&[Fault::Slow]);
    assert!(matches!(borrow(&bucket, DIR, CHILD, None).await, Err(BucketError::TooSlow { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_slow_plan_is_refused_only_if_the_source_has_dropped_its_objects() {
    for (appended, is_trimmed) in [(0, false), (5, false), (5, true)] {
        let (bucket, _store) = bucket();
        let mut source = lead(&bucket, DIR, 1).await;
        append(&bucket, &mut source, 20).await;
        let planned = plan(&bucket, DIR, Wanted::default()).await.unwrap();
        pass(GRACE_MS).await;
        append(&bucket, &mut source, appended).await;
        if is_trimmed {
            trim(&mut source, 4).await;
            expire(&bucket, &mut source).await;
            let refusal = planned.commit(&bucket, DIR, CHILD).await.unwrap_err();
            assert!(matches!(refusal, BucketError::TooSlow { .. }), "{refusal}");
        } else {
            planned.commit(&bucket, DIR, CHILD).await.unwrap();
            purge(&bucket, DIR).await;
            assert_holds(&bucket, CHILD, 0..40).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_plan_from_an_older_manifest_is_accepted_while_the_newest_stays_corrupt() {
    let (bucket, store) = bucket();
    let mut source = lead(&bucket, DIR, 1).await;
    append(&bucket, &mut source, 2).await;
    append(&bucket, &mut source, 1).await;
    store.edit(&source.name(), |content| content.truncate(50));
    let planned = plan(&bucket, DIR, Wanted::default()).await.unwrap();
    pass(GRACE_MS).await;
    assert_eq!(planned.commit(&bucket, DIR, CHILD).await.unwrap().end, 4);
}

#[tokio::test(start_paused = true)]
async fn a_sweep_names_the_clusters_that_keep_deleted_objects() {
    let (bucket, _store) = bucket();
    let (mut source, mut sweeper) = (lead(&bucket, DIR, 1).await, Sweeper::default());
    append(&bucket, &mut source, 4).await;
    borrow(&bucket, DIR, CHILD, None).await.unwrap();
    for (start, claimants) in [(1, &[][..]), (4, &["new"])] {
        trim(&mut source, start).await;
        expire(&bucket, &mut source).await;
        sweep_once(&mut sweeper, &bucket, &mut source).await.unwrap();
        assert_eq!(sweeper.claimants().collect::<Vec<_>>(), claimants);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sweep_deletes_nothing_while_a_page_is_unreadable() {
    let (bucket, store) = bucket();
    let (mut writer, mut sweeper) = (lead(&bucket, DIR, 1).await, Sweeper::default());
    append(&bucket, &mut writer, 10).await;
    store.edit(&writer.manifest().chapters[0].object, |content| content.truncate(50));
    let before = store.names(DIR);
    for _ in 0..2 {
        let refused = sweep_once(&mut sweeper, &bucket, &mut writer).await;
        assert!(matches!(refused, Err(BucketError::Corrupt { .. })));
    }
    assert_eq!(store.names(DIR), before);
}

/// The uploads of a partition wait for its sweep.
#[tokio::test(start_paused = true)]
async fn reading_all_pages_takes_far_fewer_round_trips_than_there_are_pages() {
    const LATENCY_MS: u64 = 100;
    let (bucket, store) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append(&bucket, &mut writer, 200).await;
    let (manifest, listed) = (writer.manifest(), bucket.list(DIR).await.unwrap());
    store.delay_reads(LATENCY_MS);
    let began_ms = store.now_ms();
    let entries = bucket.entries(manifest).await.unwrap();
    assert!(entries.len() == 200 && entries.is_sorted_by_key(|entry| entry.base));
    assert_eq!(verify::inspect(&bucket, manifest, &listed).await.unwrap().present, entries);
    let referenced = bucket.referenced(DIR, manifest).await.unwrap();
    assert!(entries.iter().all(|entry| referenced.contains(&entry.object)));
    let round_trips = (store.now_ms() - began_ms).cast_unsigned() / LATENCY_MS;
    assert!(round_trips < manifest.chapters.len() as u64, "{round_trips} for three passes");
}

#[tokio::test(start_paused = true)]
async fn a_registered_claim_holds_although_no_listing_shows_it_or_its_claimant() {
    for hides_claimant in [false, true] {
        let (bucket, store) = bucket();
        append(&bucket, &mut lead(&bucket, DIR, 1).await, 20).await;
        borrow(&bucket, DIR, CHILD, None).await.unwrap();
        bucket.store().create(layout::in_use("new"), "".into()).await.unwrap();
        let data = || store.names(DIR).iter().filter(|it| layout::is_data(it)).count();
        let claimants = store.names(CHILD).into_iter().filter(|_| hides_claimant);
        store
            .names(&format!("{DIR}/claims"))
            .into_iter()
            .chain(claimants)
            .for_each(|it| store.remove(&it));
        purge(&bucket, DIR).await;
        assert_eq!(data(), 20);

        if hides_claimant {
            // Its whole backup has been deleted by hand.
            store.remove(&layout::in_use("new"));
        } else {
            purge(&bucket, "new/topics/b").await;
        }
        purge(&bucket, DIR).await;
        assert_eq!(data(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_claims_share_documents_and_every_process_reads_them() {
    let (bucket, store) = bucket();
    let (other, borrowed) = (Bucket::new(store.clone()), [DIR.to_owned()].into());
    store.delay_reads(10);
    let claimants: Vec<_> = (0..40).map(|number| format!("new/topics/{number}/0")).collect();
    let registering = claimants
        .iter()
        .zip([&bucket, &other].into_iter().cycle())
        .map(|(it, by)| by.register_claims(it, &borrowed));
    futures_util::future::try_join_all(registering).await.unwrap();
    assert!(store.names("old/claims").len() <= 4);
    assert_eq!(Bucket::new(store).claims("old").await.unwrap().held(DIR).count(), 40);
}
