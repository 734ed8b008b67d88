//! Access to the HTTP port when ACLs are enforced, and whose permissions the console uses.

use std::{
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use rustix::net::{AddressFamily, SocketType};
use rustls::{ClientConnection, StreamOwned};
use serde_json::{Value, json};
use tempfile::TempDir;
use tidemark_client::{
    AccessChanges, Client, ClientConfig, ConnectError, ErrorCode, NewTopic, Security,
};
use tidemark_protocol::{
    Failure,
    api::Api,
    messages::{ActForRequest, ActForResponse, Operation, ResourceKind, Rule},
    scram::to_text,
};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, ClusterConfig, TIMEOUT},
    http::Response,
    process::{Broker, BrokerConfig},
    raw::Raw,
    rigs::secured::allow,
};

pub(super) const PASSWORD: &str = "a password for a test";
/// The address from which Istio's sidecar forwards inbound connections.
const SIDECAR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 6);

/// An HTTP client that makes one connection for each request.
#[derive(Clone)]
pub(super) struct Browser {
    server: SocketAddr,
    source: Option<Ipv4Addr>,
    /// The CA file for HTTPS, or `None` for plain HTTP.
    ca: Option<PathBuf>,
    host: String,
    headers: String,
}

impl Browser {
    pub(super) fn new(server: SocketAddr) -> Self {
        Self { server, source: None, ca: None, host: server.to_string(), headers: String::new() }
    }

    pub(super) fn at(&self, server: SocketAddr) -> Self {
        Self { server, host: server.to_string(), ..self.clone() }
    }

    fn source(&self, source: Ipv4Addr) -> Self {
        Self { source: Some(source), ..self.clone() }
    }

    pub(super) fn https(&self, security_dir: &Path) -> Self {
        Self { ca: Some(security_dir.join("cluster.pem")), ..self.clone() }
    }

    pub(super) fn host(&self, host: &str) -> Self {
        Self { host: host.to_owned(), ..self.clone() }
    }

    pub(super) fn header(&self, line: &str) -> Self {
        Self { headers: format!("{}{line}\r\n", self.headers), ..self.clone() }
    }

    pub(super) fn user(&self, name: &str) -> Self {
        let credentials = to_text(format!("{name}:{PASSWORD}").as_bytes());
        self.header(&format!("Authorization: Basic {credentials}"))
    }

    fn status(&self, path: &str) -> Result<u16> {
        Ok(self.send("GET", path, "")?.status)
    }

    pub(super) fn api(&self, path: &str) -> Result<Value> {
        let Response { status, body } = self.send("GET", &format!("/console/api/{path}"), "")?;
        ensure!(status == 200, "{path}: {status} {body}");
        Ok(serde_json::from_str(&body)?)
    }

    /// Polls a chart, as its page does, until it passes the check.
    fn await_chart(&self, path: &str, check: impl Fn(&[Value], &Value) -> bool) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let chart = self.api(path)?;
            if chart["points"].as_array().is_some_and(|points| check(points, &chart["notes"])) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{path} on {}: {chart}", self.server);
            thread::sleep(Duration::from_millis(500));
        }
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> Result<Response> {
        let page = self.header("X-Tidemark-Console: 1");
        page.send("POST", &format!("/console/api/{path}"), &body.to_string())
    }

    pub(super) fn send(&self, method: &str, path: &str, body: &str) -> Result<Response> {
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        if let Some(source) = self.source {
            rustix::net::bind(&socket, &SocketAddr::from((source, 0)))?;
        }
        rustix::net::connect(&socket, &self.server)?;
        let socket = TcpStream::from(socket);
        socket.set_read_timeout(Some(TIMEOUT))?;
        let (Self { host, headers, .. }, length) = (self, body.len());
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: {host}\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
        );
        let Some(ca) = &self.ca else { return exchange(socket, &request) };
        let config = Arc::new(tidemark_tls::client_config(&fs::read(ca)?)?);
        let session = ClientConnection::new(config, self.server.ip().into())?;
        exchange(StreamOwned::new(session, socket), &request)
    }
}

fn exchange(mut stream: impl Read + Write, request: &str) -> Result<Response> {
    stream.write_all(request.as_bytes())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let (head, body) = text.split_once("\r\n\r\n").context("the response has no header")?;
    let status = head.split(' ').nth(1).context("the response has no status code")?.parse()?;
    Ok(Response { status, body: body.to_owned() })
}

/// A single secured node, which enforces ACLs from its first start.
pub(super) struct Secured {
    broker: Broker,
    pub(super) admin: Cli,
    security_dir: PathBuf,
    _dir: TempDir,
}

impl Secured {
    pub(super) fn start(flags: &[(&str, &str)]) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let security_dir = dir.path().join("secure");
        let shown = security_dir.display().to_string();
        let config = BrokerConfig::new(&dir.path().join("data"))?.flag("security-dir", &shown);
        let broker = flags.iter().fold(config, |it, (name, value)| it.flag(name, value)).start()?;
        let admin = Cli::new(&broker).variable("TIDEMARK_SECURITY_DIR", &shown);
        Ok(Self { broker, admin, security_dir, _dir: dir })
    }

    fn http(&self) -> Browser {
        Browser::new(self.broker.http_address())
    }

    pub(super) fn https(&self) -> Browser {
        self.http().https(&self.security_dir)
    }
}

pub(super) fn create_user(admin: &Cli, name: &str, rights: &[&str]) {
    admin.pipe(&["user", "create", name, "--password"], PASSWORD.as_bytes()).exits(0);
    if !rights.is_empty() {
        admin.done(&[&["user", "grant", name], rights].concat());
    }
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(|one| one["name"].as_str()).collect()
}

#[test]
fn every_source_address_needs_a_login() -> Result<()> {
    let node = Secured::start(&[("console", "write")])?;
    node.admin.done(&["topic", "create", "orders"]);
    let write = json!({"topic": "orders", "records": [{"value": "x"}]});
    for source in [Ipv4Addr::LOCALHOST, SIDECAR] {
        for (browser, refusal) in [(node.http(), 403), (node.https(), 401)] {
            let browser = browser.source(source);
            for path in ["/", "/console/api/topics", "/console/api/records?topic=orders"] {
                assert_eq!(browser.status(path)?, refusal, "{path} from {source}");
            }
            assert_eq!(browser.post("records/write", &write)?.status, refusal);
            assert_eq!(browser.status("/health/ready")?, 200);
        }
    }
    node.admin.done(&["user", "grant", "ANONYMOUS", "--admin"]);
    assert_eq!(node.https().status("/console/api/topics")?, 401, "not even an ACL does");
    Ok(())
}

#[test]
fn a_setting_opens_metrics_only_to_direct_local_requests() -> Result<()> {
    let node = Secured::start(&[("anonymous-local-metrics", "true")])?;
    assert_eq!(node.http().status("/metrics")?, 200);
    assert_eq!(node.http().source(SIDECAR).status("/metrics")?, 403);
    for name in ["Forwarded", "X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP", "Via"] {
        assert_eq!(node.http().header(&format!("{name}: x")).status("/metrics")?, 403, "{name}");
    }
    Ok(())
}

#[test]
fn metrics_need_a_login() -> Result<()> {
    let node = Secured::start(&[])?;
    assert_eq!((node.http().status("/metrics")?, node.https().status("/metrics")?), (403, 401));
    assert_eq!(node.http().status("/health/live")?, 200);
    create_user(&node.admin, "shop", &[]);
    assert_eq!(node.https().user("shop").status("/metrics")?, 403);
    node.admin.done(&["user", "grant", "shop", "--allow", "describe cluster"]);
    assert_eq!(node.https().user("shop").status("/metrics")?, 200);
    Ok(())
}

/// The partitions have their leaders on all three nodes, and the console of one serves both users in turn.
#[test]
fn the_console_acts_with_the_acls_of_its_user() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let shown = dir.path().display().to_string();
    Cli::at("").done(&["cluster", "secure", &shown]);
    let config = ClusterConfig::nodes(3).secured(dir.path())?.flag("console", "write");
    cluster::with(config, |cluster| {
        let admin = cluster.cli().variable("TIDEMARK_SECURITY_DIR", &shown);
        create_user(&admin, "root", &["--admin"]);
        create_user(&admin, "shop", &["--consume", "orders", "--allow", "describe topic prices"]);
        // A topic's creation completes when its leaders know of it, and by then they also know the
        // users.
        for (topic, group) in [("orders", "shop-1"), ("prices", "pricing"), ("salaries", "hr")] {
            cluster.create_topic(NewTopic::new(topic).partitions(3).replication_factor(3))?;
            for partition in ["0", "1", "2"] {
                admin.done(&["produce", topic, "--partition", partition, "--value", topic]);
            }
            admin.done(&["consume", topic, "--group", group, "--offset", "start", "-n", "3"]);
        }
        let https = Browser::new(cluster.addresses(1)?.http_listen).https(dir.path());
        let (root, shop) = (https.user("root"), https.user("shop"));

        assert_eq!(root.api("records?topic=salaries")?["records"][2]["value"]["text"], "salaries");
        assert_eq!(names(&root.api("groups")?["groups"]), ["hr", "pricing", "shop-1"]);
        assert!(root.api("cluster")?["brokers"][2]["disk_total_bytes"].is_u64());
        assert_eq!(names(&shop.api("topics")?), ["orders", "prices"]);
        assert_eq!(names(&shop.api("groups")?["groups"]), ["shop-1"]);
        assert_eq!(shop.api("records?topic=orders")?["records"][2]["value"]["text"], "orders");
        let overview = shop.api("cluster")?;
        assert_eq!((&overview["user"], &overview["topics"]), (&json!("shop"), &json!(2)));
        assert_eq!(overview["is_healthy"], Value::Null);
        for (path, status) in [
            ("records?topic=prices", 403),
            ("record?topic=prices&partition=1&offset=0", 403),
            ("records?topic=salaries", 404),
            ("topic?name=salaries", 403),
            ("group?name=hr", 403),
            ("history", 403),
        ] {
            assert_eq!(shop.status(&format!("/console/api/{path}"))?, status, "{path}");
        }

        let write = json!({"topic": "orders", "records": [{"value": "x"}]});
        assert_eq!(shop.post("records/write", &write)?.status, 403);
        assert_eq!(root.post("records/write", &write)?.status, 200);
        let seek = |group| json!({"group": group, "topics": ["orders"], "to": "earliest", "dry_run": false});
        assert_eq!(shop.post("group/seek", &seek("hr"))?.status, 403);
        assert_eq!(shop.post("group/seek", &seek("shop-1"))?.status, 200);
        assert_eq!(root.api("group?name=shop-1")?["seeks"][0]["by"], "shop (console)");
        Ok(())
    })
}

/// One broker has all the traffic and one coordinates the group, so the others must ask them.
#[test]
fn every_console_charts_the_whole_cluster() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let shown = dir.path().display().to_string();
    Cli::at("").done(&["cluster", "secure", &shown]);
    cluster::with(ClusterConfig::nodes(3).secured(dir.path())?, |cluster| {
        let admin = cluster.cli().variable("TIDEMARK_SECURITY_DIR", &shown);
        let rights = ["--allow", "describe cluster", "--allow", "describe group billing"];
        create_user(&admin, "ops", &rights);
        cluster.create_topic(NewTopic::new("orders").partitions(1).replication_factor(3))?;
        admin.pipe(&["produce", "orders"], b"a\nb\nc\n").exits(0);
        admin.done(&["consume", "orders", "--group", "billing", "--offset", "start", "-n", "1"]);
        let mut consoles = Vec::new();
        for id in cluster.ids() {
            let console = Browser::new(cluster.addresses(id)?.http_listen);
            consoles.push((id, console.https(dir.path()).user("ops")));
        }
        let has_traffic =
            |points: &[Value]| points.iter().any(|it| it["records_in"].as_f64() > Some(0.0));
        let lag = "group/lag?name=billing";
        for (_, console) in &consoles {
            console.await_chart("history", |points, notes| {
                has_traffic(points) && *notes == json!([])
            })?;
            console.await_chart(lag, |points, _| points.contains(&json!(2)))?;
        }

        let leader = cluster.metadata()?;
        let leader = cluster::view::partition(&leader, "orders", 0).and_then(|it| it.leader);
        consoles.sort_by_key(|(id, _)| Some(*id) == leader);
        let down = consoles[0].0;
        cluster.kill(down)?;
        let note = format!("Broker {down} is not included");
        consoles[1].1.await_chart("history", |points, notes| {
            has_traffic(points) && notes.to_string().contains(&note)
        })
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_authorizes_requests_for_its_history() -> Result<()> {
    let node = Secured::start(&[])?;
    create_user(&node.admin, "shop", &["--allow", "describe group billing"]);
    create_user(&node.admin, "ops", &["--allow", "describe cluster"]);
    let security = Security::administrator(&node.security_dir)?;
    for (user, group, refusal) in [
        ("ops", None, None),
        ("ops", Some("billing"), Some(ErrorCode::GroupNotAuthorized)),
        ("shop", None, Some(ErrorCode::NotAuthorized)),
        ("shop", Some("billing"), Some(ErrorCode::NotAuthorized)),
    ] {
        let principal = ActForRequest::user(user, Ipv4Addr::LOCALHOST.into());
        let config = ClientConfig::new(node.broker.address());
        let admin =
            Client::connect_for(config, security.clone(), Some(principal), None).await?.admin();
        let (_, response) = admin.describe_history(group).await?.remove(0);
        assert_eq!(response.err().and_then(|error| error.code()), refusal, "{user}, {group:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_and_host_bound_acls_apply_to_an_open_console() -> Result<()> {
    let node = Secured::start(&[("console", "write")])?;
    for topic in ["orders", "salaries"] {
        node.admin.done(&["topic", "create", topic, "--partitions", "1"]);
        node.admin.done(&["produce", topic, "--value", topic]);
    }
    create_user(&node.admin, "shop", &["--produce", "orders", "--allow", "describe cluster"]);
    let administrator = Security::administrator(&node.security_dir)?;
    let client = Client::connect_with(ClientConfig::new(node.broker.address()), administrator);
    let admin = client.await?.admin();
    let read = allow("shop", Operation::Read, (ResourceKind::Topic, "salaries"));
    let rules = vec![Rule { host: SIDECAR.to_string(), ..read }];
    admin.change_access(AccessChanges { add_rules: rules.clone(), ..Default::default() }).await?;

    let elsewhere = node.https().user("shop");
    let allowed = elsewhere.source(SIDECAR);
    let path = "/console/api/records?topic=salaries";
    let original = json!({"topic": "salaries", "partition": 0, "offset": 0});
    let copy = json!({"topic": "orders", "copies": [original]});
    assert_eq!((allowed.status(path)?, elsewhere.status(path)?), (200, 404));
    assert_eq!(allowed.post("records/write", &copy)?.status, 200);
    assert_eq!(elsewhere.post("records/write", &copy)?.status, 403);

    admin.change_access(AccessChanges { remove_rules: rules, ..Default::default() }).await?;
    assert_eq!(allowed.status(path)?, 404);
    assert_eq!(allowed.post("records/write", &copy)?.status, 403);
    let remove_users = vec!["shop".to_owned()];
    admin.change_access(AccessChanges { remove_users, ..Default::default() }).await?;
    assert_eq!(allowed.status("/console/api/topics")?, 401);
    Ok(())
}

#[test]
fn acls_without_a_security_dir_close_the_console() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let (cli, browser) = (Cli::new(&broker), Browser::new(broker.http_address()));
    assert_eq!(browser.status("/console/api/history")?, 200);
    cli.done(&["user", "grant", "ANONYMOUS", "--admin"]);
    cli.done(&["cluster", "enforce-access", "--anyway", "--yes"]);
    let Response { status, body } = browser.send("GET", "/console/api/history", "")?;
    ensure!(status == 403 && body.contains("security_dir"), "{status}: {body}");
    assert_eq!(browser.status("/metrics")?, 200);
    // The command revokes its own right to show the result.
    cli.run(&["user", "revoke", "ANONYMOUS", "--admin"]).says(&["authentication required"]);
    assert_eq!((browser.status("/metrics")?, browser.status("/health/ready")?), (403, 200));
    Ok(())
}

#[test]
fn host_names_are_checked_only_without_a_login() -> Result<()> {
    let node = Secured::start(&[])?;
    create_user(&node.admin, "root", &["--admin"]);
    let path = "/console/api/history";
    for host in ["broker-1.example.com", "tidemark-0.tidemark-nodes.kafka.svc:9644"] {
        assert_eq!(node.https().user("root").host(host).status(path)?, 200, "{host}");
    }

    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(dir.path())?.flag("console-hosts", "Console.example.com");
    let broker = config.flag("advertised-address", "broker-1.example.com:9092").start()?;
    let browser = Browser::new(broker.http_address());
    for host in ["console.example.com", "CONSOLE.example.com.:443", "broker-1.example.com:9644"] {
        assert_eq!(browser.host(host).status(path)?, 200, "{host}");
    }
    // The broker does not verify these credentials, so they must not bypass the host check.
    let Response { status, body } =
        browser.user("root").host("x.example.com").send("GET", path, "")?;
    ensure!(status == 403 && body.contains("console_hosts"), "{status}: {body}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_clusters_certificate_may_act_for_a_user() -> Result<()> {
    let node = Secured::start(&[])?;
    node.admin.done(&["topic", "create", "orders"]);
    create_user(&node.admin, "shop", &[]);
    node.admin.done(&["user", "grant", "CN=shop", "--consume", "orders"]);
    node.admin.done(&["user", "grant", "ANONYMOUS", "--admin"]);
    let address = SIDECAR.into();

    let mut plain = Raw::open(&node.broker)?.introduced()?;
    plain.request(Api::ActFor.number(), &ActForRequest::user("shop", address), &[])?;
    let response: Result<ActForResponse, Failure> =
        plain.read_frame()?.context("EOF")?.message()?;
    assert_eq!(response.map_err(|failure| failure.code), Err(ErrorCode::NotAuthorized));
    plain.expect_close()?;

    let security = Security::administrator(&node.security_dir)?;
    let connect = |user| {
        Client::connect_for(
            ClientConfig::new(node.broker.address()),
            security.clone(),
            Some(user),
            None,
        )
    };
    for (user, topics) in [
        (ActForRequest::user("shop", address), 0),
        (ActForRequest::external("CN=shop", address), 1),
    ] {
        let admin = connect(user).await?.admin();
        assert_eq!(admin.metadata(None).await?.topics.len(), topics);
        let refused = admin.delete_topic("orders", None).await.err().and_then(|error| error.code());
        assert_eq!(refused, Some(ErrorCode::TopicNotAuthorized));
    }
    let mut no_address = ActForRequest::user("shop", address);
    no_address.address = "example.com".to_owned();
    let unnamed = ["", "*", "ANONYMOUS"].map(|name| ActForRequest::external(name, address));
    for user in unnamed.into_iter().chain([ActForRequest::user("nobody", address), no_address]) {
        let outcome = connect(user.clone()).await;
        ensure!(matches!(outcome, Err(ConnectError::LoginRefused { .. })), "{user:?}: {outcome:?}");
    }
    Ok(())
}
