//! The administration of topics through the console's API, and the level that each route needs.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use tidemark_tests::{
    cli::Cli,
    http::Response,
    process::{Broker, BrokerConfig},
};

use super::console_acls::{Browser, Secured, create_user};

const LEVELS: [&str; 5] = ["off", "overview", "read", "write", "admin"];
/// The routes that each level adds.
const ROUTES: [&str; 5] = [
    "",
    "cluster history topics topics/figures topic topic/groups groups group group/queue group/lag \
     subjects subject subject/version subject/diff access/users access/acls access/quotas \
     access/topic audit",
    "records records/download records/new record",
    "records/write group/redrive group/seek group/undo",
    "topic/known-settings topic/create topic/alter topic/add-partitions topic/loss topic/delete",
];

/// A node without authentication.
struct Open {
    cli: Cli,
    browser: Browser,
    _broker: Broker,
    _dir: TempDir,
}

impl Open {
    fn start(level: &str) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let broker = BrokerConfig::new(dir.path())?.flag("console", level).start()?;
        let (cli, browser) = (Cli::new(&broker), Browser::new(broker.http_address()));
        Ok(Self { cli, browser, _broker: broker, _dir: dir })
    }
}

/// A topic as a page names it in a change.
fn load(browser: &Browser, name: &str) -> Result<Value> {
    Ok(json!({"name": name, "id": browser.api(&format!("topic?name={name}"))?["id"]}))
}

/// Adds its own preview to a request.
fn confirmed(browser: &Browser, path: &str, mut request: Value) -> Result<Value> {
    let Response { status, body } = browser.post(path, &request)?;
    ensure!(status == 200, "{path}: {status} {body}");
    request["confirmed"] = serde_json::from_str(&body)?;
    Ok(request)
}

#[track_caller]
fn assert_refused(response: &Response, status: u16, words: &str) {
    assert!(response.status == status && response.body.contains(words), "{response:?}");
}

#[test]
fn every_route_exists_only_from_its_level_on() -> Result<()> {
    let source = include_str!("../../../broker/http/console/src/lib.rs");
    let routed = source.split("\"/console/api/").skip(1).filter_map(|it| it.split('"').next());
    let listed: BTreeSet<_> = ROUTES.iter().flat_map(|it| it.split_whitespace()).collect();
    assert_eq!(routed.collect::<BTreeSet<_>>(), listed, "give each route its level in `ROUTES`");
    // On a loopback address, `auto` means `read`.
    for (rank, level) in LEVELS.into_iter().enumerate().chain([(2, "auto")]) {
        let node = Open::start(level)?;
        for (needed, routes) in ROUTES.iter().enumerate() {
            for route in routes.split_whitespace() {
                let get = node.browser.send("GET", &format!("/console/api/{route}"), "")?.status;
                let post = node.browser.post(route, &json!({}))?.status;
                assert_eq!(
                    [get, post] == [404; 2],
                    rank < needed,
                    "{route} at {level}: {get} {post}"
                );
            }
        }
    }
    Ok(())
}

#[test]
fn other_sites_and_host_names_change_nothing() -> Result<()> {
    let node = Open::start("admin")?;
    node.cli.done(&["topic", "create", "orders"]);
    let delete = json!({"topic": load(&node.browser, "orders")?, "typed_name": "orders"});
    let rebound = node.browser.host("other.example:9644");
    assert_refused(&rebound.post("topic/delete", &delete)?, 403, "DNS rebinding");
    for site in ["cross-site", "same-site"] {
        let foreign = node.browser.header(&format!("Sec-Fetch-Site: {site}"));
        assert_refused(&foreign.post("topic/delete", &delete)?, 403, "another site");
    }
    let form = node.browser.send("POST", "/console/api/topic/delete", &delete.to_string())?;
    assert_refused(&form, 403, "x-tidemark-console");
    assert_eq!(node.browser.post("topic/delete", &delete)?.status, 200);
    Ok(())
}

#[test]
fn a_deletion_needs_the_name_and_no_change_reaches_a_newer_topic() -> Result<()> {
    let node = Open::start("admin")?;
    let Open { cli, browser, .. } = &node;
    cli.done(&["topic", "create", "orders", "--partitions", "1"]);
    let topic = load(browser, "orders")?;
    let misspelled = json!({"topic": topic, "typed_name": "Orders"});
    assert_refused(&browser.post("topic/delete", &misspelled)?, 400, "type its name");
    let alter = json!({"topic": topic, "set": ["retention_ms=1h"], "unset": []});
    let grow = json!({"topic": topic, "total": 2});
    let stale = [
        ("topic/delete", json!({"topic": topic, "typed_name": "orders"})),
        ("topic/alter", confirmed(browser, "topic/alter", alter)?),
        ("topic/add-partitions", confirmed(browser, "topic/add-partitions", grow)?),
    ];
    cli.done(&["topic", "delete", "orders", "--yes"]);
    cli.done(&["topic", "create", "orders", "--partitions", "1"]);
    let before = browser.api("topic?name=orders")?;
    for (path, request) in stale {
        assert_refused(&browser.post(path, &request)?, 409, "already been deleted");
    }
    assert_eq!(browser.api("topic?name=orders")?, before);
    Ok(())
}

#[test]
fn a_change_is_made_only_with_the_warnings_that_were_shown() -> Result<()> {
    let node = Open::start("admin")?;
    let Open { cli, browser, .. } = &node;
    cli.done(&["topic", "create", "orders", "--set", "retention_ms=1d"]);
    let request =
        json!({"topic": load(browser, "orders")?, "set": ["retention.ms=2d"], "unset": []});
    let raising = confirmed(browser, "topic/alter", request.clone())?;
    assert_eq!(raising["confirmed"]["warnings"], json!([]));
    cli.done(&["topic", "alter", "orders", "--set", "retention_ms=30d"]);
    assert_refused(&browser.post("topic/alter", &raising)?, 409, "preview again");
    let lowering = confirmed(browser, "topic/alter", request)?;
    assert_eq!(lowering["confirmed"]["warnings"], json!(["records older than 2d are deleted"]));
    assert_eq!(lowering["confirmed"]["changes"][0]["before"], "2592000000");
    assert_eq!(browser.post("topic/alter", &lowering)?.status, 200);
    assert_eq!(browser.api("topics")?[0]["retention"], "172800000");
    Ok(())
}

#[test]
fn a_change_needs_consent_once_the_topic_has_records() -> Result<()> {
    let node = Open::start("admin")?;
    let Open { cli, browser, .. } = &node;
    cli.done(&["topic", "create", "carts", "-p", "1", "--set", "cleanup_policy=compact,delete"]);
    let topic = load(browser, "carts")?;
    let mut previews = Vec::new();
    for (path, request) in [
        ("topic/alter", json!({"topic": topic, "set": ["retention_ms=1s"], "unset": []})),
        ("topic/add-partitions", json!({"topic": topic, "total": 2})),
    ] {
        let harmless = confirmed(browser, path, request.clone())?;
        assert_eq!(harmless["confirmed"]["needs_consent"], false);
        previews.push((path, request, harmless));
    }
    cli.done(&["produce", "carts", "--key", "alice", "--value", "tea"]);
    for (path, request, harmless) in previews {
        assert_refused(&browser.post(path, &harmless)?, 409, "preview again");
        assert_eq!(confirmed(browser, path, request)?["confirmed"]["needs_consent"], true);
    }
    let months = json!({"topic": topic, "set": ["retention_ms=6M"], "unset": []});
    assert_refused(&browser.post("topic/alter", &months)?, 400, "minutes or months");
    Ok(())
}

#[test]
fn refusals_are_those_of_the_command_line() -> Result<()> {
    let node = Open::start("admin")?;
    let Open { cli, browser, .. } = &node;
    cli.done(&["topic", "create", "orders", "--partitions", "2"]);
    // The first group creates the internal topic.
    cli.pipe(&["produce", "orders"], b"one\n").exits(0);
    cli.done(&["consume", "orders", "--group", "billing", "-n", "1"]);
    let (orders, groups) = (load(browser, "orders")?, load(browser, "__groups")?);
    let alter = |set: &[&str], unset: &[&str]| json!({"topic": orders, "set": set, "unset": unset});
    let cases = [
        ("create a/b", json!({"name": "a/b", "set": []})),
        ("create orders", json!({"name": "orders", "set": []})),
        ("create __groups", json!({"name": "__groups", "set": []})),
        ("create wide -r 9", json!({"name": "wide", "replication_factor": 9, "set": []})),
        ("alter orders -s retention=1d", alter(&["retention=1d"], &[])),
        ("alter orders -s retention_ms=soon", alter(&["retention_ms=soon"], &[])),
        ("alter orders -s a.b=1 -s a_b=2", alter(&["a.b=1", "a_b=2"], &[])),
        ("alter orders -s segment_ms=1d -u segment_ms", alter(&["segment_ms=1d"], &["segment_ms"])),
        ("add-partitions orders --total 2", json!({"topic": orders, "total": 2})),
        ("add-partitions __groups --total 999", json!({"topic": groups, "total": 999})),
        (
            "alter __groups --set cleanup_policy=delete",
            json!({"topic": groups, "set": ["cleanup_policy=delete"], "unset": []}),
        ),
        (
            "alter __groups --unset cleanup_policy",
            json!({"topic": groups, "set": [], "unset": ["cleanup_policy"]}),
        ),
        (
            "alter __groups --set copy_to_bucket=false",
            json!({"topic": groups, "set": ["copy_to_bucket=false"], "unset": []}),
        ),
        (
            "alter __groups --set max_batch_bytes=1KiB",
            json!({"topic": groups, "set": ["max_batch_bytes=1KiB"], "unset": []}),
        ),
        ("delete __groups --yes", json!({"topic": groups, "typed_name": "__groups"})),
    ];
    for (line, request) in cases {
        let words: Vec<_> = ["topic"].into_iter().chain(line.split(' ')).collect();
        let response = browser.post(&format!("topic/{}", words[1]), &request)?;
        let body: Value = serde_json::from_str(&response.body)?;
        assert_eq!(body["is_indeterminate"], false, "{line}: {body}");
        // The console appends the name of a broker's error code.
        let error = body["error"].as_str().expect("an error");
        let message = error.rsplit_once(" (").map_or(error, |(message, _)| message);
        assert!(!cli.run(&words).says(&[message]).is_done(), "{line}");
    }
    Ok(())
}

#[test]
fn changes_need_the_users_acls_and_are_audited() -> Result<()> {
    let node = Secured::start(&[("console", "admin")])?;
    create_user(&node.admin, "ann", &["--admin"]);
    create_user(&node.admin, "bob", &["--consume", "orders"]);
    let (ann, bob) = (node.https().user("ann"), node.https().user("bob"));
    let attempt = |path: &str, request: &Value| {
        assert_eq!(node.https().post(path, request)?.status, 401, "{path}");
        assert_refused(&bob.post(path, request)?, 403, "bob");
        let response = ann.post(path, request)?;
        ensure!(response.status == 200, "{path}: {response:?}");
        Ok(())
    };
    let change = |path, request| attempt(path, &confirmed(&ann, path, request)?);
    change("topic/create", json!({"name": "orders", "partitions": 1, "set": []}))?;
    let topic = load(&ann, "orders")?;
    change("topic/alter", json!({"topic": topic, "set": ["retention_ms=1d"], "unset": []}))?;
    change("topic/add-partitions", json!({"topic": topic, "total": 2}))?;
    attempt("topic/delete", &json!({"topic": topic, "typed_name": "orders"}))?;

    let found = ann.api("audit?last_ms=3600000&resource=orders&action=topic")?;
    let events = found["events"]["rows"].as_array().expect("a page of events").iter().map(|it| {
        assert_eq!(it["actor"]["protocol"], "console", "{it}");
        format!("{} {} {}", it["action"], it["actor"]["user"], it["outcome"]).replace('"', "")
    });
    let mut events: Vec<_> = events.collect();
    events.sort();
    let expected = ["add-partitions", "configure", "create", "delete"]
        .map(|it| [format!("topic.{it} ann success"), format!("topic.{it} bob denied")]);
    assert_eq!(events, expected.concat());
    Ok(())
}
