//! Features that are unavailable while the cluster includes nodes of the first release.

use tidemark_controller::{AlterTopic, Command, CreateTopic, RegisterBroker};
use tidemark_protocol::{BrokerId, ErrorCode};

use super::cluster::{Cluster, TOPIC, create, register, settings_of};

fn register_as(id: BrokerId, run: u8, supports_access: bool) -> Command {
    let Command::RegisterBroker(broker) = register(id, run) else { panic!("another command") };
    Command::RegisterBroker(RegisterBroker { supports_access, ..broker })
}

/// Brokers 1 to 3, the last of the first release. `are_known`: whether the others are known to be newer.
fn mixed(are_known: bool) -> Cluster {
    let mut cluster = Cluster::new(0);
    for id in 1..=3 {
        cluster.run(&register_as(id, 1, are_known && id != 3));
        cluster.unfence(id);
    }
    cluster
}

#[test]
fn settings_that_the_first_release_would_lose_wait_for_its_upgrade() {
    let mut cluster = mixed(true);
    cluster.run(&Command::CreateTopic(create(TOPIC, 1, 3)));
    let alter = |pair| {
        Command::AlterTopic(AlterTopic {
            name: TOPIC.to_owned(),
            set: settings_of(&[pair]),
            unset: Vec::new(),
            validate_only: false,
            given: None,
        })
    };
    let create = |pair| {
        Command::CreateTopic(CreateTopic { settings: settings_of(&[pair]), ..create("new", 1, 1) })
    };
    let newer = [
        ("message.timestamp.type", "LogAppendTime", "CreateTime"),
        ("message.timestamp.before.max.ms", "1000", "9223372036854775807"),
        ("message.timestamp.after.max.ms", "1000", "3600000"),
        ("message.timestamp.difference.max.ms", "1000", "9223372036854775807"),
        ("max.compaction.lag.ms", "1000", "9223372036854775807"),
        ("min.cleanable.dirty.ratio", "0.1", "0.50"),
    ];
    for (name, value, default) in newer {
        for command in [alter((name, value)), create((name, value))] {
            cluster.refused(&command, ErrorCode::InvalidRequest, "broker 3");
        }
        for command in [alter((name, default)), create((name, default))] {
            cluster.image.decide(&command).unwrap();
        }
    }
    // The first release knows this one, and that one has no effect.
    for pair in [("retention.ms", "1000"), ("compression.type", "zstd")] {
        cluster.image.decide(&alter(pair)).unwrap();
    }
    cluster.run(&register_as(3, 2, true));
    for (name, value, _) in newer {
        cluster.image.decide(&create((name, value))).unwrap();
    }
}

/// Otherwise it would refuse for good what waits for the upgrade.
#[test]
fn a_node_that_read_a_snapshot_of_the_first_release_learns_which_brokers_are_newer() {
    for upgrade in ["registration", "heartbeat"] {
        let (mut cluster, mut forgetful) = (mixed(true), mixed(false));
        assert_eq!(forgetful.image.first_release_broker(), Some(1));
        let command = match upgrade {
            "registration" => register_as(3, 2, true),
            _ => Command::SupportAccess(cluster.broker_run(3)),
        };
        let (records, _) = cluster.image.decide(&command).unwrap();
        for image in [&mut cluster.image, &mut forgetful.image] {
            image.apply(image.metadata_index(), &records).unwrap();
        }
        assert_eq!(forgetful.image.first_release_broker(), None, "{upgrade}");
        assert_eq!(forgetful.image, cluster.image, "{upgrade}");
    }
}
