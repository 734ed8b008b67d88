//! Inheritance, the agreement of brokers, mirrors, and the stored format.

mod withheld;

use std::{fs, path::Path};

use proptest::prelude::*;
use tidemark_protocol::{DirectoryId, messages::MirrorConfig};

use super::*;
use crate::FeatureLevel;
use crate::{
    AlterTopic, BrokerRun, ChangeMirror, ChangeTiering, Command, CreateTopic, FollowTopic,
    IncarnationId, LogEntry, RegisterBroker,
};

const DAY_MS: u64 = 86_400_000;
const EAST: &str = "east";

fn of(pairs: &[(&str, &str)]) -> TopicSettings {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn change(pairs: &[(&str, Option<&str>)], may_delete: bool) -> ChangeTopicDefaults {
    let changes = pairs.iter().map(|(name, it)| ((*name).to_owned(), it.map(str::to_owned)));
    ChangeTopicDefaults::Alter { changes: changes.collect(), may_delete }
}

/// Three brokers.
#[derive(Default)]
struct Cluster {
    image: Image,
}

impl Cluster {
    fn new() -> Self {
        Self::starting_with(vec![Record::Founded { level: FeatureLevel::MINIMUM }])
    }

    /// `first` follows the raise to the minimum level.
    fn starting_with(mut first: Vec<Record>) -> Self {
        let mut this = Self::default();
        first.insert(0, Record::LevelRaised { level: FeatureLevel::MINIMUM });
        this.commit(first);
        for broker_id in 1..=3 {
            let bytes = [u8::try_from(broker_id).unwrap(); 16];
            this.run(&Command::RegisterBroker(RegisterBroker {
                broker_id,
                incarnation: IncarnationId(bytes),
                directory: DirectoryId(bytes),
                host: format!("broker-{broker_id}"),
                port: 9092,
                rack: None,
                previous_broker_epoch: None,
                supports_access: true,
            }));
            this.run(&Command::UnfenceBroker(this.run_of(broker_id)));
        }
        this
    }

    fn run_of(&self, broker_id: BrokerId) -> BrokerRun {
        BrokerRun { broker_id, broker_epoch: self.image.broker(broker_id).unwrap().epoch }
    }

    fn commit(&mut self, records: Vec<Record>) {
        let bytes = LogEntry::new(self.image.feature_level(), records).encode();
        let entry = LogEntry::decode(&bytes).unwrap();
        self.image.apply(self.image.metadata_index(), &entry.records).unwrap();
        assert_eq!(Image::from_snapshot(&self.image.to_snapshot()).unwrap(), self.image);
    }

    fn run(&mut self, command: &Command) {
        self.commit(self.image.decide(command).unwrap().0);
    }

    fn submit(&mut self, change: &ChangeTopicDefaults) {
        self.commit(self.image.decide_topic_defaults(change).unwrap());
        assert!(self.image.has_defaults_change(change));
        assert_eq!(self.image.decide_topic_defaults(change), Ok(Vec::new()));
    }

    fn set(&mut self, name: &str, value: Option<&str>) {
        self.submit(&change(&[(name, value)], true));
    }

    fn publish(&mut self, brokers: &[BrokerId], pairs: &[(&str, &str)]) {
        let configured = TopicDefaults::canonical(pairs.iter().copied()).unwrap();
        for broker in brokers {
            for (name, value) in self.image.withholding_defaults(*broker, &configured) {
                self.set(&name, Some(&value));
            }
            let run = self.run_of(*broker);
            self.submit(&ChangeTopicDefaults::Publish { run, configured: of(pairs) });
        }
    }

    /// The same, as a controller of 0.5.0 decides it.
    fn publish_to_old_controller(&mut self, brokers: &[BrokerId], pairs: &[(&str, &str)]) {
        let configured = TopicDefaults::canonical(pairs.iter().copied()).unwrap();
        for broker in brokers {
            let mut next = self.image.topic_defaults().clone();
            next.dynamic.extend(self.image.withholding_defaults(*broker, &configured));
            next.by_broker.insert(*broker, configured.clone());
            next.by_broker.retain(|_, configured| !configured.is_empty());
            self.commit(vec![Record::TopicDefaultsChanged(next.agreed(&self.image))]);
        }
    }

    fn topic(&self, name: &str, own: &[(&str, &str)]) -> CreateTopic {
        CreateTopic {
            name: name.to_owned(),
            id: TopicId([self.image.metadata_index().try_into().unwrap(); 16]),
            partitions: 1,
            replication_factor: 3,
            settings: TopicSettings::new(),
            seed: 0,
            validate_only: false,
            given: Some(settings::canonical(&of(own)).unwrap()),
            replicas: Vec::new(),
        }
    }

    fn create(&mut self, name: &str, own: &[(&str, &str)]) {
        self.run(&Command::CreateTopic(self.topic(name, own)));
    }

    fn alter(&mut self, topic: &str, name: &str, value: Option<&str>) {
        let given = Some([(name.to_owned(), value.map(str::to_owned))].into());
        let (name, set, unset) = (topic.to_owned(), TopicSettings::new(), Vec::new());
        self.run(&Command::AlterTopic(AlterTopic {
            name,
            set,
            unset,
            validate_only: false,
            given,
        }));
    }

    fn mirror(&mut self, change: &ChangeMirror) {
        self.commit(self.image.decide_mirror(change).unwrap());
        assert_eq!(self.image.has_mirror_change(change), Ok(true));
    }

    fn follow(&mut self, name: &str, effective: &[(&str, &str)], inherited: &[&str]) {
        if self.image.mirror(EAST).is_none() {
            let (mirror, config) = (EAST.to_owned(), MirrorConfig::default());
            self.mirror(&ChangeMirror::Start {
                mirror,
                config,
                cluster_id: "id".into(),
                now_ms: 0,
            });
        }
        let follow = FollowTopic {
            mirror: EAST.into(),
            topic: self.topic(name, effective),
            source_id: None,
            adopts: false,
            now_ms: 0,
            inherited: inherited.iter().map(|name| (*name).to_owned()).collect(),
        };
        self.mirror(&ChangeMirror::Follow(follow));
    }

    fn promote(&mut self, name: &str) {
        let topic = self.image.topic(name).unwrap().id;
        self.mirror(&ChangeMirror::BeginPromotion {
            mirror: EAST.into(),
            topics: Some(vec![topic]),
        });
        self.mirror(&ChangeMirror::EndPromotion { topic, epochs: vec![0] });
    }

    fn config(&self, topic: &str) -> TopicConfig {
        self.image.topic(topic).unwrap().config
    }

    fn days(&self, topic: &str) -> Option<u64> {
        self.config(topic).retention_ms.map(|ms| ms / DAY_MS)
    }

    fn warnings(&self) -> String {
        self.image.configured_defaults_warnings().join("\n")
    }
}

#[test]
fn existing_and_new_topics_inherit_what_they_do_not_set_and_internal_ones_nothing() {
    let mut cluster = Cluster::new();
    cluster.create("old", &[]);
    cluster.create("own", &[("retention.ms", "7d")]);
    cluster.create("__groups", &[("cleanup_policy", "compact")]);
    cluster.set("log.retention.ms", Some("3d"));
    cluster.create("new", &[]);
    let days = |it: &Cluster| ["old", "new", "own", "__groups"].map(|name| it.days(name).unwrap());
    assert_eq!(days(&cluster), [3, 3, 7, 7]);
    let described =
        cluster.image.effective_settings(cluster.image.topic("new").unwrap()).describe();
    assert_eq!([&*described[0].source, &*described[1].source], ["cluster", "default"]);

    cluster.alter("own", "retention_ms", None);
    cluster.alter("new", "retention_ms", Some("9d"));
    assert_eq!(days(&cluster), [3, 9, 3, 7]);
    cluster.set("retention.ms", None);
    assert_eq!(days(&cluster), [7, 9, 7, 7]);
}

#[test]
fn an_inherited_batch_fits_into_a_topics_own_segment() {
    let mut cluster = Cluster::new();
    cluster.create("small", &[("segment_bytes", "1MiB")]);
    cluster.set("message.max.bytes", Some("16MiB"));
    assert_eq!(cluster.config("small").segment_bytes, 16 << 20);
}

#[test]
fn another_minimum_isr_size_starts_a_partition_epoch_and_its_removal_restores_the_majority() {
    let mut cluster = Cluster::new();
    cluster.create("orders", &[]);
    let id = TopicId([99; 16]);
    let settings = of(&[(MIN_INSYNC_REPLICAS, "3")]);
    cluster.commit(vec![
        Record::TopicCreated { id, name: "first-release".to_owned(), settings, given: None },
        Record::PartitionsAdded { topic_id: id, first_partition: 0, replicas: vec![vec![1, 2, 3]] },
    ]);
    let state = |it: &Cluster, name| {
        let topic = it.image.topic(name).unwrap();
        (topic.config.min_insync_replicas, topic.partitions[0].partition_epoch)
    };
    cluster.set(MIN_INSYNC_REPLICAS, Some("1"));
    assert_eq!((state(&cluster, "orders"), state(&cluster, "first-release")), ((1, 1), (3, 0)));
    cluster.alter("orders", "segment_ms", Some("1d"));
    cluster.set(MIN_INSYNC_REPLICAS, None);
    assert_eq!(state(&cluster, "orders"), (2, 2));
}

#[test]
fn a_change_that_can_delete_records_needs_consent() {
    let mut cluster = Cluster::new();
    cluster.create("plain", &[]);
    cluster.create("keyed", &[("cleanup_policy", "compact")]);
    let risks = |cluster: &Cluster, name, value| {
        let after = cluster.image.after_defaults_change(&change(&[(name, value)], true)).unwrap();
        let risks =
            cluster.image.topics_at_risk(&after).map(|(it, all)| format!("{} {all:?}", it.name));
        let risks = risks.collect::<Vec<_>>().join(", ");
        let unconfirmed = cluster.image.decide_topic_defaults(&change(&[(name, value)], false));
        assert_eq!(unconfirmed.is_ok(), risks.is_empty());
        risks
    };
    assert_eq!(risks(&cluster, "retention_ms", Some("8d")), "");
    assert_eq!(risks(&cluster, "retention_ms", Some("5")), "plain [RetentionMs(5)]");
    assert_eq!(risks(&cluster, "retention_bytes", Some("9")), "plain [RetentionBytes(9)]");
    assert_eq!(risks(&cluster, "cleanup_policy", Some("compact")), "plain [Compaction]");
    assert_eq!(
        risks(&cluster, "delete_retention_ms", Some("1")),
        "keyed [TombstoneRetentionMs(1)]"
    );
    for keeps_more in
        [("cleanup_policy", "none"), ("cleanup_policy", "compact"), ("retention_ms", "-1")]
    {
        cluster.set(keeps_more.0, Some(keeps_more.1));
        assert_eq!(risks(&cluster, keeps_more.0, None), "plain [RetentionMs(604800000)]");
        cluster.set(keeps_more.0, None);
    }
}

#[test]
fn a_default_must_not_conflict_with_a_topic() {
    let mut cluster = Cluster::new();
    cluster.create("offloaded", &[]);
    let topic_id = cluster.image.topic("offloaded").unwrap().id;
    let partition = tidemark_protocol::TopicPartition { topic_id, partition: 0 };
    let offload = ChangeTiering::Offload { partition, leader_epoch: 0, floor: (5, 0) };
    cluster.commit(cluster.image.decide_tiering(&offload).unwrap());
    let compact = change(&[("cleanup_policy", Some("compact"))], true);
    let refused = cluster.image.decide_topic_defaults(&compact).unwrap_err();
    assert!(refused.message.contains("only in the bucket"), "{refused}");

    cluster.create("slow", &[("min_compaction_lag_ms", "1d")]);
    let conflicting = [("max_compaction_lag_ms", "3600000")];
    cluster.publish(&[1, 2, 3], &conflicting);
    assert!(
        cluster.warnings().contains("not in effect") && cluster.image.topic_defaults().is_empty()
    );
    cluster.alter("slow", "min_compaction_lag_ms", None);
    assert!(!cluster.image.has_configured_defaults(1, &of(&conflicting)));
    cluster.publish(&[1], &conflicting);
    assert!(cluster.image.has_configured_defaults(1, &of(&conflicting)));

    cluster.alter("offloaded", "cleanup_policy", Some("delete"));
    cluster.submit(&compact);
    let tiered =
        Command::CreateTopic(cluster.topic("tiered", &[("remote.storage.enable", "true")]));
    let refused = cluster.image.decide(&tiered).unwrap_err();
    assert!(refused.message.ends_with("a default of the cluster"), "{refused}");
}

#[test]
fn a_configured_value_changes_when_all_brokers_agree_and_yields_to_a_dynamic_one() {
    let mut cluster = Cluster::new();
    cluster.create("orders", &[]);
    cluster.publish(&[1, 2], &[("retention_ms", "30d")]);
    cluster.run(&Command::FenceBroker(cluster.run_of(3)));
    assert_eq!(cluster.days("orders"), Some(7));
    assert!(cluster.warnings().contains("(unset on [3], 2592000000 on [1, 2])"));
    cluster.publish(&[3], &[("retention_ms", "30d"), ("segment_ms", "1d")]);
    assert_eq!(
        (cluster.days("orders"), cluster.config("orders").segment_ms),
        (Some(30), 7 * DAY_MS)
    );
    cluster.publish(&[3], &[("retention_ms", "1d")]);
    assert_eq!(cluster.days("orders"), Some(30));

    cluster.set("retention_ms", Some("5d"));
    cluster.publish(&[1, 2], &[("retention_ms", "1d")]);
    assert_eq!(cluster.days("orders"), Some(5));
    cluster.set("retention_ms", None);
    assert_eq!((cluster.days("orders"), &*cluster.warnings()), (Some(1), ""));
    cluster.publish(&[1, 2, 3], &[]);
    assert_eq!(*cluster.image.topic_defaults(), TopicDefaults::default());
}

#[test]
fn a_configured_value_that_puts_records_at_risk_waits_for_the_operator() {
    let configured = [("retention_ms", "1d"), ("segment_ms", "1d")];
    let mut cluster = Cluster::new();
    cluster.create("orders", &[]);
    cluster.publish(&[1, 2, 3], &configured);
    assert_eq!(cluster.days("orders"), Some(7));
    assert_eq!(cluster.config("orders").segment_ms, DAY_MS);
    let warnings = cluster.warnings();
    assert!(warnings.contains("defaults --set retention_ms=86400000`"), "{warnings}");

    cluster.set("retention_ms", Some("1d"));
    cluster.publish(&[1], &configured);
    assert_eq!((cluster.days("orders"), &*cluster.warnings()), (Some(1), ""));
    cluster.publish(&[1, 2, 3], &[("retention_ms", "2d")]);
    assert_eq!(cluster.days("orders"), Some(2), "the confirmation hides no later value");
}

#[test]
fn a_missing_configuration_deletes_nothing() {
    let mut cluster = Cluster::new();
    cluster.create("orders", &[]);
    cluster.publish(&[1, 2, 3], &[("retention_ms", "unlimited"), ("max_batch_bytes", "2MiB")]);
    cluster.publish(&[1, 2, 3], &[]);
    assert_eq!((cluster.days("orders"), cluster.config("orders").max_batch_bytes), (None, 1 << 20));
    assert!(cluster.warnings().contains("--unset retention_ms"));
    assert!(cluster.image.has_configured_defaults(1, &TopicSettings::new()));
    cluster.set("retention_ms", None);
    assert_eq!((cluster.days("orders"), &*cluster.warnings()), (Some(7), ""));
}

#[test]
fn a_missing_configuration_does_not_uncover_a_shorter_retention_of_a_mirror() {
    let mut cluster = Cluster::new();
    cluster.publish(&[1, 2, 3], &[("retention_ms", "3d")]);
    cluster.follow("copy", &[], &[]);
    let defaults = of(&[("retention_ms", "1")]);
    cluster.submit(&ChangeTopicDefaults::Copy { mirror: EAST.to_owned(), defaults });
    cluster.create("orders", &[]);
    cluster.publish(&[1, 2, 3], &[]);
    assert_eq!(cluster.days("orders"), Some(3));
}

#[test]
fn the_removal_of_a_broker_completes_an_agreement() {
    let (mut cluster, configured) = (Cluster::new(), [("retention_ms", "1")]);
    cluster.publish(&[1, 2], &configured);
    cluster.publish(&[3], &[("retention_ms", "2")]);
    assert!(cluster.image.has_configured_defaults(1, &of(&configured)));
    cluster.commit(vec![Record::BrokerUnregistered { broker_id: 3 }]);
    assert!(!cluster.image.has_configured_defaults(1, &of(&configured)));
    cluster.publish(&[1], &configured);
    assert_eq!(cluster.image.topic_defaults().get("retention_ms"), Some("1"));
}

#[test]
fn a_copy_keeps_the_settings_of_its_source_through_its_promotion() {
    let mut cluster = Cluster::new();
    cluster.set("cleanup_policy", Some("compact"));
    cluster.set("max_compaction_lag_ms", Some("1h"));
    cluster.follow("plain", &[("min_compaction_lag_ms", "1d")], &["cleanup_policy"]);
    let defaults = of(&[("retention_ms", "30d")]);
    cluster.submit(&ChangeTopicDefaults::Copy { mirror: EAST.to_owned(), defaults });
    cluster.follow("inheriting", &[("retention_ms", "30d")], &["retention_ms"]);
    cluster.follow("own", &[("retention_ms", "30d")], &[]);
    let names = ["plain", "inheriting", "own"];
    for name in names {
        let before = cluster.config(name);
        assert!(!before.cleanup_policy.compact);
        cluster.promote(name);
        assert_eq!(TopicConfig { retention_ms: None, ..cluster.config(name) }, before);
    }
    assert_eq!(names.map(|name| cluster.days(name).unwrap()), [7, 30, 30]);

    let defaults = of(&[("retention_ms", "1")]);
    cluster.submit(&ChangeTopicDefaults::Copy { mirror: EAST.to_owned(), defaults });
    assert_eq!(cluster.days("inheriting"), Some(30), "the cluster is no longer a standby");
    cluster.set("retention_ms", Some("90d"));
    assert_eq!(names.map(|name| cluster.days(name).unwrap()), [7, 90, 30]);
    cluster.set("retention_ms", None);
    assert_eq!(cluster.image.topic_defaults().get("retention_ms"), None);
}

#[test]
fn copied_defaults_go_with_a_mirror_that_is_deleted_without_a_promotion() {
    let mut cluster = Cluster::new();
    cluster.follow("copy", &[], &[]);
    let defaults = of(&[("retention_ms", "1")]);
    cluster.submit(&ChangeTopicDefaults::Copy { mirror: EAST.to_owned(), defaults });
    assert_eq!(cluster.image.topic_defaults().get("retention_ms"), Some("1"));
    cluster.mirror(&ChangeMirror::Delete { mirror: EAST.to_owned(), started_ms: 0 });
    assert!(cluster.image.topic_defaults().is_empty());
}

/// The files hold defaults from all three sources.
#[test]
fn the_first_entries_and_snapshot_with_defaults_are_read() {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data");
    let [entries, snapshot] =
        ["entries", "snapshot"].map(|kind| data.join(format!("topic-defaults-4.{kind}")));
    let (file, mut image) = (fs::read(entries).unwrap(), Image::default());
    let mut rest = &file[..];
    while let Some((length, tail)) = rest.split_first_chunk() {
        let entry;
        (entry, rest) = tail.split_at(u32::from_be_bytes(*length) as usize);
        image.apply(image.metadata_index(), &LogEntry::decode(entry).unwrap().records).unwrap();
    }
    assert_eq!(Image::from_snapshot(&fs::read(snapshot).unwrap()).unwrap(), image);
    let TopicConfig { retention_ms, max_batch_bytes, segment_ms, .. } =
        image.topic("orders").unwrap().config;
    assert_eq!((retention_ms, max_batch_bytes, segment_ms), (Some(3 * DAY_MS), 16 << 20, DAY_MS));
    assert_eq!(image.inherited_at_source.len(), 1);
}

fn some_settings() -> impl Strategy<Value = TopicSettings> {
    let pairs = vec![
        ("retention_ms", "1"),
        ("retention_ms", "unlimited"),
        ("retention_bytes", "1"),
        ("cleanup_policy", "compact"),
        ("cleanup_policy", "none"),
        ("cleanup_policy", "delete"),
        ("durability", "memory"),
        ("segment_bytes", "65536"),
        ("max_batch_bytes", "16777216"),
        ("message_timestamp_type", "LogAppendTime"),
    ];
    prop::collection::vec(prop::sample::select(pairs), 0..5).prop_map(|pairs| of(&pairs))
}

proptest! {
    #[test]
    fn no_edit_of_the_configuration_puts_records_at_risk(
        (own, first, second) in (some_settings(), some_settings(), some_settings()),
        by_old_controller in any::<[bool; 3]>(),
    ) {
        fn pairs(settings: &TopicSettings) -> Vec<(&str, &str)> {
            settings.iter().map(|(name, value)| (&**name, &**value)).collect()
        }
        let mut cluster = Cluster::new();
        cluster.publish(&[1, 2, 3], &pairs(&first));
        cluster.create("orders", &pairs(&own));
        let before = cluster.image.clone();
        for (broker, is_old) in (1..).zip(by_old_controller) {
            if is_old {
                cluster.publish_to_old_controller(&[broker], &pairs(&second));
            } else {
                cluster.publish(&[broker], &pairs(&second));
            }
        }
        prop_assert_eq!(before.topics_at_risk(&cluster.image).count(), 0);
        // After a rollback, the brokers store no override.
        let agreed = cluster.image.topic_defaults().agreed(&cluster.image);
        cluster.commit(vec![Record::TopicDefaultsChanged(agreed)]);
        prop_assert_eq!(before.topics_at_risk(&cluster.image).count(), 0);
    }

    #[test]
    fn preserved_settings_have_the_same_effect_under_any_defaults(
        (own, there, here) in (some_settings(), some_settings(), some_settings()),
    ) {
        let effective = |dynamic: &TopicSettings, own: &TopicSettings| {
            let mut image = Image::default();
            let defaults = TopicDefaults { dynamic: dynamic.clone(), ..TopicDefaults::default() };
            image.set_topic_defaults(defaults).unwrap();
            image.with_inherited(TopicId::ZERO, "orders", &settings::understood(own), own)
        };
        let source = effective(&there, &own);
        let mut given = source.given.clone();
        let target = TopicDefaults { dynamic: here.clone(), ..TopicDefaults::default() };
        target.preserve(&mut given, TopicDefaults::settings(), |it| source.inherited.contains(it));
        prop_assert_eq!(effective(&here, &given).config(), source.config());
        prop_assert!(here != there || given == own);
    }
}
