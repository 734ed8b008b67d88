//! Secured nodes with Kafka's clients, and with callers from another host.

use std::{fs, net::SocketAddr, os::unix::fs::PermissionsExt as _, path::Path, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tidemark_client::{AccessChanges, Client, ClientConfig, ErrorCode, NewTopic, Security};
use tidemark_protocol::{
    DirectoryId, NodeId,
    api::Api,
    messages::{ChangeAccessRequest, MetadataRequest, Operation, QuorumHelloRequest, ResourceKind},
};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    conformance::{
        connection::{CLOSED, Connection},
        schema,
    },
    http::{self, Response},
    network::{Kind, NodeAddresses},
    process::Broker,
    raw::Raw,
    rigs::{
        scripts::PRESENT,
        secured::{allow, config},
    },
    tools::{check_script, python},
    wait::eventually,
    workload::{
        Workload, WorkloadConfig,
        verdict::{require_clean, verify},
    },
};

use crate::kafka::clients::kill_leaders;

const PARTITIONS: u32 = 3;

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
    let clients = ["confluent-kafka==2.16.2", "kafka-python==3.0.13", "aiokafka==0.15.0"];
    let mut script = python("kafka/tls.py", &clients)?;
    let port = broker.address().rsplit(':').next().context("host:port")?.to_owned();
    let secret = dir.path().join("secure/cluster.pem").display().to_string();
    script.args([port, secret, format!("{other}/cluster.pem")]);
    check_script(&script.output()?).with_context(|| broker.log())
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
            cluster.set_flag(id, "security-transition", "open")?;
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
            eventually("the node follows the metadata", || Ok(marker.exists()))?;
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

/// A broker starts without any metadata, and a controller with what it had when it died. Neither
/// may authorize with that: it would forward unauthenticated changes to the active controller, or
/// tell a user that its password is wrong.
#[test]
fn a_starting_node_serves_no_client_before_it_has_the_acls() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let shown = dir.path().display().to_string();
    Cli::at("").done(&["cluster", "secure", &shown]);
    let (starting, others) = ([1, 4], [2, 3]);
    cluster::with(
        ClusterConfig::apart(3, 1).network(Kind::Namespaces).secured(dir.path())?,
        |cluster| {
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
        },
    )
}

/// Checks that the node rejects clients of each protocol with a retriable error.
fn assert_rejects_clients(cluster: &Cluster, id: NodeId) -> Result<()> {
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

    // This comes from another network namespace. A local caller would need no login.
    let Response { status, body } = http::get(http_listen, "/")?;
    ensure!(status == 503 && body.contains("waiting for metadata"), "{status}: {body}");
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
            let log = cluster.broker(id).map_or_default(Broker::log);
            log.matches("reloaded the security files; new connections use them").count()
        };
        eventually("the node reads its secret again", || Ok(notices() >= times))?;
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
