//! The first publication of `topic_defaults` in a cluster that was raised to the minimum level.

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
    let [note]: [String; 1] = cluster.image.withheld_defaults_notes().try_into().unwrap();
    assert!(note.contains("`tidemark cluster defaults --unset retention_ms`"), "{note}");

    let unconfirmed = change(&[("retention_ms", None)], false);
    cluster.image.decide_topic_defaults(&unconfirmed).unwrap_err();
    cluster.set("retention_ms", None);
    cluster.publish(&[1, 2, 3], &CONFIGURED);
    assert_eq!(cluster.config("orders").retention_ms, Some(DAY_MS / 24));
    assert_eq!(cluster.image.withheld_defaults_notes(), Vec::<String>::new());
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
fn a_controller_that_is_no_broker_overrides_every_risky_setting_with_the_raise() {
    let mut cluster = upgraded_cluster();
    let old = Image { feature_level: FeatureLevel::new(3).unwrap(), ..cluster.image.clone() };
    assert_eq!(old.defaults_of_raise(1), None, "broker 1 knows the values");
    assert_eq!(cluster.image.defaults_of_raise(9), None, "the values are in effect");
    cluster.commit(vec![Record::TopicDefaultsChanged(old.defaults_of_raise(9).unwrap())]);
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
        cluster.publish(&[1, 2, 3], &[("retention_ms", "1h")]);
        cluster.publish(&[1, 2, 3], &[("retention_ms", "2h")]);
        assert_eq!(cluster.config("orders").retention_ms, Some(7 * DAY_MS));
        cluster.publish(&[1, 2, 3], corrected);
        assert_eq!(cluster.config("orders").retention_ms, retention_ms);
        assert!(cluster.image.topic_defaults().dynamic.is_empty(), "{corrected:?}");
    }
}

#[test]
fn a_value_in_effect_is_not_overridden_for_a_broker_that_disagrees() {
    let mut cluster = Cluster::starting_with(Vec::new());
    cluster.create("orders", &[]);
    cluster.publish(&[1, 2, 3], &[("retention_ms", "10d")]);
    cluster.publish(&[3], &[]);
    cluster.publish(&[3], &[("retention_ms", "1h")]);
    assert_eq!(cluster.config("orders").retention_ms, Some(10 * DAY_MS));
    cluster.publish(&[1, 2, 3], &[("retention_ms", "30d")]);
    assert_eq!(cluster.config("orders").retention_ms, Some(30 * DAY_MS));
}
