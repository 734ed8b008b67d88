//! The overrides that withhold `topic_defaults`, after an edit and after the raise to the minimum level.

use super::*;

const CONFIGURED: [(&str, &str); 2] = [("retention_ms", "1h"), ("max_batch_bytes", "16MiB")];

#[test]
fn a_value_that_puts_records_at_risk_waits_for_the_operator() {
    let mut cluster = Cluster::starting_with(Vec::new());
    cluster.create("orders", &[]);
    let before = cluster.config("orders");
    cluster.publish(&[1, 2, 3], &CONFIGURED);
    let config = cluster.config("orders");
    assert_eq!((config.retention_ms, config.max_batch_bytes), (before.retention_ms, 16 << 20));
    let warnings = cluster.warnings();
    assert!(warnings.contains("defaults --set retention_ms=3600000`"), "{warnings}");

    let unconfirmed = change(&[("retention_ms", Some("1h"))], false);
    cluster.image.decide_topic_defaults(&unconfirmed).unwrap_err();
    cluster.set("retention_ms", Some("1h"));
    cluster.publish(&[1], &CONFIGURED);
    assert_eq!(cluster.config("orders").retention_ms, Some(DAY_MS / 24));
    assert!(cluster.image.topic_defaults().dynamic.is_empty());
    assert_eq!(cluster.warnings(), "");
}

/// Its topic keeps records for 30 days, by the configuration.
fn configured_cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.publish(&[1, 2, 3], &[("retention_ms", "30d")]);
    cluster.create("orders", &[]);
    cluster
}

#[test]
fn an_edit_stays_withheld_under_an_old_controller() {
    let (mut cluster, edited) = (configured_cluster(), [("retention_ms", "1d")]);
    cluster.publish(&[1, 2, 3], &edited);
    cluster.publish_to_old_controller(&[1], &edited);
    assert_eq!(cluster.days("orders"), Some(30));
    let warnings = cluster.warnings();
    assert!(warnings.contains("defaults --unset retention_ms`"), "{warnings}");
    cluster.image.decide_topic_defaults(&change(&[("retention_ms", None)], false)).unwrap_err();
    cluster.set("retention_ms", None);
    assert_eq!((cluster.days("orders"), &*cluster.warnings()), (Some(1), ""));
}

#[test]
fn the_controller_overrides_the_value_of_an_old_broker_and_keeps_the_override() {
    let mut cluster = configured_cluster();
    for broker in 1..=3 {
        let (run, configured) = (cluster.run_of(broker), of(&[("retention_ms", "1d")]));
        cluster.submit(&ChangeTopicDefaults::Publish { run, configured });
    }
    // Kafka's `AlterConfigs` does this to every dynamic default that it does not name.
    cluster.set("retention_ms", None);
    assert_eq!(cluster.days("orders"), Some(30));
    assert_eq!(at_risk_under_old_controller(&cluster.image, "retention_ms", "1d"), 0);
}

#[test]
fn a_topic_that_is_created_during_a_disagreement_gets_an_override() {
    let (mut cluster, edited) = (Cluster::new(), [("retention_ms", "1d")]);
    cluster.publish(&[1, 2], &edited);
    cluster.create("orders", &[]);
    assert!(cluster.image.topic_defaults().may_need_overrides());
    cluster.publish(&[1], &edited);
    assert!(!cluster.image.topic_defaults().may_need_overrides());
    assert_eq!(at_risk_under_old_controller(&cluster.image, "retention_ms", "1d"), 0);
}

#[test]
fn values_that_delete_records_only_together_are_withheld() {
    let mut cluster = Cluster::new();
    cluster.publish(&[1, 2, 3], &[("cleanup_policy", "none"), ("retention_ms", "unlimited")]);
    cluster.create("orders", &[]);
    let edited = [("cleanup_policy", "delete"), ("retention_ms", "1d")];
    cluster.publish_to_old_controller(&[1, 2, 3], &edited);
    assert_eq!(cluster.days("orders"), None);
}

#[test]
fn a_correction_names_the_brokers_that_are_left_and_the_value_in_effect() {
    let (mut cluster, corrected) = (configured_cluster(), [("retention_ms", "60d")]);
    cluster.publish(&[1, 2, 3], &[("retention_ms", "1d")]);
    cluster.publish(&[1], &corrected);
    assert_eq!(
        cluster.warnings(),
        "retention_ms=86400000 in `topic_defaults` of brokers [2, 3] is withheld, because it can \
         delete records, and 2592000000 stays in effect; correct it there, or confirm it with \
         `tidemark cluster defaults --set retention_ms=86400000`, which lists the topics first"
    );
    cluster.publish(&[2, 3], &corrected);
    assert_eq!((cluster.days("orders"), &*cluster.warnings()), (Some(60), ""));
}

#[test]
fn a_dynamic_default_that_has_withheld_nothing_outlasts_an_edit() {
    let mut cluster = configured_cluster();
    cluster.set("retention_ms", Some("30d"));
    cluster.publish(&[1, 2, 3], &[("retention_ms", "60d")]);
    assert_eq!(cluster.days("orders"), Some(30));
    assert!(cluster.warnings().contains("overrides 5184000000"), "{}", cluster.warnings());
}

const RISKY: [(&str, &str); 6] = [
    ("retention_ms", "1h"),
    ("retention_bytes", "1GiB"),
    ("cleanup_policy", "compact"),
    ("delete_retention_ms", "1s"),
    ("unclean_leader_election", "true"),
    ("durability", "memory"),
];

fn upgraded_cluster() -> Cluster {
    let mut cluster = Cluster::starting_with(Vec::new());
    cluster.create("orders", &[]);
    cluster.create("table", &[("cleanup_policy", "compact")]);
    cluster.create("archive", &[("cleanup_policy", "none")]);
    cluster
}

/// The number of topics that lose records if a controller of 0.5.0 completes an agreement on one value.
fn at_risk_under_old_controller(image: &Image, name: &str, value: &str) -> usize {
    let mut defaults = image.topic_defaults().clone();
    defaults.configured = TopicDefaults::canonical([(name, value)]).unwrap();
    let after = image.with_topic_defaults(defaults).unwrap();
    image.topics_at_risk(&after).count()
}

#[test]
fn a_broker_overrides_every_risky_value_before_the_brokers_agree() {
    for (name, value) in RISKY {
        let mut cluster = upgraded_cluster();
        assert_ne!(at_risk_under_old_controller(&cluster.image, name, value), 0, "{name}");
        cluster.publish(&[1], &[(name, value)]);
        assert_eq!(at_risk_under_old_controller(&cluster.image, name, value), 0, "{name}");
    }
}

#[test]
fn the_raise_overrides_every_risky_setting() {
    let mut cluster = upgraded_cluster();
    let old = Image { feature_level: FeatureLevel::new(3).unwrap(), ..cluster.image.clone() };
    assert_eq!(cluster.image.defaults_of_raise(), None, "the values are in effect");
    cluster.commit(vec![Record::TopicDefaultsChanged(old.defaults_of_raise().unwrap())]);
    for topic in old.topics() {
        assert_eq!(cluster.config(&topic.name), topic.config);
    }
    assert_eq!(cluster.warnings(), "");
    for (name, value) in RISKY {
        assert_eq!(at_risk_under_old_controller(&cluster.image, name, value), 0, "{name}");
    }
}

#[test]
fn nothing_is_withheld_if_no_records_are_at_risk() {
    let mut cluster = Cluster::starting_with(Vec::new());
    cluster.create("orders", &[("retention_ms", "3d")]);
    cluster.publish(&[1, 2, 3], &CONFIGURED);
    assert!(cluster.image.topic_defaults().dynamic.is_empty());
}

#[test]
fn a_corrected_configuration_ends_the_override() {
    for (corrected, retention_ms) in [
        (&[("retention_ms", "unlimited")][..], None),
        (&[("retention_ms", "30d")], Some(30 * DAY_MS)),
        (&[], Some(7 * DAY_MS)),
    ] {
        let mut cluster = Cluster::starting_with(Vec::new());
        cluster.create("orders", &[]);
        cluster.publish_to_old_controller(&[1, 2, 3], &[("retention_ms", "1h")]);
        cluster.publish(&[1, 2, 3], &[("retention_ms", "2h")]);
        assert_eq!(cluster.config("orders").retention_ms, Some(7 * DAY_MS));
        cluster.publish(&[1, 2, 3], corrected);
        assert_eq!(cluster.config("orders").retention_ms, retention_ms);
        assert!(cluster.image.topic_defaults().dynamic.is_empty(), "{corrected:?}");
    }
}

#[test]
fn a_broker_that_disagrees_changes_no_value_and_hides_no_later_one() {
    let mut cluster = Cluster::starting_with(Vec::new());
    cluster.create("orders", &[]);
    cluster.publish(&[1, 2, 3], &[("retention_ms", "10d")]);
    cluster.publish(&[3], &[]);
    cluster.publish(&[3], &[("retention_ms", "1h")]);
    assert_eq!(cluster.config("orders").retention_ms, Some(10 * DAY_MS));
    cluster.publish(&[1, 2, 3], &[("retention_ms", "30d")]);
    assert_eq!(cluster.config("orders").retention_ms, Some(30 * DAY_MS));
}

#[test]
fn a_dormant_value_that_disturbs_writes_waits_for_the_operator() {
    for (name, value) in [
        ("min_insync_replicas", "3"),
        ("min_insync_replicas", "1"),
        ("max_batch_bytes", "1024"),
        ("message_timestamp_before_max_ms", "1000"),
        ("message_timestamp_after_max_ms", "1000"),
        ("message_timestamp_type", "LogAppendTime"),
    ] {
        for publish in [Cluster::publish, Cluster::publish_to_old_controller] {
            let mut cluster = upgraded_cluster();
            let before = cluster.config("orders");
            publish(&mut cluster, &[1, 2, 3], &[(name, value)]);
            let after = cluster.config("orders");
            assert!(after.timestamp_after_max_ms.is_none_or(|it| it > DAY_MS), "{name}");
            assert_eq!(TopicConfig { timestamp_after_max_ms: None, ..after }, before, "{name}");
            assert_ne!(cluster.image.topic_defaults().get(name), Some(value));
            assert!(cluster.warnings().contains(name), "{name}");
            cluster.set(name, Some(value));
            assert_eq!(cluster.warnings(), "");
        }
        let mut new = Cluster::new();
        new.create("orders", &[]);
        new.publish(&[1, 2, 3], &[(name, value)]);
        assert_eq!(new.image.topic_defaults().get(name), Some(value), "an edit is no surprise");
    }
}

#[test]
fn the_override_of_a_dormant_minimum_changes_no_topic() {
    let mut cluster = upgraded_cluster();
    let pair = CreateTopic { replication_factor: 2, ..cluster.topic("pair", &[]) };
    cluster.run(&Command::CreateTopic(pair));
    let (run, configured) = (cluster.run_of(1), of(&[("min_insync_replicas", "3")]));
    cluster.submit(&ChangeTopicDefaults::Publish { run, configured });
    assert_eq!(["orders", "pair"].map(|it| cluster.config(it).min_insync_replicas), [2, 1]);
}

#[test]
fn own_settings_protect_records_until_an_old_controller_has_the_overrides() {
    for (name, value) in RISKY {
        let mut cluster = upgraded_cluster();
        let configured = TopicDefaults::canonical([(name, value)]).unwrap();
        let overrides = cluster.image.withholding_defaults(1, &configured);
        let pinned = cluster.image.pinned_for_raise(&overrides);
        for topic in &pinned {
            cluster.run(&topic.pin());
        }
        assert_eq!(at_risk_under_old_controller(&cluster.image, name, value), 0, "{name}");
        for topic in &cluster.image.unchanged_pins(&pinned) {
            cluster.run(&topic.unpin());
        }
        assert_ne!(at_risk_under_old_controller(&cluster.image, name, value), 0, "{name}");
    }
}

#[test]
fn a_setting_that_was_changed_during_the_raise_is_not_unpinned() {
    let mut cluster = upgraded_cluster();
    let pinned = cluster.image.pinned_for_raise(&of(&[("retention_ms", "604800000")]));
    let chosen = cluster.image.pinned_for_raise(&of(&[("retention_ms", "7776000000")]));
    for topic in pinned.iter().chain(&chosen) {
        cluster.run(&topic.pin());
    }
    for topic in &cluster.image.unchanged_pins(&pinned) {
        cluster.run(&topic.unpin());
    }
    assert_eq!(cluster.days("orders"), Some(90));
}

#[test]
fn a_setting_that_arrives_just_before_the_pin_or_its_removal_is_set_again() {
    use crate::PinnedSettings;

    for racing_step in 0..2 {
        let mut cluster = upgraded_cluster();
        let pinned = cluster.image.pinned_for_raise(&of(&[("retention_ms", "604800000")]));
        let chosen = cluster.image.pinned_for_raise(&of(&[("retention_ms", "7776000000")]));
        for (step, change) in [PinnedSettings::pin, PinnedSettings::unpin].into_iter().enumerate() {
            let checked_index = cluster.image.metadata_index();
            let unchanged = cluster.image.unchanged_pins(&pinned);
            let racing = chosen.iter().filter(|_| step == racing_step).map(PinnedSettings::pin);
            for command in racing.chain(unchanged.iter().map(change)) {
                cluster.run(&command);
            }
            for topic in cluster.image.overwritten_by_pins(&unchanged, checked_index) {
                assert_eq!(step, racing_step);
                cluster.run(&topic.pin());
            }
        }
        assert_eq!(cluster.days("orders"), Some(90), "step {racing_step}");
    }
}

#[test]
fn a_correction_replaces_a_value_that_an_old_controller_has_let_through() {
    let mut cluster = upgraded_cluster();
    let dormant = [("retention_ms", "1h"), ("cleanup_policy", "compact")];
    cluster.publish_to_old_controller(&[1, 2, 3], &dormant);
    cluster.publish(&[1, 2, 3], &[("retention_ms", "3d")]);
    assert_eq!(cluster.image.topic_defaults().get("cleanup_policy"), None);
    assert_eq!(cluster.days("orders"), Some(7));
    cluster.set("retention_ms", None);
    assert_eq!(cluster.days("orders"), Some(3));
}
