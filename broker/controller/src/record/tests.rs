//! The formats of entries and snapshots from level 3 on.
//!
//! Commit f786c966 wrote `tests/data/metadata-3.entries`, a log with every kind of record, and
//! `metadata-3.snapshot`, its result. The files of level 4 hold the same history after a raise to
//! that level, followed by an unclean election. The `metadata-4-mirror` files continue that history with
//! what level 4 adds to mirrors, and the `metadata-4-balancing` files with the balancer's records. The
//! `metadata-5` files continue it with the facts of mirrors, and the `metadata-6` files with a
//! countdown, a pin, the raise to level 6, and the guard of schema ids. Each entry is preceded by its length.

use std::{env, fs, path::PathBuf, sync::Arc};

use proptest::prelude::*;
use tidemark_protocol::messages::{Operation, Pattern, Permission, ResourceKind};

use super::*;
use crate::{
    image::{
        Image,
        mirrors::{Clearance, PromotedPartition},
    },
    plan::{Goal, Kind},
    upgrade::{Countdown, UpgradeSchedule},
};

const ORDERS: TopicPartition = TopicPartition { topic_id: TopicId([7; 16]), partition: 1 };

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/data").join(name)
}

fn stored_entries(level: u8) -> Vec<Vec<u8>> {
    entries_of(&format!("metadata-{level}.entries"))
}

fn entries_of(name: &str) -> Vec<Vec<u8>> {
    let file = fs::read(path(name)).unwrap();
    let (mut rest, mut entries) = (&file[..], Vec::new());
    while let Some((length, tail)) = rest.split_first_chunk() {
        let (entry, tail) = tail.split_at(u32::from_be_bytes(*length) as usize);
        entries.push(entry.to_vec());
        rest = tail;
    }
    entries
}

/// Encodes and applies records as the controller does.
fn commit(image: &mut Image, records: Vec<Record>) -> Vec<u8> {
    let entry = LogEntry::new(image.feature_level(), records);
    image.apply(image.metadata_index(), &entry.records).unwrap();
    entry.encode()
}

/// Checks that this build reads the files of a level.
fn replay(level: u8) -> Image {
    let mut image = Image::default();
    for (index, bytes) in (0..).zip(stored_entries(level)) {
        image.apply(index, &LogEntry::decode(&bytes).unwrap().records).unwrap();
    }
    let snapshot = fs::read(path(&format!("metadata-{level}.snapshot"))).unwrap();
    assert_eq!(Image::from_snapshot(&snapshot).unwrap(), image);

    assert_eq!(image.feature_level().number(), level);
    assert_eq!(image.listener(1, "outside"), Some("lb:2"));
    assert_eq!(image.tiering(ORDERS).floor, 100);
    assert_eq!(Vec::from_iter(image.short_of_space()), [&2]);
    assert_eq!(image.mirrored(image.topic("copy").unwrap().id).unwrap().mirror, "east");
    assert_eq!(image.group_settings("jobs").unwrap()["attempts"], "3");
    image
}

#[test]
fn level_3_is_read() {
    replay(3);
}

#[test]
fn level_4_is_read_with_typed_records() {
    assert_eq!(replay(4).loss_epoch(ORDERS), Some(2));
    for bytes in stored_entries(4).iter().filter(|bytes| !bytes.is_empty()) {
        assert_eq!(bytes[0], 4);
        let records = LogEntry::decode(bytes).unwrap().records;
        let is_untyped = |record: &Record| matches!(record, Record::TopicSettingsChanged { topic_id, .. } if *topic_id != ORDERS.topic_id);
        assert!(!records.iter().any(is_untyped), "{records:?}");
    }
}

#[test]
fn level_4_keeps_the_history_and_the_users_of_mirrors() {
    let rule = Rule {
        resource: ResourceKind::Topic,
        pattern: Pattern::Literal,
        name: "copy".to_owned(),
        user: "shop".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Write,
        permission: Permission::Allow,
    };
    let (mirror, topic) = (|| "east".to_owned(), "gone".to_owned());
    let of_mirror = [
        MirrorRecord::PromotedDeleted { mirror: mirror(), topic, is_deleted: true },
        MirrorRecord::Fences(mirror(), vec![(rule, Some(1_000))]),
        MirrorRecord::Users(mirror(), vec![("shop".to_owned(), Some(7))]),
    ];
    let records: Vec<_> =
        of_mirror.map(Record::MirrorChanged).into_iter().chain([Record::FirstPromotion]).collect();
    let mut image = replay(4);
    image.apply(image.metadata_index(), &records).unwrap();
    let stored = entries_of("metadata-4-mirror.entries").remove(0);
    assert_eq!(LogEntry::decode(&stored).unwrap().records, records);
    let opened = Image::from_snapshot(&fs::read(path("metadata-4-mirror.snapshot")).unwrap());
    assert_eq!(opened.unwrap(), image);
    assert!(image.has_promoted() && image.is_deleted_after_promotion("east", "gone"));
    assert_eq!(image.mirrors.users["shop"], (mirror(), 7));
}

#[test]
fn level_4_keeps_the_settings_and_the_moves_of_the_balancer() {
    let settings = Settings { is_enabled: true, exclude: vec!["a*".into()], ..Settings::default() };
    let (partition, kind, goal) = (ORDERS, Kind::Replica, Goal::Disk);
    let begun = vec![Step { partition, kind, from: 1, to: 4, bytes: 9, goal, levels: (130, 5) }];
    let cancelled = vec![(ORDERS, Cancellation::Stalled)];
    let records = [
        BalancingRecord::Configured(settings),
        BalancingRecord::Round { now_ms: 1_000, begun, cancelled: Vec::new() },
        BalancingRecord::Round { now_ms: 2_000, begun: Vec::new(), cancelled },
        BalancingRecord::Held(vec![ORDERS]),
    ];
    let (records, mut image) = (records.map(Record::BalancingChanged).to_vec(), replay(4));
    image.apply(image.metadata_index(), &records).unwrap();
    let stored = entries_of("metadata-4-balancing.entries").remove(0);
    assert_eq!(LogEntry::decode(&stored).unwrap().records, records);
    let opened = Image::from_snapshot(&fs::read(path("metadata-4-balancing.snapshot")).unwrap());
    assert_eq!(opened.unwrap(), image);
    assert_eq!(image.status_of_move(image.balancing().moves().next().unwrap()), "cancelled");
}

#[test]
fn level_5_keeps_the_facts_of_mirrors() {
    let mut image = replay(4);
    let topic = Arc::clone(image.topic("copy").unwrap());
    let (missed, unchecked_to) = (Some((3, 5)), Some(9));
    let findings = Findings { missed, unverified_at: Some(2), unchecked_to, suspect_to: Some(11) };
    let partitions = vec![PromotedPartition { offset: 12, skipped_epochs: 2_000 }];
    let promotion =
        Promotion { source: "id".into(), copied_access: true, epoch: 2_000, partitions };
    let facts = [
        Fact::Findings(TopicPartition { topic_id: topic.id, partition: 0 }, findings),
        Fact::SourceEpochs(topic.id, 101_000),
        Fact::Promotion(ORDERS.topic_id, promotion),
        Fact::UnreadSchemas("east".into(), Some(UnreadSchemas { since_ms: 7, is_accepted: true })),
    ];
    let mut records = vec![Record::LevelRaised { level: FeatureLevel::MINIMUM }];
    let mut raised = image.clone();
    commit(&mut raised, records.clone());
    records.extend(facts.map(Record::from).into_iter().chain(raised.remember_deletion(&topic)));
    // A controller of 0.5.0 must be able to read what this build writes at its level.
    assert_eq!(commit(&mut image, records), stored_entries(5)[0]);
    assert_eq!(image.to_snapshot(), fs::read(path("metadata-5.snapshot")).unwrap());
    let opened = Image::from_snapshot(&fs::read(path("metadata-5.snapshot")).unwrap());
    assert_eq!(opened.unwrap(), image);
    assert_eq!(image.mirrors.facts.all().len(), 5);
}

#[test]
fn level_6_follows_a_schedule_that_level_5_stores() {
    let countdown = Countdown { level: FeatureLevel::V6, remaining_ms: 9, term: 3 };
    let mut image = replay(4);
    commit(&mut image, LogEntry::decode(&stored_entries(5)[0]).unwrap().records);
    let mut entries = Vec::new();
    for schedule in [UpgradeSchedule::Counting(countdown), UpgradeSchedule::Pinned] {
        entries.push(commit(&mut image, vec![schedule.to_record()]));
        assert_eq!(image.upgrade_schedule(), schedule);
    }
    let raise = image.decide_raise(FeatureLevel::V6);
    entries.push(commit(&mut image, raise));
    let guard =
        |clearance| Fact::IdGuard("east".into(), IdGuard { clearance, allows_overlap: true });
    let clearances = [
        Clearance::Unlimited,
        Clearance::Withheld,
        Clearance::UpTo(7),
        Clearance::Below(1_000_000),
    ];
    entries.push(commit(&mut image, clearances.map(guard).map(Record::from).to_vec()));
    if env::var_os("UPDATE_DOCS").is_some() && !path("metadata-6.entries").exists() {
        let framed =
            |it: &Vec<u8>| [&u32::try_from(it.len()).unwrap().to_be_bytes()[..], it].concat();
        fs::write(path("metadata-6.entries"), entries.iter().flat_map(framed).collect::<Vec<_>>())
            .unwrap();
        fs::write(path("metadata-6.snapshot"), image.to_snapshot()).unwrap();
    }
    assert_eq!(stored_entries(6), entries);
    assert_eq!(entries.iter().map(|it| it[0]).collect::<Vec<_>>(), [5, 5, 6, 6]);
    let opened = Image::from_snapshot(&fs::read(path("metadata-6.snapshot")).unwrap()).unwrap();
    assert_eq!(opened, image);
    assert_eq!(opened.upgrade_schedule(), UpgradeSchedule::Pinned);
}

proptest! {
    #[test]
    fn a_changed_byte_in_an_entry_causes_no_panic(
        level in 3..=4_u8,
        (entry, place) in any::<(prop::sample::Index, prop::sample::Index)>(),
        byte in any::<u8>(),
    ) {
        let mut entries = stored_entries(level);
        let entry = entry.get_mut(&mut entries);
        prop_assume!(!entry.is_empty());
        *place.get_mut(entry) = byte;
        let mut image = Image::default();
        for (index, bytes) in (0..).zip(&entries) {
            let Ok(entry) = LogEntry::decode(bytes) else { break };
            if image.apply(index, &entry.records).is_err() {
                break;
            }
        }
    }
}
