//! Walks every command and route that gives a verdict or waits for one. Its user sees only some topics
//! and groups, and one broker does not respond although it is not fenced. Each must tell the truth, or say
//! that it does not know.

use std::{collections::BTreeSet, thread};

use anyhow::{Result, ensure};
use serde_json::Value;
use tidemark_tests::{
    cli::{Cli, CommandResult},
    cluster::{self, Cluster, ClusterConfig},
    repository::read,
};

use super::console_acls::{Browser, PASSWORD};

/// Each must fail, or else print these words. Words of `-` match nothing.
const COMMANDS: &[(&str, &str)] = &[
    ("audit", "incomplete"),
    ("broker describe 3", "-"),
    ("broker drain 3 --yes --no-wait", "moving"),
    ("bucket status --sync", "-"),
    ("cluster health", "-"),
    ("cluster health --deep --wait 1s", "-"),
    ("group describe payroll", "unknown"),
    ("group lag payroll --wait 1s", "-"),
    ("group list", "-"),
    ("partition describe orders/0", "unknown"),
    ("topic describe orders", "orders/0 is unknown"),
    ("topic list", "unknown"),
    ("topic trim orders --before end --yes", "-"),
    ("txn hanging", "-"),
    ("txn list", "-"),
];

/// These report only the outcome of their own request, or show the metadata, a bucket or local files.
const OTHER_COMMANDS: &str = "access, apply, bench, broker list, broker remove, broker undrain, \
    bucket check, bucket clean, \
    bucket list, bucket verify, cluster add-controller, cluster balancer, cluster defaults, \
    cluster enforce-access, cluster export, cluster info, cluster quorum, cluster remove-controller, cluster restore, \
    cluster secure, cluster upgrade, completion, consume, group alter, group delete, group history, \
    group kick, group records, group redrive, group seek, group skip, group undo, mirror alter, mirror check, \
    mirror accept, mirror failback, \
    mirror delete, mirror promote, mirror resync, mirror start, mirror status, mirror verify, \
    partition balance, partition elect, partition list, partition move, partition transfer-leader, produce, \
    profile, quota, schema, topic add-partitions, topic alter, topic copy, topic create, topic delete, \
    topic export, topic import, topic restore, txn abort, txn describe, up, user, version";

/// Each must fail, or else have this in its body.
const ROUTES: &[(&str, &str)] = &[
    ("/console/api/audit?last_ms=60000", "node 3 may be missing"),
    ("/console/api/cluster", r#""is_healthy":false"#),
    ("/console/api/group?name=payroll", r#""is_partial":true"#),
    ("/console/api/groups", r#""is_complete":false"#),
    ("/console/api/topic/groups?name=orders", r#""is_complete":false"#),
    ("/console/api/topics/figures?topics=orders", "{}"),
    ("/v1/groups", "-"),
    ("/v1/groups/payroll", r#""partial":true"#),
];

const OTHER_ROUTES: &str = "access/acls access/quotas access/topic access/users commit group/lag \
    group/queue group/redrive group/seek group/undo groups/payroll/seek history queues/payroll/acknowledge \
    queues/payroll/receive record records records/download records/new records/write subject subject/diff subject/version \
    subjects topic topic/add-partitions topic/alter topic/create topic/delete topic/known-settings \
    topic/loss topics topics/orders topics/orders/records";

fn run(cli: &Cli, line: &str) -> CommandResult {
    cli.run(&line.split_whitespace().collect::<Vec<_>>())
}

/// The commands below `parent` that are in neither list.
fn unlisted_commands(parent: &str) -> Vec<String> {
    let is_walked = COMMANDS.iter().any(|(line, _)| line.starts_with(parent));
    if OTHER_COMMANDS.split(", ").any(|it| it == parent) || parent.ends_with("help") {
        return Vec::new();
    }
    let help = run(&Cli::at(""), &format!("{parent} --help"));
    let Some((_, listed)) = help.exits(0).text().split_once("Commands:\n") else {
        return if is_walked { Vec::new() } else { vec![parent.to_owned()] };
    };
    let lines = listed.lines().take_while(|it| !it.is_empty()).filter(|it| !it.starts_with("   "));
    let names = lines.filter_map(|line| line.split_whitespace().next());
    names.flat_map(|name| unlisted_commands(format!("{parent} {name}").trim())).collect()
}

#[test]
fn every_command_and_route_is_walked_or_gives_no_verdict() -> Result<()> {
    assert_eq!(unlisted_commands(""), [""; 0]);
    let console = read("broker/http/console/src/lib.rs");
    let api: Value = serde_json::from_str(&read("broker/http/gateway/spec/openapi.json"))?;
    let paths = api["paths"].as_object().into_iter().flatten().map(|(path, _)| path.as_str());
    let short = |path: &str| {
        let path = path.strip_prefix("/console/api/").or(path.strip_prefix("/v1/"))?;
        Some(path.split('?').next()?.replace("{topic}", "orders").replace("{group}", "payroll"))
    };
    let all: BTreeSet<_> = console.split('"').chain(paths).filter_map(short).collect();
    let walked = ROUTES.iter().filter_map(|(path, _)| short(path));
    assert_eq!(all, walked.chain(OTHER_ROUTES.split(' ').map(str::to_owned)).collect());
    Ok(())
}

/// Broker 3 has the only replicas of a visible and a hidden topic. A group has read part of each.
fn prepare(admin: &Cli, login_dir: &str) {
    let create = ["user", "create", "operator", "--password", "--save", login_dir];
    admin.pipe(&create, PASSWORD.as_bytes()).exits(0);
    for right in [
        "alter cluster",
        "describe group payroll",
        "all topic orders",
        "read topic __tidemark+audit",
    ] {
        admin.done(&["user", "grant", "operator", "--allow", right]);
    }
    for topic in ["orders", "salaries"] {
        run(admin, &format!("topic create {topic} -p 1 -r 1")).exits(0);
        run(admin, &format!("partition move {topic} --to 3 --yes")).exits(0);
        admin.pipe(&["produce", topic], b"1\n2\n").exits(0);
        run(admin, &format!("consume {topic} --group payroll -n 1")).exits(0);
    }
    run(admin, "partition move __groups --to 2,3 --yes").exits(0);
}

fn walk(cluster: &Cluster, browser: &Browser, login: &str) -> Result<Vec<String>> {
    let cli = &Cli::new(cluster.broker(2)?).variable("TIDEMARK_LOGIN", login);
    let data_port = cluster.broker(2)?.address().parse()?;
    let judge = |what: &str, words: &str, has_succeeded: bool, text: &str| {
        let is_admitted = !has_succeeded || (words != "-" && text.contains(words));
        // The readers of the audit log may see all names.
        let is_leak = text.contains("salaries") && !what.contains("audit");
        (!is_admitted || is_leak).then(|| format!("{what}: {text}"))
    };
    thread::scope(|scope| {
        let commands = COMMANDS.iter().map(|(line, words)| {
            scope.spawn(move || {
                let ran = run(cli, &format!("{line} --timeout 5s"));
                // A usage error or a missing name would prove nothing.
                ran.exits_among(&[0, 1, 4, 5, 6, 7]);
                Ok(judge(line, words, ran.is_done(), &ran.describe()))
            })
        });
        let routes = ROUTES.iter().map(|(path, words)| {
            scope.spawn(move || {
                let browser =
                    if path.starts_with("/v1") { &browser.at(data_port) } else { browser };
                let response = browser.send("GET", path, "")?;
                ensure!(response.status / 100 != 4, "{path}: {}", response.body);
                Ok(judge(path, words, response.status == 200, &response.body))
            })
        });
        let walking: Vec<_> = commands.chain(routes).collect();
        walking.into_iter().filter_map(|it| it.join().expect("it has run").transpose()).collect()
    })
}

#[test]
fn no_verdict_is_good_for_lack_of_evidence() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let [secure, saved, bucket] =
        ["secure", "operator", "bucket"].map(|it| dir.path().join(it).display().to_string());
    std::fs::create_dir(&bucket)?;
    Cli::at("").done(&["cluster", "secure", &secure]);
    let config = ClusterConfig::apart(1, 2).flag("broker-session-timeout", "5m");
    let config = config.flag("bucket-url", &format!("file://{bucket}"));
    cluster::with(config.secured(secure.as_ref())?, |cluster| {
        prepare(&Cli::new(cluster.broker(2)?).variable("TIDEMARK_SECURITY_DIR", &secure), &saved);
        let browser = Browser::new(cluster.broker(2)?.http_address());
        let browser = browser.https(secure.as_ref()).user("operator");
        cluster.pause(3)?;
        let untrue = walk(cluster, &browser, &format!("{saved}/tidemark.toml"))?;
        ensure!(untrue.is_empty(), "{}", untrue.join("\n\n"));
        cluster.resume(3)
    })
}
