//! Secured nodes and clusters: enabling security with one setting, rolling it out to a running
//! cluster, and the error for each misconfiguration.

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tempfile::TempDir;
use tidemark_client::{AccessChanges, Client, ClientConfig, ErrorCode, NewTopic, Security};
use tidemark_protocol::{
    DirectoryId, NodeId,
    message::Api,
    messages::{
        ChangeAccessRequest, MetadataRequest, Operation, Permission, QuorumHelloRequest,
        ResourceKind, Rule,
    },
};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, TIMEOUT, view},
    conformance::{
        connection::{CLOSED, Connection},
        schema,
    },
    http::{self, Response},
    network::NodeAddresses,
    process::{Broker, BrokerConfig},
    raw::{Raw, batch},
    tools::{check_script, python},
    workload::{
        Workload, WorkloadConfig,
        verdict::{require_clean, verify},
    },
};

use crate::{
    kafka::clients::{PRESENT, kill_leaders},
    security::sasl::allow,
};

const PARTITIONS: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Configures a single secured node in `dir`.
fn config(dir: &TempDir) -> Result<BrokerConfig> {
    let secure = dir.path().join("secure");
    let config = BrokerConfig::new(&dir.path().join("data"))?;
    Ok(config.flag("security-dir", &secure.display().to_string()))
}

fn administrator(broker: &Broker, dir: &TempDir) -> Cli {
    let secure = dir.path().join("secure");
    Cli::new(broker).variable("TIDEMARK_SECURITY_DIR", &secure.display().to_string())
}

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
    user.run(&["topic", "export", "prices", &export]).exits(0).says(&[hidden]);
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

#[tokio::test]
async fn kafkas_clients_connect_with_tls() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = config(&dir)?.start()?;
    let security = Security::administrator(&dir.path().join("secure"))?;
    let client = Client::connect_with(ClientConfig::new(broker.address()), security).await?;
    // They have no logins here.
    let open = AccessChanges { enforced: Some(false), ..AccessChanges::default() };
    client.admin().change_access(open).await?;
    let other = dir.path().join("other").display().to_string();
    Cli::new(&broker).done(&["cluster", "secure", &other]);
    let clients = ["confluent-kafka==2.16.2", "kafka-python==3.0.12", "aiokafka==0.14.0"];
    let mut script = python("kafka/tls.py", &clients)?;
    let port = broker.address().rsplit(':').next().context("host:port")?.to_owned();
    let secret = dir.path().join("secure/cluster.pem").display().to_string();
    script.args([port, secret, format!("{other}/cluster.pem")]);
    check_script(&script.output()?).with_context(|| broker.log())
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

pub(crate) fn await_log(broker: &Broker, words: &str) -> Result<()> {
    await_that(|| broker.log().contains(words), words).with_context(|| broker.log())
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

/// Nodes get their certificates one after the other, while clients write and read. The cluster then
/// refuses nodes without a certificate, and keeps working when each of its nodes has to reconnect.
/// A Kafka client writes without TLS throughout.
#[test]
fn a_running_cluster_is_secured_node_by_node() -> Result<()> {
    let mut script = python("kafka/failover.py", PRESENT)?;
    let dir = tempfile::tempdir()?;
    let secure = dir.path().join("secure");
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let shown = secure.display().to_string();
        cluster.cli().done(&["cluster", "secure", &shown]);
        let administrator = Security::administrator(&secure)?;
        let topic = NewTopic::new("failover").partitions(PARTITIONS).replication_factor(3);
        cluster.create_topic(topic.setting("min_insync_replicas", "2"))?;
        script.arg(cluster.bootstrap().join(","));
        let pipes = script.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let producer = pipes.spawn()?;
        let open = begin(cluster, "open", Security::default())?;
        for id in cluster.ids() {
            cluster.await_in_sync("open")?;
            cluster.terminate(id)?;
            cluster.set_flag(id, "security-dir", &shown)?;
            cluster.start_node(id)?;
            open.await_progress(TIMEOUT).with_context(|| format!("node {id} has certificates"))?;
        }
        require_clean(&open.finish(cluster.client_config(), TIMEOUT)?)?;

        cluster.connect_as(administrator.clone());
        let enforced = begin(cluster, "enforced", administrator)?;
        let grant = |operation, name| allow("ANONYMOUS", operation, name);
        let add_rules = vec![
            grant(Operation::Write, (ResourceKind::Topic, "failover")),
            grant(Operation::Read, (ResourceKind::Topic, "failover")),
            grant(Operation::Read, (ResourceKind::Group, "nobody")),
        ];
        let enforce = AccessChanges { enforced: Some(true), add_rules, ..AccessChanges::default() };
        let plain = |id| connect_as_plain_node(cluster, id);
        let plain: Vec<_> = cluster.ids().into_iter().map(plain).collect::<Result<_>>()?;
        cluster.ask(async |admin| Ok(admin.change_access(enforce).await?))?;
        for (id, mut plain) in cluster.ids().into_iter().zip(plain) {
            // The marker file makes the node enforce ACLs from its next start, before it has any
            // metadata.
            let marker = cluster.files(id)?.join("enforced");
            await_that(|| marker.exists(), "the node follows the metadata")?;
            refuses_unauthenticated_clients(cluster, id)?;
            plain.request(Api::QuorumMessage.number(), &(), &[])?;
            plain.expect_close().context("the connection of a plaintext node stays open")?;
            cluster.kill(id)?;
            cluster.start_node(id)?;
            cluster.await_in_sync("enforced")?;
            enforced.await_progress(TIMEOUT).with_context(|| format!("node {id} is back"))?;
        }
        check_script(&producer.wait_with_output()?)?;
        verify(cluster, enforced, "enforced").map(drop)
    })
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
        ensure!(produce(at(leader)?)?.is_none(), "the ACL has no effect");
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
        await_that(is_refused, "the node knows the rule")
    })
}

/// A broker starts without any metadata, and a controller with what it had when it died. Neither
/// may authorize with that: it would forward unauthenticated changes to the active controller, or
/// tell a user that its password is wrong.
#[test]
fn a_starting_node_serves_no_client_before_it_has_the_acls() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let shown = dir.path().display().to_string();
    Cli::at("").done(&["cluster", "secure", &shown]);
    let (starting, others) = ([1, 4], [2, 3]);
    cluster::with(ClusterConfig::apart(3, 1).secured(dir.path())?, |cluster| {
        let administrator = cluster.cli().variable("TIDEMARK_SECURITY_DIR", &shown);
        administrator.done(&["user", "grant", "ANONYMOUS", "--admin"]);
        cluster.kill(1)?;
        cluster.await_controller(Some(1))?;
        administrator.done(&["user", "revoke", "ANONYMOUS", "--admin"]);
        cluster.kill(4)?;
        others.into_iter().try_for_each(|id| cluster.pause(id))?;
        for id in starting {
            cluster.spawn(id)?;
            cluster.await_listening(id)?;
            assert_rejects_clients(cluster, id).with_context(|| format!("node {id}"))?;
        }
        others.into_iter().try_for_each(|id| cluster.resume(id))?;
        for id in starting {
            cluster.await_ready(id)?;
            let code = end_enforcement(cluster.addresses(id)?.listen)?;
            ensure!(code == Some(ErrorCode::NotAuthenticated), "node {id} returns {code:?}");
        }
        Ok(())
    })
}

/// Checks that the node rejects clients of each protocol with a retriable error.
fn assert_rejects_clients(cluster: &mut Cluster, id: NodeId) -> Result<()> {
    let NodeAddresses { listen, http_listen, .. } = *cluster.addresses(id)?;
    let code = end_enforcement(listen)?;
    ensure!(code == Some(ErrorCode::NotReady), "an unauthenticated change gets {code:?}");

    let config = ClientConfig::new(listen.to_string());
    let login = Client::connect_as(config, Security::default(), "shop", "secret");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let error = runtime.block_on(login).err().context("a login succeeds")?;
    ensure!(error.is_retriable() && error.to_string().contains("is starting"), "{error}");

    let apis = schema::load()?;
    let api = |name| apis.get(name).context("the API is in Kafka's schemas");
    let login = json!({"mechanism": "SCRAM-SHA-256"});
    for (name, request) in
        [("SaslHandshake", login), ("DeleteTopics", json!({"topicNames": ["orders"]}))]
    {
        let mut connection = Connection::open(listen)?;
        connection.send(api("ApiVersions")?, 0, &json!({}), true)?;
        ensure!(connection.receive()?["errorCode"] == 0, "the API versions are not returned");
        connection.send(api(name)?, 1, &request, true)?;
        let response = connection.receive()?;
        ensure!(response == CLOSED, "{name} gets {response}");
    }

    // Without namespaces every caller is local, and needs no login.
    if cluster.network().supports_pairwise_cuts() {
        let Response { status, body } = http::get(http_listen, "/")?;
        ensure!(status == 503 && body.contains("waiting for metadata"), "{status}: {body}");
    } else {
        tidemark_tests::skip_without_root("call from another network namespace");
    }
    Ok(())
}

/// Tries to turn off ACL enforcement without a login, and returns the error code.
fn end_enforcement(address: SocketAddr) -> Result<Option<ErrorCode>> {
    let request = ChangeAccessRequest {
        enforced: Some(false),
        timeout_ms: 1_000,
        ..ChangeAccessRequest::default()
    };
    let (response, _) = Raw::open_at(address, TIMEOUT)?.call(&request, &[])?;
    Ok(response.err().map(|failure| failure.code))
}

/// Follows the steps in the manual. Each node is killed meanwhile, and has to reconnect to the
/// others.
#[test]
fn the_secret_of_a_cluster_is_replaced_while_kafkas_client_writes() -> Result<()> {
    let mut script = python("kafka/failover.py", PRESENT)?;
    let dir = tempfile::tempdir()?;
    let [secure, elsewhere] = ["secure", "elsewhere"].map(|name| dir.path().join(name));
    let file = secure.join("cluster.pem");
    for dir in [&secure, &elsewhere] {
        Cli::at("").done(&["cluster", "secure", &dir.display().to_string()]);
    }
    let (old, new) =
        (fs::read_to_string(&file)?, fs::read_to_string(elsewhere.join("cluster.pem"))?);
    let certificate = |secret: &str| {
        let begin = secret.find("-----BEGIN CERTIFICATE").context("it has a certificate")?;
        anyhow::Ok(secret[begin..].to_owned())
    };
    let trusted = dir.path().join("ca.pem");
    fs::write(&trusted, certificate(&old)? + &certificate(&new)?)?;

    cluster::with(ClusterConfig::nodes(3).secured(&secure)?, |cluster| {
        let former = Security::administrator(&secure)?;
        replace(cluster, &file, &(old.clone() + &certificate(&new)?), 1)?;
        cluster.connect_as(Security::administrator(&secure)?);
        let topic = NewTopic::new("failover").partitions(PARTITIONS).replication_factor(3);
        cluster.create_topic(topic.setting("min_insync_replicas", "2"))?;
        let administrator =
            cluster.cli().variable("TIDEMARK_SECURITY_DIR", &secure.display().to_string());
        let grant = "user grant ANONYMOUS --produce failover --consume failover --group nobody";
        administrator.done(&grant.split(' ').collect::<Vec<_>>());

        script.args([cluster.bootstrap().join(","), "security.protocol=ssl".to_owned()]);
        script.arg(format!("ssl.ca.location={}", trusted.display()));
        let pipes = script.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut producer = pipes.spawn()?;
        let replaced = replace(cluster, &file, &(new.clone() + &certificate(&old)?), 2)
            .and_then(|()| kill_leaders(cluster, &mut producer));
        check_script(&producer.wait_with_output()?)?;
        replaced?;

        replace(cluster, &file, &new, 3)?;
        cluster.connect_as(former);
        ensure!(cluster.voters().is_err(), "the old secret is still accepted");
        cluster.connect_as(Security::administrator(&secure)?);
        cluster.kill(1)?;
        cluster.start_node(1)?;
        cluster.await_in_sync("failover")
    })
}

/// Replaces the secret of all nodes, and waits until each has logged a replacement `times` times.
fn replace(cluster: &Cluster, file: &Path, secret: &str, times: usize) -> Result<()> {
    // The file is renamed into place, so that no node reads half of it.
    let written = file.with_extension("new");
    fs::write(&written, secret)?;
    fs::set_permissions(&written, fs::Permissions::from_mode(0o600))?;
    fs::rename(&written, file)?;
    for id in cluster.ids() {
        let notices = || {
            let log = cluster.broker(id).map(Broker::log).unwrap_or_default();
            log.matches("reloaded the security files; new connections use them").count()
        };
        await_that(|| notices() >= times, "the node reads its secret again")?;
    }
    Ok(())
}

/// Opens a plaintext connection as a node, like one that was opened before either end had a
/// certificate.
fn connect_as_plain_node(cluster: &Cluster, id: NodeId) -> Result<Raw> {
    let mut raw = Raw::open_at(cluster.addresses(id)?.listen, TIMEOUT)?.introduced()?;
    // The introduction has no response, so another request shows that it was processed.
    raw.call(&MetadataRequest::default(), &[])?.0?;
    Ok(raw)
}

/// Checks that a client without a certificate cannot send the requests that only nodes may send.
fn refuses_unauthenticated_clients(cluster: &Cluster, id: NodeId) -> Result<()> {
    let hello = QuorumHelloRequest {
        node: id,
        directory: DirectoryId([7; 16]),
        cluster_id: String::new(),
        controllers: Vec::new(),
    };
    let (response, _) = Raw::open_at(cluster.addresses(id)?.listen, TIMEOUT)?.call(&hello, &[])?;
    let code = response.err().map(|failure| failure.code);
    ensure!(code == Some(ErrorCode::NotAuthorized), "the response is {code:?}");
    Ok(())
}

fn begin(cluster: &Cluster, topic: &str, security: Security) -> Result<Workload> {
    let new = NewTopic::new(topic).partitions(PARTITIONS).replication_factor(3);
    cluster.create_topic(new.setting("min_insync_replicas", "2"))?;
    let config = WorkloadConfig { security, ..WorkloadConfig::new(topic, PARTITIONS) };
    Workload::start(cluster.client_config(), config)
}

/// Waits for a condition by polling, because a process's files and logs have no event to wait for.
fn await_that(mut holds: impl FnMut() -> bool, what: &str) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        ensure!(Instant::now() < deadline, "timed out: {what}");
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
