//! When the feature level rises, and which brokers are admitted afterwards.

use tidemark_controller::{
    AccessChange, Command, ControllerEffect, ControllerEvent, CreateTopic, Feature, FeatureLevel,
    Image, RegisterBroker, UnregisterBroker, decode_entry, encode_entry,
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure,
    messages::{Operation, Pattern, Permission, ResourceKind, Rule, WantedState},
};

use super::rig::{Rig, create, registration};

const FEATURE: Feature = Feature::new(FeatureLevel::V3, "tests");

fn raise(rig: &mut Rig) -> Result<(), Failure> {
    let outcome = rig.machine.raise_feature_level(rig.now_ms, &FEATURE);
    rig.flush();
    outcome
}

fn level(rig: &Rig) -> FeatureLevel {
    rig.machine.image().feature_level()
}

fn start_at(rig: &mut Rig, id: BrokerId, level: FeatureLevel) {
    rig.sender = level;
    rig.start(id);
    rig.sender = FeatureLevel::LATEST;
}

fn enforce(on: bool) -> Command {
    Command::ChangeAccess { changes: vec![AccessChange::Enforce(on)] }
}

#[test]
fn the_level_stays_until_a_feature_needs_it() {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 3, 3);
    rig.run(enforce(false)).unwrap();
    rig.pass(2_000, &[1, 2, 3]);
    assert_eq!(level(&rig), FeatureLevel::V1);
    rig.run(enforce(true)).unwrap();
    rig.run(enforce(false)).unwrap();
    assert_eq!(level(&rig), FeatureLevel::V2, "the log still has records that need it");
    raise(&mut rig).unwrap();
    assert_eq!(level(&rig), FeatureLevel::V3);
    let index = rig.machine.image().metadata_index();
    raise(&mut rig).unwrap();
    assert_eq!(rig.machine.image().metadata_index(), index, "a repetition changes nothing");
}

#[test]
fn a_topic_setting_raises_the_level_unless_it_is_only_validated() {
    let mut rig = Rig::with_brokers(1);
    let Command::CreateTopic(topic) = create("orders", 1, 1) else { panic!("another command") };
    let settings = [("message.timestamp.type".to_owned(), "LogAppendTime".to_owned())].into();
    let topic = CreateTopic { settings, ..topic };
    rig.run(Command::CreateTopic(CreateTopic { validate_only: true, ..topic.clone() })).unwrap();
    assert_eq!(level(&rig), FeatureLevel::V1);
    rig.run(Command::CreateTopic(topic)).unwrap();
    assert_eq!(level(&rig), FeatureLevel::V2);
}

#[test]
fn acls_for_long_names_and_cidr_blocks_need_level_3() {
    let deny = |user: &str, host: &str| {
        let rule = Rule {
            resource: ResourceKind::Topic,
            pattern: Pattern::Literal,
            name: "orders".to_owned(),
            user: user.to_owned(),
            host: host.to_owned(),
            operation: Operation::Write,
            permission: Permission::Deny,
        };
        Command::ChangeAccess { changes: vec![AccessChange::AddRule(rule)] }
    };
    for command in [deny(&"a".repeat(129), "*"), deny("shop", "10.0.0.0/8")] {
        let mut rig = Rig::with_brokers(2);
        start_at(&mut rig, 2, FeatureLevel::V2);
        rig.run(deny(&"a".repeat(128), "10.0.0.1")).unwrap();
        let refused = rig.run(command.clone()).unwrap_err();
        assert!(refused.message.starts_with("feature level 3 is required for ACLs"), "{refused}");
        assert_eq!(level(&rig), FeatureLevel::V2);
        rig.start(2);
        rig.run(command).unwrap();
        assert_eq!((level(&rig), rig.machine.image().access().rules.len()), (FeatureLevel::V3, 2));
    }
}

#[test]
fn the_level_waits_for_the_upgrade_of_every_broker() {
    let mut rig = Rig::with_brokers(3);
    start_at(&mut rig, 3, FeatureLevel::V2);
    let refused = raise(&mut rig).unwrap_err();
    assert_eq!(refused.code, ErrorCode::InvalidRequest);
    let expected = "feature level 3 is required for tests, but broker 3 runs an earlier version";
    assert!(refused.message.starts_with(expected), "{refused}");
    rig.run(enforce(true)).unwrap();
    rig.start(3);
    raise(&mut rig).unwrap();
}

#[test]
fn the_level_waits_for_a_broker_that_is_down_until_it_is_removed() {
    let mut rig = Rig::with_brokers(3);
    rig.event(ControllerEvent::ConnectionClosed { connection: 3 });
    let refused = raise(&mut rig).unwrap_err();
    assert!(refused.message.contains("broker 3 is down"), "{refused}");
    rig.run(Command::UnregisterBroker(UnregisterBroker { broker_id: 3, is_repeated: false }))
        .unwrap();
    raise(&mut rig).unwrap();
}

#[test]
fn a_broker_below_the_level_is_refused() {
    let mut rig = Rig::with_brokers(2);
    rig.run(enforce(true)).unwrap();
    let of_level_1 = RegisterBroker { supports_access: false, ..registration(3, 1) };
    let refused = rig.register(3, of_level_1).unwrap_err();
    assert!(refused.message.contains("level 1, but the cluster is at level 2"), "{refused}");

    // Not even the commit is awaited: the registration would follow the raise in the log.
    rig.machine.raise_feature_level(rig.now_ms, &FEATURE).unwrap();
    rig.sender = FeatureLevel::V2;
    let refused = rig.register(2, registration(2, 250)).unwrap_err();
    let expected = "broker 2 supports feature level 2, but the cluster is at level 3";
    assert!(refused.message.starts_with(expected), "{refused}");
    rig.sender = FeatureLevel::LATEST;
    rig.heartbeat(2, WantedState::Active).unwrap();
}

/// Builds of levels 1 and 2 read only entries of version 1, and snapshots up to their own level.
#[test]
fn the_versions_of_entries_and_snapshots_stop_older_builds() {
    let mut rig = Rig::with_brokers(1);
    let mut versions = Vec::new();
    for step in 1..=3 {
        match step {
            1 => rig.create("orders", 1, 1),
            2 => drop(rig.run(enforce(true)).unwrap()),
            _ => raise(&mut rig).unwrap(),
        }
        let published = rig.effects.iter().rev().find_map(|effect| match effect {
            ControllerEffect::Published { entries, .. } => entries.last(),
            _ => None,
        });
        let records = &published.unwrap().records;
        let (entry, snapshot) = (encode_entry(records), rig.machine.image().to_snapshot());
        assert_eq!(decode_entry(&entry).unwrap(), *records);
        assert_eq!(Image::from_snapshot(&snapshot).unwrap(), **rig.machine.image());
        versions.push((entry[0], snapshot[5]));
    }
    assert_eq!(versions, [(1, 1), (1, 2), (3, 3)]);
    let refused = decode_entry(&[200, 0x90]).unwrap_err().to_string();
    assert!(refused.contains("needs feature level 200"), "{refused}");
}
