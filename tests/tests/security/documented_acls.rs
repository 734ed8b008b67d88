//! A user with exactly the ACLs that the manual lists for a task completes it, and is denied nothing on the way.

use anyhow::{Result, ensure};
use tidemark_tests::{
    cli::Cli,
    rigs::secured::{administrator, config},
    wait::eventually,
};

/// The ACLs, and the commands that they must allow. Input follows `<`. Later tasks use what earlier ones have made.
type Tasks = &'static [(&'static str, &'static [&'static str])];

/// `docs/design/security.md`, and the pages about operations on the cluster.
const CORE: Tasks = &[
    ("create topic orders", &["topic create orders -p 1"]),
    ("create cluster", &["topic create other -p 1"]),
    ("write topic orders", &["produce orders < 1\n2\n", "topic list", "group list"]),
    ("read topic orders", &["consume orders -e"]),
    (
        "read topic orders, read group billing",
        &["consume orders --group billing -e", "group seek billing orders --to start --yes"],
    ),
    (
        "describe topic orders, describe group billing",
        &["group describe billing", "group lag billing", "group list", "topic describe orders"],
    ),
    ("describe-configs topic orders, describe topic orders", &["topic describe orders --all"]),
    ("delete topic other", &["topic delete other --yes"]),
    (
        "describe cluster",
        &[
            "cluster health",
            "cluster info",
            "broker list",
            "user list",
            "quota list",
            "mirror status",
        ],
    ),
    (
        "alter cluster",
        &[
            "cluster upgrade --yes",
            "cluster balancer --on",
            "audit",
            "user grant ANONYMOUS --consume news",
        ],
    ),
    ("alter-configs cluster", &["cluster defaults --set max_batch_bytes=2MiB"]),
    ("describe-configs cluster", &["cluster defaults"]),
    ("alter cluster", &["consume __tidemark+audit -n 1"]),
    (
        "read topic __tidemark+audit, read group siem",
        &["consume __tidemark+audit --group siem -n 1"],
    ),
];

/// `docs/operations/schema-registry.md`.
const SCHEMAS: Tasks = &[
    ("create topic orders", &["topic create orders -p 1"]),
    (
        "write topic orders",
        &[
            "schema register orders-value - --type avro < \"long\"",
            "produce orders --schema latest < 7",
        ],
    ),
    (
        "describe topic orders",
        &[
            "schema list",
            "schema show orders-value",
            "schema check orders-value - --type avro < \"long\"",
        ],
    ),
    ("read topic orders", &["consume orders --decode -e"]),
    ("alter-configs topic orders", &["schema config orders-value --compatibility full"]),
    ("alter cluster", &["schema config --compatibility none"]),
    ("delete topic orders", &["schema delete orders-value --yes"]),
];

/// `docs/operations/queues.md`. The administrator has failed the first of three jobs.
const QUEUES: Tasks = &[
    ("write topic jobs, describe group mailer", &["produce jobs --delay 1s < 4\n"]),
    ("alter-configs group mailer", &["group alter mailer --lock 1m"]),
    (
        "alter-configs group mailer, write topic dead, read topic jobs",
        &["group alter mailer --dead-letters dead"],
    ),
    (
        "read group mailer, read topic jobs, describe-configs group mailer, read topic dead",
        &["group redrive mailer --yes"],
    ),
    (
        "read group mailer, read topic jobs",
        &[
            "group records mailer",
            "group describe mailer",
            "group skip mailer jobs/0/2 --yes",
            "consume jobs --queue mailer -e",
        ],
    ),
];

fn run(cli: &Cli, task: &str) -> Result<(), String> {
    let (line, input) = task.split_once(" < ").unwrap_or((task, ""));
    let ran = cli.pipe(&line.split(' ').collect::<Vec<_>>(), input.as_bytes());
    if ran.is_done() { Ok(()) } else { Err(ran.describe()) }
}

fn check(tasks: Tasks, prepare: impl FnOnce(&Cli) -> Result<()>) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = config(&dir)?.start()?;
    let admin = administrator(&broker, &dir);
    prepare(&admin)?;
    let mut problems = Vec::new();
    for (number, (acls, commands)) in tasks.iter().enumerate() {
        let user = format!("user{number}");
        let saved = dir.path().join(&user).display().to_string();
        admin.done(&["user", "create", &user, "--save", &saved]);
        let allowed = acls.split(", ").flat_map(|acl| ["--allow", acl]);
        admin.done(&["user", "grant", &user].into_iter().chain(allowed).collect::<Vec<_>>());
        let cli = Cli::new(&broker).variable("TIDEMARK_LOGIN", &format!("{saved}/tidemark.toml"));
        let failed = commands.iter().filter_map(|command| run(&cli, command).err());
        problems.extend(failed.map(|why| format!("with {acls}: {why}")));
    }
    let denied = admin.done(&["audit", "--outcome", "denied", "--no-headers", "-o", "csv"]);
    problems.extend(denied.text().lines().map(str::to_owned));
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

#[test]
fn topics_groups_and_the_cluster() -> Result<()> {
    check(CORE, |_| Ok(()))
}

#[test]
fn schemas() -> Result<()> {
    check(SCHEMAS, |_| Ok(()))
}

#[test]
fn queues() -> Result<()> {
    check(QUEUES, |admin| {
        for task in [
            "topic create jobs -p 1",
            "group alter mailer --attempts 1 --dead-letters dead",
            "produce jobs < 1\n",
            "consume jobs --queue mailer -e --exec false",
            "produce jobs < 2\n3\n",
        ] {
            run(admin, task).map_err(anyhow::Error::msg)?;
        }
        eventually("the dead letter", || Ok(admin.done(&["consume", "dead", "-e"]).text() == "1\n"))
    })
}

#[test]
fn a_writer_that_cannot_see_the_retention_does_not_risk_it() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = config(&dir)?.start()?;
    let admin = administrator(&broker, &dir);
    let saved = dir.path().join("shop").display().to_string();
    admin.done(&["topic", "create", "orders", "--set", "retention_ms=unlimited"]);
    admin.done(&["user", "create", "shop", "--produce", "orders", "--save", &saved]);
    let cli = Cli::new(&broker).variable("TIDEMARK_LOGIN", &format!("{saved}/tidemark.toml"));
    let old = r#"{"value":"v","timestamp":1500000000000}"#;
    let risky = [format!("produce orders --json < {old}"), "produce orders --delay 30d < v".into()];
    for task in &risky {
        assert!(run(&cli, task).is_err_and(|why| why.contains("describe-configs")), "{task}");
    }
    assert_eq!(admin.done(&["consume", "orders", "-e"]).text(), "");
    assert_eq!(run(&cli, &format!("produce orders --json --now < {old}")), Ok(()));
    admin.done(&["user", "grant", "shop", "--allow", "describe-configs topic orders"]);
    for task in &risky {
        assert_eq!(run(&cli, task), Ok(()));
    }
    assert_eq!(run(&cli, "produce orders --check < v"), Ok(()));
    Ok(())
}
