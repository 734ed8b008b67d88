//! What an adoption deletes, and the direction of a fail-back.

use tidemark_mirror_core::adoption::{
    InUse, LastBatch, Promotions, Unkept, ends_at_promotion, older_records,
};
use tidemark_protocol::risk::DataRisk;

#[test]
fn older_records_are_exactly_the_kept_ones_below_the_start_of_the_source() {
    for (start, end, source_start) in (0..125).map(|it| (it % 5, it / 5 % 5, it / 25)) {
        let lost: Vec<u64> = (start..end).filter(|it| *it < source_start).collect();
        let named = older_records(start..end, source_start);
        assert_eq!(named.map(Vec::from_iter), Some(lost).filter(|it| !it.is_empty()));
    }
}

#[test]
fn only_a_limit_of_age_tells_which_records_the_settings_of_the_source_delete() {
    assert_eq!(Unkept::of(&[DataRisk::MemoryDurability]), None);
    assert_eq!(Unkept::of(&[DataRisk::RetentionMs(5)]), Some(Unkept::OlderThanMs(5)));
    assert_eq!(Unkept::of(&[DataRisk::RetentionMs(5), DataRisk::Compaction]), Some(Unkept::Any));
    assert_eq!(Unkept::of(&[DataRisk::RetentionBytes(5)]), Some(Unkept::Any));
}

#[test]
fn the_cluster_that_has_promoted_last_is_in_use() {
    let in_use = |here, at_source| Promotions { here, at_source }.in_use();
    assert_eq!(in_use(None, Some(2_000)), InUse::Source);
    assert_eq!(in_use(Some(2_000), Some(3_000)), InUse::Source);
    assert_eq!(in_use(Some(3_000), Some(2_000)), InUse::Here);
    assert_eq!(in_use(Some(2_000), None), InUse::Here);
    assert_eq!(in_use(None, None), InUse::Unknown);
}

#[test]
fn records_at_the_offsets_of_abort_markers_are_not_taken_for_copied_ones() {
    // Ten records, two markers and the barrier.
    assert!(ends_at_promotion(10, 13, LastBatch::Equal));
    assert!(!ends_at_promotion(12, 13, LastBatch::Different));
    assert!(!ends_at_promotion(11, 13, LastBatch::Uncompared));
    assert!(!ends_at_promotion(13, 13, LastBatch::Equal));
    assert!(ends_at_promotion(0, 0, LastBatch::Uncompared));
}
