//! Tests of `--kafka-setting` and `--ports`, from the command line to the configuration.

use std::time::Duration;

use tidemark_runtime::config::{NodeConfig, TopicValues, value::Kind as _};

use super::{Dev, DevCluster};
use crate::command_line::flags::{CommandLine, command};

/// A word that is not a flag is a setting of Kafka's.
fn parse(words: &str) -> Result<(NodeConfig, DevCluster), String> {
    let argument = |word: &str| {
        if word.starts_with("--") { word.to_owned() } else { format!("--kafka-setting={word}") }
    };
    let arguments = words.split_whitespace().map(|word| argument(word).into());
    let arguments = ["tidemarkd".into(), "--dev".into()].into_iter().chain(arguments);
    match CommandLine::parse(command(), arguments, []).map_err(|error| error.to_string())? {
        CommandLine { config, dev: Some(Dev::Supervisor(cluster)), .. } => Ok((config, cluster)),
        other => panic!("not a supervisor: {other:?}"),
    }
}

fn ignored(cluster: &DevCluster) -> Vec<&str> {
    cluster.ignored_settings.iter().map(|it| it.name.as_str()).collect()
}

#[test]
fn values_are_converted_and_the_last_one_counts() {
    let (config, cluster) = parse(
        "num.partitions=2 num.partitions=5 auto.create.topics.enable=FALSE offsets.retention.minutes=2 \
         log.retention.hours=-1 log.roll.hours=2 log.cleanup.policy=compact,delete message.max.bytes=2000000 \
         group.share.record.lock.duration.ms=2000 delete.topic.enable=true listeners=PLAINTEXT://localhost:9092",
    )
    .unwrap();
    assert_eq!((config.default_partitions, config.auto_create_topics), (5, false));
    assert_eq!(config.group_offset_retention, Duration::from_mins(2));
    assert_eq!(
        TopicValues::render(&config.topic_defaults),
        "cleanup_policy=compact,delete,max_batch_bytes=2000000,retention_ms=unlimited,segment_ms=7200000"
    );
    assert_eq!(config.share_defaults.0["share.record.lock.duration.ms"], "2000");
    assert_eq!((&cluster.ports[..], ignored(&cluster)), (&[9092][..], vec![]));
}

#[test]
fn own_settings_and_smaller_units_take_precedence() {
    let (config, cluster) = parse(
        "num.partitions=2 --default-partitions=3 --topic-defaults=min_insync_replicas=1 min.insync.replicas=2 \
         log.retention.hours=1 log.retention.minutes=1 port=9092 --ports=9093",
    )
    .unwrap();
    assert_eq!((config.default_partitions, &cluster.ports[..]), (3, &[9093][..]));
    assert_eq!(
        TopicValues::render(&config.topic_defaults),
        "min_insync_replicas=1,retention_ms=60000"
    );
    assert_eq!(
        ignored(&cluster),
        ["log.retention.hours", "min.insync.replicas", "num.partitions", "port"]
    );
}

#[test]
fn what_has_no_effect_is_listed_without_its_value() {
    for (setting, reason) in [
        ("offsets.topic.replication.factor=1", "internal topics"),
        ("log.dirs=/data", "temporary directory"),
        ("compression.type=gzip", "no effect"),
        ("ssl.key.password=secret", "no equivalent"),
        ("default_partitions=3", "--default-partitions"),
        ("group.min.session.timeout.ms=0", "so 1ms is used"),
        ("group.max.size=2147483647", "so 100000 is used"),
        ("connections.max.idle.ms=-1", "is used"),
        ("log.segment.bytes=1024", "so 1048576 is used"),
        ("default.replication.factor=3", "one replica per node"),
        ("listeners=A://0.0.0.0:0", "on 127.0.0.1"),
        ("listener.security.protocol.map=SSL:SSL,EXTERNAL:PLAINTEXT", "one port"),
    ] {
        let (_, cluster) = parse(setting).unwrap();
        let [only] = &cluster.ignored_settings[..] else { panic!("{setting}: {cluster:?}") };
        assert!(setting.starts_with(&only.name) && only.reason.contains(reason), "{only:?}");
        assert!(!only.reason.contains("secret"));
    }
}

#[test]
fn the_port_is_that_of_the_listener_for_clients() {
    let listeners =
        "listeners=CONTROLLER://localhost:1,BROKER://localhost:2,EXTERNAL://localhost:3";
    let (_, cluster) =
        parse(&format!("{listeners} inter.broker.listener.name=BROKER --ports=0")).unwrap();
    assert_eq!(cluster.ports, [3]);
    let (_, cluster) = parse("--nodes=3 --ports=0,7,0 listeners=PLAINTEXT://localhost:0").unwrap();
    assert_eq!(cluster.ports, [0, 7, 0]);
}

#[test]
fn bad_values_and_settings_that_a_test_relies_on_are_refused() {
    for (words, says) in [
        ("num.partitions", "NAME=VALUE"),
        ("num.partitions=0", "`num.partitions` must be between 1 and"),
        ("transaction.max.timeout.ms=1s", "must be a whole number"),
        ("log.cleanup.policy=shred", "`log.cleanup.policy` is invalid"),
        ("group.share.record.lock.duration.ms=1", "is invalid"),
        ("listeners=localhost:9092", "PLAINTEXT://localhost:9092"),
        ("listeners=SASL_PLAINTEXT://localhost:0", "--secure"),
        ("listener.security.protocol.map=EXTERNAL:SSL", "--secure"),
        ("listener.name.external.plain.sasl.jaas.config=secret", "--secure"),
        ("authorizer.class.name=a.B", "--secure"),
        ("create.topic.policy.class.name=a.B", "Java class"),
        ("delete.topic.enable=false", "cannot be false"),
        ("--nodes=3 port=9092", "--ports"),
        ("--nodes=3 --ports=1,2", "give each node a port"),
        ("--nodes=2 --ports=1,1", "twice"),
        ("--ports=1 --listen=127.0.0.1:2", "remove one"),
        ("--topic-defaults=x log.retention.ms=1", "must list settings"),
    ] {
        let error = parse(words).unwrap_err();
        assert!(error.contains(says) && !error.contains("secret"), "{words}: {error}");
    }
}
