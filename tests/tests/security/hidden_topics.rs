//! A verdict about the cluster or a group does not depend on the topics that its user may describe.

use std::path::Path;

use anyhow::{Result, ensure};
use tidemark_tests::{
    cli::{Cli, CommandResult},
    cluster::{self, Cluster, ClusterConfig},
    wait::eventually,
};

fn run(cli: &Cli, line: &str) -> CommandResult {
    cli.run(&line.split(' ').collect::<Vec<_>>())
}

/// An administrator, and a user who may operate the cluster but sees no topic.
struct Users {
    admin: Cli,
    operator: Cli,
    login: String,
}

impl Users {
    /// Also creates a topic with two records, whose only replica is on node 3.
    fn create(cluster: &Cluster, dir: &Path) -> Result<Self> {
        let [secure, saved] = ["secure", "operator"].map(|it| dir.join(it).display().to_string());
        let admin = Cli::new(cluster.broker(1)?).variable("TIDEMARK_SECURITY_DIR", &secure);
        admin.done(&["user", "create", "operator", "--save", &saved]);
        for right in ["alter cluster", "describe group payroll"] {
            admin.done(&["user", "grant", "operator", "--allow", right]);
        }
        run(&admin, "topic create salaries -p 1 -r 1").exits(0);
        run(&admin, "partition move salaries --to 3 --yes").exits(0);
        admin.pipe(&["produce", "salaries"], b"1\n2\n").exits(0);
        let (operator, login) = (Cli::new(cluster.broker(1)?), format!("{saved}/tidemark.toml"));
        Ok(Self { admin, operator, login })
    }

    fn operate(&self, line: &str) -> CommandResult {
        run(&self.operator, &format!("--login {} {line}", self.login))
    }
}

fn with_users(test: impl FnOnce(&mut Cluster, &Users) -> Result<()>) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let secure = dir.path().join("secure");
    Cli::at("").done(&["cluster", "secure", &secure.display().to_string()]);
    cluster::with(ClusterConfig::nodes(3).secured(&secure)?, |cluster| {
        let users = Users::create(cluster, dir.path())?;
        test(cluster, &users)
    })
}

#[test]
fn health_counts_hidden_partitions_without_naming_them() -> Result<()> {
    with_users(|cluster, users| {
        users.operate("cluster health --wait 2m").exits(0);
        cluster.kill(3)?;
        cluster.wipe(3)?;
        cluster.start_all()?;
        eventually("the offline partition", || {
            let health = users.operate("cluster health");
            ensure!(!health.text().contains("salaries"), "{}", health.text());
            let is_reported =
                health.text().contains("read or written: 1 in topics that you may not");
            Ok(is_reported && !health.is_done())
        })
    })
}

#[test]
fn a_drain_waits_for_hidden_replicas() -> Result<()> {
    with_users(|_, users| {
        let replicas = |listed: CommandResult| listed.json()["brokers"][2]["replicas"].as_u64();
        assert_eq!(replicas(users.operate("broker list -o json")), Some(1));
        users.operate("partition list").exits(0).says(&["1 partition in topics that you may not"]);
        let drained = users.operate("broker drain 3 --yes -o json");
        let moves = drained.exits(0).json()["moves"].clone();
        assert_eq!(moves[0]["status"], "moved", "{moves}");
        Ok(())
    })
}

#[test]
fn the_lag_of_a_group_with_hidden_partitions_is_unknown() -> Result<()> {
    with_users(|_, users| {
        run(&users.admin, "consume salaries --group payroll -n 1").exits(0);
        let lag = users.operate("group lag payroll --wait 1s");
        let text = lag.exits(7).text();
        ensure!(text.contains("at least") && !text.contains("salaries"), "{text}");
        let group = |listed: CommandResult| listed.json()["groups"][0].clone();
        assert_eq!(group(run(&users.admin, "group list -o json"))["lag_records"], 1);
        let listed = group(users.operate("group list -o json"));
        ensure!(listed["name"] == "payroll" && listed["lag_records"].is_null(), "{listed}");
        Ok(())
    })
}
