//! Secured nodes and clusters: enabling security with one setting, rolling it out to a running
//! cluster, and the error for each misconfiguration.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Context as _, Result, ensure};
use tidemark_client::{AccessChanges, ErrorCode, NewTopic};
use tidemark_protocol::messages::{Operation, Permission, ResourceKind, Rule};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, ClusterConfig, TIMEOUT, view},
    process::BrokerConfig,
    raw::{Raw, batch},
    rigs::secured::{administrator, allow, config},
    wait::{await_log, eventually},
};

#[test]
fn a_user_logs_in_with_the_file_that_was_printed_for_it() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = config(&dir)?.start()?;
    let admin = administrator(&broker, &dir);
    admin.done(&["topic", "create", "prices"]);
    let create = ["user", "create", "shop", "--consume", "prices", "--produce", "prices"];
    let printed = admin.done(&[&create[..], &["--print", "tidemark"]].concat()).text().to_owned();
    let file = dir.path().join("shop.toml");
    fs::write(&file, &printed)?;

    let user = Cli::new(&broker).variable("TIDEMARK_LOGIN", &file.display().to_string());
    user.pipe(&["produce", "prices"], b"by a user\n").exits(0);
    let read = &["consume", "prices", "--offset", "start", "--exit-at-end"];
    assert_eq!(user.done(read).text(), "by a user\n");
    let export = dir.path().join("prices.export").display().to_string();
    let hidden = "user grant USER --allow 'describe-configs topic prices'";
    user.run(&["topic", "export", "prices", &export]).exits(1).says(&[hidden]);
    user.done(&["topic", "export", "prices", &export, "--without-settings"]);
    user.run(&["topic", "create", "mine"]).exits(1).says(&["no ACL allows user shop"]);

    fs::write(&file, printed.replace("password = \"", "password = \"x"))?;
    user.run(&["topic", "list"]).exits(1).says(&["the password is wrong"]);
    Ok(())
}

#[test]
fn one_setting_secures_a_single_node() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = config(&dir)?.start()?;
    let secret = dir.path().join("secure/cluster.pem");
    ensure!(fs::metadata(&secret)?.permissions().mode() & 0o777 == 0o600, "others may read it");
    let cli = administrator(&broker, &dir);
    cli.done(&["topic", "create", "orders"]);
    cli.pipe(&["produce", "orders"], b"over TLS\n").exits(0);
    let read = &["consume", "orders", "--offset", "start", "--exit-at-end"];
    assert_eq!(cli.done(read).text(), "over TLS\n");
    // ACLs are enforced from the first start, and there are none yet.
    let ca = secret.display().to_string();
    let anonymous = Cli::new(&broker).run(&["--ca", &ca, "topic", "list"]);
    anonymous.exits(1).says(&["authentication required"]);
    // The file stays the same over a restart.
    let content = fs::read(&secret)?;
    let broker = broker.kill()?.start()?;
    assert_eq!(administrator(&broker, &dir).done(read).text(), "over TLS\n");
    assert_eq!(fs::read(&secret)?, content);
    ensure!(!broker.log().contains("PRIVATE"), "the key is in the log");
    Ok(())
}

#[test]
fn permissions_are_granted_and_revoked() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = config(&dir)?.start()?;
    let cli = administrator(&broker, &dir);
    cli.done(&["user", "create", "shop", "--produce", "orders*"]);
    cli.done(&["user", "can", "shop", "write", "orders-eu"]);
    let invoices = &["user", "can", "shop", "write", "invoices"];
    cli.run(invoices).exits(4);
    cli.run(&["user", "can", "nobody", "write", "orders"]).exits(3).says(&["no user"]);
    cli.done(&["user", "grant", "shop", "--allow", "write topic invoices"]);
    cli.done(invoices);
    cli.done(&["user", "revoke", "shop", "--produce", "invoices"]);
    cli.run(invoices).exits(4);
    cli.done(&["user", "can", "shop", "write", "orders"]);
    cli.done(&["user", "grant", "shop", "--consume", "orders"]);
    cli.done(&["user", "can", "shop", "read", "--group", "shop-1"]);
    cli.run(&["user", "can", "shop", "read", "--group", "shopping"]).exits(4);
    let access = cli.done(&["access", "-o", "json"]).json();
    ensure!(access["enforced"] == true, "{access}");
    cli.done(&["cluster", "enforce-access", "--off", "--yes"]);
    cli.done(&["cluster", "enforce-access", "--yes"]);
    await_log(&broker, "access changed: ACLs are not enforced")?;
    let log = broker.log();
    for what in [
        "user \"shop\" has a new password for SCRAM-SHA-256",
        "added ACL: allow \"shop\" from \"*\" to write topic \"invoices\"",
        "ACLs are not enforced",
    ] {
        let line = log.lines().find(|line| line.contains(&format!("access changed: {what}")));
        let line = line.with_context(|| format!("no `{what}` in\n{log}"))?;
        ensure!(line.contains("the administrator") && line.contains("127.0.0.1"), "{line}");
    }
    Ok(())
}

#[test]
fn a_client_that_trusts_another_authority_says_so() -> Result<()> {
    let (ours, theirs) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let broker = config(&ours)?.start()?;
    let other = theirs.path().join("secure").display().to_string();
    Cli::new(&broker).done(&["cluster", "secure", &other]);
    Cli::new(&broker).run(&["cluster", "secure", &other]).exits(1).says(&["already exists"]);
    let words = ["TLS handshake", "untrusted CA"];
    let other_cluster = Cli::new(&broker).variable("TIDEMARK_SECURITY_DIR", &other);
    other_cluster.run(&["topic", "list"]).exits(1).says(&words);
    let ca = format!("{other}/cluster.pem");
    Cli::new(&broker).run(&["--ca", &ca, "topic", "list"]).exits(1).says(&words);
    await_log(&broker, "does not trust the local certificate")
}

#[test]
fn tls_to_a_broker_without_certificates_is_explained_on_both_sides() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(&dir.path().join("data"))?.start()?;
    let secure = dir.path().join("secure").display().to_string();
    Cli::new(&broker).done(&["cluster", "secure", &secure]);
    let ran = Cli::new(&broker).variable("TIDEMARK_SECURITY_DIR", &secure).run(&["topic", "list"]);
    ran.exits(1).says(&["may not use TLS"]);
    await_log(&broker, "set `security_dir`")
}

#[test]
fn a_node_refuses_a_secret_that_is_missing_or_open() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let secret = dir.path().join("secure/cluster.pem");
    let cluster = config(&dir)?.flag("controllers", "1@127.0.0.1:1,2@127.0.0.1:2,3@127.0.0.1:3");
    let refused = |words: &str| -> Result<()> {
        let output = cluster.start_refused()?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.code() == Some(1) && said.contains(words), "no `{words}` in {said}");
        Ok(())
    };
    // A node that generated its own secret could never connect to the others.
    refused("tidemark cluster secure")?;
    config(&dir)?.start()?.terminate()?;
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o644))?;
    refused("chmod 600")?;
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600))?;
    fs::write(&secret, "no secret")?;
    refused("no private key")
}

/// The node that takes over has not received the ACL change when the leader dies.
#[test]
fn a_revoked_permission_stays_revoked_after_a_failover() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let shown = dir.path().display().to_string();
    Cli::at("").done(&["cluster", "secure", &shown]);
    cluster::with(ClusterConfig::nodes(3).secured(dir.path())?, |cluster| {
        cluster.create_topic(NewTopic::new("orders").replication_factor(3))?;
        cluster.await_in_sync("orders")?;
        let leader = cluster.await_leader("orders", 0, None)?;
        let at = |id| anyhow::Ok(cluster.addresses(id)?.listen);
        let administrator =
            Cli::at(at(leader)?.to_string()).variable("TIDEMARK_SECURITY_DIR", &shown);
        administrator.done(&["user", "grant", "ANONYMOUS", "--produce", "orders"]);
        let metadata = cluster.metadata()?;
        let topic = view::find(&metadata, "orders").context("it was created")?;
        let produce = |address| {
            let outcome =
                Raw::open_at(address, TIMEOUT)?.produce((topic.id, 0).into(), &batch(&[b"x"]))?;
            anyhow::Ok(outcome.err().map(|failure| failure.code))
        };
        // The grant has gone to the active controller, which may be another node.
        eventually("the leader knows the grant", || Ok(produce(at(leader)?)?.is_none()))?;
        let next = topic.partitions[0].replicas.iter().find(|id| **id != leader);
        let next = *next.context("there are followers")?;
        let address = at(next)?;
        cluster.pause(next)?;
        cluster.await_controller(Some(next))?;
        let writes = allow("ANONYMOUS", Operation::Write, (ResourceKind::Topic, "orders"));
        let add_rules = vec![Rule { permission: Permission::Deny, ..writes }];
        let deny = AccessChanges { add_rules, ..AccessChanges::default() };
        cluster.ask(async |admin| Ok(admin.change_access(deny).await?.remove(0)?))?;
        cluster.kill(leader)?;
        cluster.resume(next)?;
        let is_refused = || match produce(address) {
            Ok(Some(code)) => code == ErrorCode::NotAuthenticated,
            other => panic!("node {next} returns {other:?}"),
        };
        eventually("the node knows the rule", || Ok(is_refused()))
    })
}
