//! The cut, and what the catalog knows of earlier times.

use std::time::Duration;

use tidemark_bucket::{
    BucketError, Catalog, CatalogTopic, Closed, Cut, CutWriter, Manifest, TopicCut,
    consistent::{ConsistentCut, ConsistentCutWriter},
    layout,
};
use tidemark_protocol::{TopicId, TopicPartition, messages::TopicSettings};

use crate::rig::{bucket, pass};

const ID: TopicPartition = TopicPartition { topic_id: TopicId([1; 16]), partition: 0 };

fn cut_at(at_ms: i64) -> Cut {
    let mut cut = Cut::default();
    cut.at_ms = Some(at_ms);
    cut
}

fn topic(partitions: u32, (name, value): (&str, &str)) -> CatalogTopic {
    let settings = TopicSettings::from([(name.to_owned(), value.to_owned())]);
    CatalogTopic::new(ID.topic_id, "orders".into(), (partitions, 1), settings)
}

#[test]
fn a_cut_keeps_the_last_trim_before_it_and_the_newest() {
    let mut cut = cut_at(25);
    cut.add_trims(ID, &[(10, 1), (20, 2), (30, 3), (40, 4)]);
    assert_eq!(cut.trims(ID), [(20, 2), (40, 4)]);
    // A new leader reports the same start with a later time.
    cut.add_trims(ID, &[(50, 4)]);
    assert_eq!(cut.trims(ID), [(20, 2), (40, 4)]);
    cut.at_ms = Some(40);
    cut.add_trims(ID, &[]);
    assert_eq!(cut.trims(ID), [(40, 4)]);
}

#[tokio::test(start_paused = true)]
async fn a_cut_is_attributed_only_to_its_writer() {
    let (bucket, _store) = bucket();
    let mut writer = CutWriter::take_over(&bucket, "c").await.unwrap();
    let other = CutWriter::take_over(&bucket, "d").await.unwrap();
    for at_ms in 1..=2 {
        assert!(Cut::is_by(&bucket, &writer.name(), writer.id()).await.unwrap());
        assert!(!Cut::is_by(&bucket, &writer.name(), other.id()).await.unwrap());
        writer.commit(cut_at(at_ms)).await.unwrap();
    }
    assert!(!Cut::is_by(&bucket, "e/cuts/1.json", writer.id()).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn cuts_have_one_writer_and_old_ones_are_deleted() {
    let (bucket, store) = bucket();
    let mut stalled = CutWriter::take_over(&bucket, "c").await.unwrap();
    let mut fenced = CutWriter::take_over(&bucket, "c").await.unwrap();
    let mut writer = CutWriter::take_over(&bucket, "c").await.unwrap();
    assert!(matches!(fenced.commit(cut_at(0)).await, Err(BucketError::Conflict { .. })));
    for at_ms in 1..=300 {
        pass(10_000).await;
        writer.commit(cut_at(at_ms)).await.unwrap();
    }
    assert!(store.names("c/cuts").len() < 20);
    // Its next number is free again.
    assert!(matches!(stalled.commit(cut_at(0)).await, Err(BucketError::Conflict { .. })));
    assert_eq!(CutWriter::take_over(&bucket, "c").await.unwrap().cut().at_ms, Some(300));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_cut_is_reported_and_an_earlier_one_is_used() {
    let ((bucket, store), mut catalog) = (bucket(), Catalog::default());
    assert_eq!(catalog.cut(&bucket, "c").await, Ok((Cut::default(), None)));
    catalog.lag_ms = Some(1_000);
    let (cut, damage) = catalog.cut(&bucket, "c").await.unwrap();
    assert!(cut.at_ms == Some(0) && matches!(damage, Some(BucketError::Missing { .. })));

    let mut writer = CutWriter::take_over(&bucket, "c").await.unwrap();
    writer.commit(cut_at(10)).await.unwrap();
    writer.commit(cut_at(20)).await.unwrap();
    store.edit(&writer.name(), |content| content.truncate(50));
    let (cut, damage) = catalog.cut(&bucket, "c").await.unwrap();
    assert!(cut.at_ms == Some(10) && matches!(damage, Some(BucketError::Corrupt { .. })));
}

#[tokio::test(start_paused = true)]
async fn the_cut_reveals_that_the_newest_catalog_is_missing() {
    let ((bucket, store), mut catalog) = (bucket(), Catalog::default());
    let mut catalogs = tidemark_bucket::CatalogWriter::load(&bucket, "c").await.unwrap();
    (catalog.lag_ms, catalog.metadata_index) = (Some(1_000), 5);
    let older = catalog.clone();
    catalogs.commit(older.clone()).await.unwrap();
    catalog.metadata_index = 6;
    catalogs.commit(catalog).await.unwrap();
    let mut cut = cut_at(10);
    cut.catalog_index = 6;
    CutWriter::take_over(&bucket, "c").await.unwrap().commit(cut).await.unwrap();
    // A reader may have loaded the older one just before.
    assert_eq!(older.cut(&bucket, "c").await.unwrap().1, None);

    let newest = store.names("c/catalog").pop_last().unwrap();
    store.remove(&newest);
    assert_eq!(older.cut(&bucket, "c").await.unwrap().1, Some(BucketError::missing(&newest)));
}

#[test]
fn a_topic_has_its_earlier_settings_until_they_expire() {
    let (long, short) = (("retention_ms", "9000"), ("retention_ms", "1"));
    let first = topic(1, long).following(None, (10, 0));
    let same = topic(1, long).following(Some(&first), (20, 0));
    assert_eq!(same, first);
    let changed = topic(2, short).following(Some(&same), (30, 0));
    assert_eq!(changed.version_at(9), None);
    assert_eq!(changed.settings_at(9), &first.settings);
    assert_eq!(changed.version_at(29), Some((1, &first.settings)));
    assert_eq!(changed.version_at(30), Some((2, &changed.settings)));
    assert!(topic(2, short).following(Some(&changed), (40, 29)).version_at(29).is_some());
    assert!(topic(2, short).following(Some(&changed), (40, 30)).version_at(29).is_none());
}

#[test]
fn a_period_without_copying_stays_in_the_history() {
    let (on, off) = (("copy_to_bucket", "true"), ("copy_to_bucket", "false"));
    let paused = topic(1, off).following(None, (10, 0));
    let resumed = topic(1, on).following(Some(&paused), (20, 0));
    let later = topic(1, on).following(Some(&resumed), (100, 90));
    assert_eq!(later.version_at(15), Some((1, &paused.settings)));
}

#[test]
fn a_partition_that_was_copied_at_the_cut_must_have_a_manifest() {
    let (on, off) = (("copy_to_bucket", "true"), ("copy_to_bucket", "false"));
    let first = topic(1, off).following(None, (10, 0));
    let second = topic(1, on).following(Some(&first), (20, 0));
    let grown = topic(2, on).following(Some(&second), (30, 0));
    let expected = |cut: &Cut| [0, 1].map(|partition| grown.expected_manifest(cut, partition));
    assert_eq!([5, 15, 25, 35].map(|ms| expected(&cut_at(ms))), [[0, 0], [0, 0], [1, 0], [1, 1]]);
    let (mut cut, mut numbers) = (cut_at(35), TopicCut::default());
    numbers.manifests = vec![7, 3];
    cut.topics.insert(ID.topic_id.to_string(), numbers);
    assert_eq!(expected(&cut), [7, 3]);
}

#[test]
fn the_times_of_a_deletion_keep_their_format() {
    let fixture = include_bytes!("../../../../tests/data/catalog-deletion.json");
    let deletion = Catalog::decode("catalog", fixture).unwrap().topics[0].deletion.unwrap();
    assert_eq!((deletion.copied_ms, deletion.seen_ms), (1_000, 31_000));
}

#[test]
fn interruptions_keep_their_format() {
    let fixture = include_bytes!("../../../../tests/data/catalog-interruptions.json");
    let catalog = Catalog::decode("catalog", fixture).unwrap();
    let found = [999, 1_000, 20_000].map(|ms| catalog.interruption_at(ms).cloned());
    assert_eq!(found, [Some(0..1_000), None, Some(20_000..50_000)]);
    assert_eq!((catalog.topics[0].absent_ms, catalog.followed_since_ms), (20_000, Some(0)));
    assert_eq!([999, 1_000].map(|ms| catalog.lag_at(ms)), [Some(5_000), Some(200)]);
}

#[test]
fn the_indexes_of_the_metadata_keep_their_format() {
    let manifest = include_bytes!("../../../../tests/data/manifest-indexes.json");
    assert_eq!(Manifest::decode("manifest", manifest).unwrap().existed_at_index, Some(7));
    let cut =
        Cut::decode("cut", include_bytes!("../../../../tests/data/cut-indexes.json")).unwrap();
    assert_eq!((cut.catalog_index, cut.compared_index), (5, 9));
}

#[test]
fn many_brief_settings_do_not_displace_a_lasting_one() {
    let mut catalog = Catalog::default();
    catalog.set_lag(1, 0);
    catalog.set_lag(2, 1_000);
    (0..100).for_each(|at| catalog.set_lag(3 + at, 2_000 + at.cast_signed()));
    assert_eq!([999, 1_999, 3_000].map(|ms| catalog.lag_at(ms)), [1, 2, 102].map(Some));
}

#[test]
fn interruptions_are_known_only_from_an_upgrade_on() {
    let fixture = include_bytes!("../../../../tests/data/catalog-deletion.json");
    let mut catalog = Catalog::decode("catalog", fixture).unwrap();
    catalog.add_interruption(0..40_000);
    catalog.add_interruption(50_000..60_000);
    assert_eq!((catalog.followed_since_ms, catalog.interruption_at(0)), (Some(40_000), None));
    assert!(catalog.interruption_at(50_000).is_some());
}

#[test]
fn no_interruption_is_forgotten() {
    let mut catalog = Catalog::default();
    (0..1_000).for_each(|at| catalog.add_interruption(10 * at..10 * at + 5));
    // The same one again, after a commit whose outcome was unknown.
    catalog.add_interruption(9_990..9_997);
    assert!((0..1_000).all(|at| catalog.interruption_at(10 * at + 4).is_some()));
    assert_eq!(catalog.interruption_at(9_990), Some(&(9_990..9_997)));
    assert_eq!(catalog.interruption_at(9_987), None);
}

#[test]
fn a_topic_belongs_to_the_times_at_which_it_may_have_existed_by_any_nodes_clock() {
    for (store_ms, seen_ms) in [(5, 30), (500, 30), (30, 22)] {
        let (mut catalog, mut deleted) = (Catalog::default(), topic(1, ("retention_ms", "1")));
        (deleted.absent_ms, deleted.deleted_ms) = (10, Some(store_ms));
        deleted.set_deletion(0, seen_ms).skew_ms = 30 - seen_ms;
        catalog.topics.push(deleted);
        let counts = [9, 10, 29, 30].map(|at_ms| catalog.topics_at(Some(at_ms), false).len());
        assert_eq!(counts, [0, 1, 1, 0]);
    }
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
    assert_eq!(Closed::load(&bucket, "old", TopicId::ZERO).await.unwrap().unwrap().ends, [7, 0]);
}

#[tokio::test(start_paused = true)]
async fn the_consistent_cut_of_a_time_is_found_and_a_corrupt_one_that_may_be_later_is_reported() {
    let (bucket, store) = bucket();
    let mut writer =
        ConsistentCutWriter::new("old", Duration::from_hours(1), Duration::from_hours(1));
    for at_ms in (10..=90).step_by(10) {
        writer.store(&bucket, &ConsistentCut { at_ms, ..ConsistentCut::default() }).await.unwrap();
    }
    store.edit("old/consistent-cuts/00000000000000000005.json", Vec::clear);
    for at_ms in 0..100 {
        let found = ConsistentCut::newest(&bucket, "old", Some(at_ms)).await.unwrap();
        let expected = if at_ms / 10 == 5 { 40 } else { at_ms / 10 * 10 };
        assert_eq!(found.document.map_or(0, |(cut, _)| cut.at_ms), expected);
        assert_eq!(found.damage.is_some(), expected == 40, "{at_ms}");
    }
}
