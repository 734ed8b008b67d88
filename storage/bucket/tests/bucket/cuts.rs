//! Cuts, and the catalogs that belong to them.

use std::time::Duration;

use tidemark_bucket::{
    Bucket, BucketError, Catalog, CatalogWriter, Manifest, TimeCut,
    backup::Backup,
    consistent::{ConsistentCut, ConsistentCutWriter, CutMetadata},
    layout,
};
use tidemark_protocol::{TopicId, TopicPartition};

use crate::rig::bucket;

fn cut_writer() -> ConsistentCutWriter {
    ConsistentCutWriter::new("c", Duration::from_hours(1), Duration::from_hours(1))
}

async fn load(bucket: &Bucket) -> Backup {
    Backup::load(bucket, "c").await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_catalog_is_attributed_only_to_its_writer() {
    let (bucket, _store) = bucket();
    let mut writer = CatalogWriter::load(&bucket, "c").await.unwrap();
    let other = CatalogWriter::load(&bucket, "d").await.unwrap();
    for _ in 0..2 {
        writer.commit(Catalog::default()).await.unwrap();
        assert!(bucket.is_written_by(&writer.name(), writer.id()).await.unwrap());
        assert!(!bucket.is_written_by(&writer.name(), other.id()).await.unwrap());
    }
    assert!(!bucket.is_written_by("e/catalog/1.json", writer.id()).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_missing_cut_a_corrupt_one_and_a_missing_catalog_are_reported() {
    let ((bucket, store), mut catalog) = (bucket(), Catalog::default());
    let (mut catalogs, mut cuts) = (CatalogWriter::load(&bucket, "c").await.unwrap(), cut_writer());
    for index in [5, 6] {
        (catalog.lag_ms, catalog.interval_ms, catalog.metadata_index) = (Some(1_000), 1, index);
        catalogs.commit(catalog.clone()).await.unwrap();
    }
    assert!(load(&bucket).await.lacks_cut());
    let metadata = Some(CutMetadata { catalog_index: 6, ..CutMetadata::default() });
    for at_ms in [10, 20] {
        let cut = ConsistentCut { at_ms, metadata: metadata.clone(), ..ConsistentCut::default() };
        cuts.store(&bucket, &cut).await.unwrap();
    }
    assert_eq!(load(&bucket).await.damage().count(), 0);

    store.edit(&store.names("c/consistent-cuts").pop_last().unwrap(), |content| {
        content.truncate(50);
    });
    store.remove(&catalogs.name());
    let backup = load(&bucket).await;
    assert!(
        backup.cut_ms() == Some(10)
            && matches!(backup.cut_damage, Some(BucketError::Corrupt { .. }))
    );
    assert_eq!(backup.catalog_damage, Some(BucketError::missing(&catalogs.name())));
}

/// Release 0.5.0 would take its last time cut for a current one if the catalog had `lag_ms`.
#[tokio::test(start_paused = true)]
async fn the_time_cut_of_an_earlier_release_counts_until_the_next_catalog() {
    let (bucket, _store) = bucket();
    for (dir, fixture) in [
        ("catalog", include_str!("../../../../tests/data/catalog-interruptions.json")),
        ("cuts", include_str!("../../../../tests/data/cut-indexes.json")),
    ] {
        bucket.store().create(format!("c/{dir}/{:020}.json", 1), fixture.into()).await.unwrap();
    }
    let before = load(&bucket).await;
    assert_eq!((before.cut_ms(), before.catalog.lag_ms), (Some(2_000), Some(200)));
    let mut catalogs = CatalogWriter::load(&bucket, "c").await.unwrap();
    catalogs.commit(before.catalog.clone()).await.unwrap();
    let stored = bucket.store().get(catalogs.name(), 1 << 20).await.unwrap().unwrap();
    assert!(!String::from_utf8_lossy(&stored).contains("\"lag_ms\""));
    let after = load(&bucket).await;
    assert_eq!((after.time_cut, after.catalog.lag_ms), (TimeCut::default(), Some(200)));
    assert_eq!(after.catalog.topics, before.catalog.topics);
}

#[test]
fn documents_with_fields_that_are_no_longer_written_are_read() {
    let catalog = include_bytes!("../../../../tests/data/catalog-deletion.json");
    assert!(Catalog::decode("catalog", catalog).unwrap().topics[0].gone_ms().is_some());
    Manifest::decode("manifest", include_bytes!("../../../../tests/data/manifest-indexes.json"))
        .unwrap();
}

#[test]
fn the_settings_of_a_cut_keep_their_format() {
    let cut =
        ConsistentCut::decode("cut", include_bytes!("../../../../tests/data/cut-settings.json"));
    let CutMetadata { catalog_index, lag_ms, topics, topic_defaults, .. } =
        cut.unwrap().metadata.unwrap();
    assert_eq!((catalog_index, lag_ms, &*topic_defaults["retention_ms"]), (9, 300_000, "5000"));
    assert_eq!((&*topics[0].name, topics[0].replication_factor), ("orders", 3));
}

#[tokio::test(start_paused = true)]
async fn claims_and_closed_topics_keep_their_formats() {
    let (bucket, _store) = bucket();
    let closed = format!("{}/closed.json", layout::topic("old", TopicId::ZERO));
    for (name, fixture) in [
        (
            "old/claims/00000000000000000001.json",
            include_str!("../../../../tests/data/claims-1.json"),
        ),
        (&closed, include_str!("../../../../tests/data/closed-1.json")),
    ] {
        bucket.store().create(name.to_owned(), fixture.into()).await.unwrap();
    }
    let register = bucket.claims("old").await.unwrap();
    assert_eq!(Vec::from_iter(register.held("old")), ["old/topics/a/0/claims/new+b"]);
    let cut = ConsistentCut::of_deleted(&bucket, "old", TopicId::ZERO).await.unwrap().unwrap();
    assert_eq!(
        cut.position(TopicPartition { topic_id: TopicId::ZERO, partition: 0 }).unwrap().end,
        7
    );
}

#[tokio::test(start_paused = true)]
async fn the_consistent_cut_of_a_time_is_found_and_a_corrupt_one_that_may_be_later_is_reported() {
    let (bucket, store) = bucket();
    let mut writer = cut_writer();
    for at_ms in (10..=90).step_by(10) {
        writer.store(&bucket, &ConsistentCut { at_ms, ..ConsistentCut::default() }).await.unwrap();
    }
    store.edit("c/consistent-cuts/00000000000000000005.json", Vec::clear);
    for at_ms in 0..100 {
        let found = ConsistentCut::newest(&bucket, "c", Some(at_ms)).await.unwrap();
        let expected = if at_ms / 10 == 5 { 40 } else { at_ms / 10 * 10 };
        assert_eq!(found.document.map_or(0, |(cut, _)| cut.at_ms), expected);
        assert_eq!(found.damage.is_some(), expected == 40, "{at_ms}");
    }
}
