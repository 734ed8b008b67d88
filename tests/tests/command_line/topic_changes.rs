//! Changes of a topic delete its records only with consent, from the command line and the Helm chart.

use std::{fs, path::Path, process::Output, time::UNIX_EPOCH};

use anyhow::{Context as _, Result};
use serde_json::json;
use tidemark_client::TopicChanges;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, ClusterConfig},
    isolation::isolated,
    process::{BrokerConfig, program},
    repository::read,
    rigs::bucket::{done, run},
};

use super::bench;

const DAY_MS: u128 = 86_400_000;

/// Creates a topic with one record that is ten days old.
fn create_aged(cli: &Cli, topic: &str, setting: &str) -> Result<()> {
    done(cli, &format!("topic create {topic} -p 1 --set {setting}"));
    let written_ms = UNIX_EPOCH.elapsed()?.as_millis() - 10 * DAY_MS;
    let record = format!(r#"{{"key":"k","value":"v","timestamp_ms":{written_ms}}}"#);
    cli.pipe(&["produce", topic, "--json"], record.as_bytes()).exits(0);
    Ok(())
}

fn own_settings(cli: &Cli, topic: &str) -> String {
    done(cli, &format!("topic describe {topic} -o json")).json()["topics"][0]["settings"]
        .to_string()
}

#[test]
fn a_change_asks_only_if_it_affects_existing_records() -> Result<()> {
    let bench = bench()?;
    let cli = &bench.cli;
    create_aged(cli, "orders", "retention_ms=30d")?;
    create_aged(cli, "carts", "cleanup_policy=compact")?;
    done(cli, "topic create empty -p 1");
    let before = [own_settings(cli, "orders"), own_settings(cli, "carts")];
    assert!(before[0].contains("2592000000"), "{before:?}");
    for (line, reason) in [
        ("alter orders --set retention.ms=9d", "older than 9d are deleted"),
        ("alter orders --unset retention_ms", "older than 7d are deleted"),
        ("alter orders --set retention_bytes=1", "above 1 B per partition"),
        ("alter orders --set cleanup_policy=compact,delete", "last record of each key"),
        ("alter carts --set cleanup_policy=compact,delete", "older than 7d are deleted"),
        ("alter carts --unset cleanup_policy", "older than 7d are deleted"),
        ("alter carts --set delete_retention_ms=1h", "tombstones are deleted after 1h"),
        ("add-partitions carts --total 2", "keys move"),
    ] {
        run(cli, &format!("topic {line}")).exits(4).says(&[reason, "not confirmed"]);
        assert!(done(cli, &format!("topic {line} --dry-run")).text().contains(reason), "{line}");
    }
    assert_eq!([own_settings(cli, "orders"), own_settings(cli, "carts")], before);
    for line in [
        "alter orders --set retention_ms=11d --set retention_bytes=1MiB",
        "alter orders --set durability=memory --set unclean_leader_election=true",
        "alter carts --set retention_ms=1s",
        "alter carts --set cleanup_policy=none",
        "alter empty --set retention_ms=1s --set cleanup_policy=compact,delete",
        "add-partitions empty --total 2",
        "add-partitions orders --total 2",
    ] {
        let report = done(cli, &format!("topic {line} -o json")).json();
        assert_eq!(report["needs_consent"], false, "{line}");
    }
    done(cli, "topic alter orders --set retention_ms=9d --yes");
    assert!(own_settings(cli, "orders").contains("777600000"));
    Ok(())
}

#[test]
fn a_preview_lists_only_the_values_that_change() -> Result<()> {
    let bench = bench()?;
    let cli = &bench.cli;
    done(cli, "topic create orders --set retention_ms=1d --set remote.storage.enable=false");
    let changes = |flags: &str| {
        done(cli, &format!("topic alter orders {flags} --dry-run -o json")).json()["changes"].take()
    };
    assert_eq!(changes("-s retention_ms=24h -s max.message.bytes=1MiB -u segment_ms"), json!([]));
    assert_eq!(
        changes("-s retention_ms=1d -s segment_ms=1d"),
        json!([{"setting": "segment_ms", "before": "604800000", "after": "86400000"}])
    );
    assert_eq!(changes("-u remote.storage.enable")[0]["after"], "-");
    Ok(())
}

#[test]
fn a_unit_that_can_mean_months_is_refused_everywhere() -> Result<()> {
    const CURE: &str = "write minutes as `m`, and months in days";
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = &cluster.cli();
        done(cli, "topic create orders --set retention_bytes=6M");
        for line in [
            "topic create archive --set retention_ms=6M",
            "topic alter orders --set local.retention.ms=1d6M --yes",
            "cluster defaults --set log.retention.ms=6M --yes",
            "topic trim orders --before @-6M --yes",
            "consume orders -e --offset @-6M:end",
            "topic list --timeout 6M",
        ] {
            run(cli, line).exits(2).says(&[CURE]);
        }
        // The broker checks for the clients that do not.
        let set = [("retention.ms".to_owned(), "6M".to_owned())].into();
        let changes = TopicChanges { set, ..TopicChanges::default() };
        let refused = cluster.ask(async |admin| Ok(admin.alter_topic("orders", changes).await?));
        assert!(refused.unwrap_err().to_string().contains(CURE));
        Ok(())
    })?;
    let dir = tempfile::tempdir()?;
    for (flag, value) in [("bucket-keep-deleted", "6M"), ("topic-defaults", "retention_ms=6M")] {
        let refused = BrokerConfig::new(dir.path())?.flag(flag, value).run(&["--check-config"])?;
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && error.contains(CURE), "{flag}: {error}");
    }
    Ok(())
}

/// Runs a Job's script as the chart composes it, with `dir` in place of its volumes.
fn run_job(name: &str, dir: &Path, variables: &[(&str, &str)]) -> Result<Output> {
    let script = ["consent", name].map(|it| read(&format!("deploy/helm/tidemark/scripts/{it}.sh")));
    let script =
        script.concat().replace("/tmp/", "./").replace("/etc/tidemark", &dir.to_string_lossy());
    let mut bash = isolated("bash");
    bash.args(["-c", &script]).current_dir(dir).envs(variables.iter().copied());
    let cli = program("tidemark");
    let programs = cli.parent().context("the programs are in a directory")?;
    bash.env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
    bash.envs(["BROKER_COUNT", "CONTROLLER_COUNT", "CHECKSUM"].map(|name| (name, "1")));
    bash.envs(["NAME", "NAMESPACE", "BALANCE"].map(|name| (name, "test")));
    Ok(bash.envs([("CONTROLLERS", ""), ("USERS", "")]).output()?)
}

/// The code with which a refusal says to set this value.
fn code(refusal: &Output, value: &str) -> Result<String> {
    let text = String::from_utf8_lossy(&refusal.stdout);
    let (_, rest) =
        text.split_once(&format!("{value}=")).with_context(|| format!("{refusal:?}"))?;
    assert!(!refusal.status.success(), "{text}");
    Ok(rest.split('`').next().unwrap_or_default().to_owned())
}

#[test]
fn the_chart_deletes_records_only_with_the_code_of_that_change() -> Result<()> {
    let bench = bench()?;
    let cli = &bench.cli;
    create_aged(cli, "orders", "retention_ms=30d")?;
    create_aged(cli, "carts", "cleanup_policy=compact")?;
    done(cli, "topic create inheriting");
    let lines = [
        "--- {topics: {orders: {partitions: 1, settings: {retention_ms: 9d}}}}",
        "--- {topics: {carts: {partitions: 2}}}",
        "--- {topics: {new: {}}}",
    ];
    let dir = tempfile::tempdir()?;
    for (volume, plan) in [("previous", String::new()), ("provisioning", lines.join("\n"))] {
        let volume = dir.path().join(volume);
        fs::create_dir(&volume)?;
        fs::write(volume.join("plan"), plan)?;
        fs::write(volume.join("checksum"), "1")?;
    }
    let address = bench.broker.address();
    let job = |name: &str, topic_codes: &str, defaults: &str, defaults_code: &str| {
        let variables = [
            ("TIDEMARK_BROKERS", address.as_str()),
            ("topic_definition_0", lines[0]),
            ("topic_definition_1", lines[1]),
            ("topic_definition_2", lines[2]),
            ("CONFIRMED_TOPIC_CHANGES", topic_codes),
            ("TOPIC_DEFAULTS", defaults),
            ("CONFIRMATION", defaults_code),
        ];
        run_job(name, dir.path(), &variables)
    };
    let partitions = || done(cli, "partition list carts -o name").text().lines().count();

    let codes = code(&job("guard", "", "", "")?, "confirmTopicChanges")?;
    let refused = job("provision", "delete-00000000", "", "")?;
    assert_eq!(code(&refused, "confirmTopicChanges")?, codes);
    assert_eq!(refused.status.code(), Some(2));
    assert!(own_settings(cli, "orders").contains("2592000000"));
    assert_eq!(partitions(), 1);

    let shorter = "retention_ms=1d";
    let defaults_code = code(&job("guard", &codes, shorter, "")?, "confirmTopicDefaults")?;
    let has_default = || done(cli, "cluster defaults -o json").text().contains("86400000");
    assert!(!job("guard", "", shorter, &defaults_code)?.status.success());
    assert!(!has_default(), "a refusal changes nothing");
    for name in ["guard", "provision", "provision"] {
        let output = job(name, &codes, shorter, &defaults_code)?;
        assert!(output.status.success(), "{name}: {output:?}");
    }
    assert!(has_default());
    assert!(own_settings(cli, "orders").contains("777600000"));
    assert_eq!(partitions(), 2);

    create_aged(cli, "later", "retention_ms=30d")?;
    done(cli, "user create former --consume orders");
    fs::write(dir.path().join("provisioning/managed"), "former")?;
    fs::write(
        dir.path().join("provisioning/plan"),
        "topics: {later: {settings: {retention_ms: 9d}}}",
    )?;
    assert_ne!(code(&job("provision", &codes, "", "")?, "confirmTopicChanges")?, codes);
    assert_eq!(done(cli, "user list -o name").text(), "", "a refusal keeps no former user");
    Ok(())
}
