//! A cluster that was created without `security_dir` gains it.

use std::fs;

use anyhow::{Result, ensure};
use tempfile::TempDir;
use tidemark_client::NewTopic;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, ClusterConfig},
    process::{BrokerConfig, program},
    rigs::secured::{administrator, config},
    wait::eventually,
};

/// Runs a node without `security_dir`, and creates the topics.
fn run_unsecured(dir: &TempDir, topics: &[&str]) -> Result<()> {
    let broker = BrokerConfig::new(&dir.path().join("data"))?.start()?;
    for topic in topics {
        Cli::new(&broker).done(&["topic", "create", topic]);
    }
    broker.stop()
}

fn assert_denied(anonymous: &Cli) {
    let ran = anonymous.run(&["user", "create", "guest", "--admin"]);
    assert!(!ran.is_done(), "{}", ran.describe());
    ran.says(&["TIDEMARK_SECURITY_DIR"]);
}

fn health(cli: &Cli) -> String {
    cli.done(&["cluster", "health", "--wait", "1m"]).text().to_owned()
}

#[test]
fn a_cluster_without_topics_enforces_acls_at_once() -> Result<()> {
    let dir = tempfile::tempdir()?;
    run_unsecured(&dir, &[])?;
    let broker = config(&dir)?.start()?;
    assert_denied(&Cli::new(&broker));
    ensure!(broker.data_dir().join("enforced").exists(), "clients can pose as nodes");
    assert!(!health(&administrator(&broker, &dir)).contains("any client"));
    Ok(())
}

#[test]
fn a_cluster_with_topics_needs_a_choice() -> Result<()> {
    let dir = tempfile::tempdir()?;
    run_unsecured(&dir, &["salaries"])?;
    let marker = dir.path().join("data/clean");
    ensure!(marker.exists(), "the shutdown was not clean");
    for _attempt in 0..2 {
        let refused = config(&dir)?.start_refused()?;
        let said = String::from_utf8(refused.stderr)?;
        ensure!(refused.status.code() == Some(2) && said.contains("security_transition"), "{said}");
        ensure!(marker.exists(), "the refusal has left an unclean stop: {said}");
    }

    let open = config(&dir)?.flag("security-transition", "open").start()?;
    ensure!(open.log().contains("clean=true"), "{}", open.log());
    Cli::new(&open).done(&["produce", "salaries", "--value", "100"]);
    assert!(health(&Cli::new(&open)).contains("the transition is open"));
    open.stop()?;

    let enforcing = config(&dir)?.flag("security-transition", "enforce").start()?;
    assert_denied(&Cli::new(&enforcing));
    assert_eq!(
        administrator(&enforcing, &dir).done(&["consume", "salaries", "-e"]).text(),
        "100\n"
    );
    Ok(())
}

#[test]
fn a_transition_that_nobody_chose_starts_but_fails_health() -> Result<()> {
    let dir = tempfile::tempdir()?;
    run_unsecured(&dir, &["salaries"])?;
    // Release 0.5.0 has run since, perhaps with `security_dir`. It leaves the file `unsecured` as it is.
    fs::write(dir.path().join("data/LOCK.holder"), "process 7\n")?;
    let broker = config(&dir)?.start()?;
    Cli::new(&broker).done(&["produce", "salaries", "--value", "100"]);
    let admin = administrator(&broker, &dir);
    let unhealthy = admin.run(&["cluster", "health"]);
    ensure!(!unhealthy.is_done(), "{}", unhealthy.describe());
    ensure!(unhealthy.text().contains("security_transition"), "{}", unhealthy.describe());
    admin.done(&["cluster", "enforce-access", "--anyway", "--yes"]);
    health(&admin);
    Ok(())
}

/// The first node is only a broker, and so has no metadata when it starts. The second starts while ACLs are
/// enforced, and the controller has no certificate.
#[test]
fn the_first_node_chooses_for_the_cluster_and_cuts_off_no_other() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let secure = dir.path().join("secure").display().to_string();
    Cli::at("").done(&["cluster", "secure", &secure]);
    cluster::with(ClusterConfig::apart(1, 3), |cluster| {
        cluster.create_topic(NewTopic::new("salaries").replication_factor(2))?;
        cluster.terminate(3)?;
        cluster.set_flag(3, "security-dir", &secure)?;
        let refused = cluster.start_refused(3, &program("tidemarkd"))?;
        ensure!(refused.status.code() == Some(2), "{refused:?}");
        ensure!(cluster.files(3)?.join("clean").exists(), "the refusal has left an unclean stop");

        cluster.set_flag(3, "security-transition", "enforce")?;
        for id in [3, 2, 1, 4] {
            if cluster.is_up(id) {
                cluster.terminate(id)?;
                cluster.set_flag(id, "security-dir", &secure)?;
            }
            cluster.start_node(id)?;
            assert_denied(&Cli::new(cluster.broker(3)?));
        }
        for id in cluster.ids() {
            let marker = cluster.files(id)?.join("enforced");
            eventually("the node demands certificates", || Ok(marker.exists()))?;
        }
        health(&cluster.cli().variable("TIDEMARK_SECURITY_DIR", &secure));
        Ok(())
    })
}

/// `--check-config` prints the warnings of a start, and opens no port.
#[test]
fn an_open_node_warns_if_other_machines_can_reach_it() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let warnings = |config: BrokerConfig| -> Result<String> {
        let output = config.run(&["--check-config"])?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stderr)?)
    };
    let open = || BrokerConfig::new(&dir.path().join("data"));
    let outside = |config: BrokerConfig| config.flag("listeners", "outside=0.0.0.0:9093");
    assert_eq!(warnings(open()?)?, "");
    assert_eq!(warnings(outside(config(&dir)?))?, "");
    assert!(warnings(outside(open()?))?.contains("anyone who can reach 0.0.0.0:9093 can read"));
    Ok(())
}
