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

/// A controller of 0.5.0 may complete the agreement.
#[test]
fn every_risky_value_is_overridden_before_the_brokers_agree() {
    for (name, value) in [
        ("retention_ms", "1h"),
        ("retention_bytes", "1GiB"),
        ("cleanup_policy", "compact"),
        ("delete_retention_ms", "1s"),
        ("unclean_leader_election", "true"),
        ("durability", "memory"),
    ] {
        let mut cluster = Cluster::starting_with(Vec::new());
        cluster.create("orders", &[]);
        cluster.create("table", &[("cleanup_policy", "compact")]);
        let before = cluster.image.clone();
        cluster.publish(&[1], &[(name, value)]);
        assert!(cluster.image.topic_defaults().dynamic.contains_key(name), "{name}");
        cluster.publish(&[2, 3], &[(name, value)]);
        assert_eq!(before.topics_at_risk(&cluster.image).count(), 0, "{name}");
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
