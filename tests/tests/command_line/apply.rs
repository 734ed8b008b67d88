//! `tidemark apply` makes a cluster what files define, and `cluster export` writes such a file.

use std::{fs, path::Path, process::Stdio};

use anyhow::Result;
use serde_json::{Value, json};
use tempfile::TempDir;
use tidemark_checker::random::Random;
use tidemark_tests::{
    cli::{Cli, CommandResult},
    cluster::{self, ClusterConfig},
    isolation::isolated,
    process::{Broker, program},
    rigs::{
        bucket::{done, run},
        secured,
    },
    wait::eventually,
};

use super::bench;

const DRIFT: i32 = 8;
const PASSWORD: &str = "a password from a vault";

/// A secured broker, and a directory for files.
struct Site {
    admin: Cli,
    broker: Broker,
    dir: TempDir,
}

impl Site {
    fn start() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let broker = secured::config(&dir)?.start()?;
        let admin = secured::administrator(&broker, &dir).variable("SECRET", PASSWORD);
        Ok(Self { admin, broker, dir })
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) -> Result<String> {
        let path = self.dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap_or(Path::new("")))?;
        fs::write(&path, text)?;
        Ok(path.display().to_string())
    }

    /// Creates a user with these ACLs, and returns its command line.
    fn user(&self, name: &str, acls: &[&str]) -> Result<Cli> {
        let created = self.admin.done(&["user", "create", name, "--print", "tidemark"]);
        let login = self.write(&format!("{name}.toml"), created.text())?;
        for acl in acls {
            self.admin.done(&["user", "grant", name, "--allow", acl]);
        }
        Ok(Cli::new(&self.broker).variable("TIDEMARK_LOGIN", &login))
    }
}

fn apply(cli: &Cli, text: &str, flags: &str) -> CommandResult {
    let words: Vec<_> = ["apply", "-"].into_iter().chain(flags.split_whitespace()).collect();
    cli.pipe(&words, text.as_bytes())
}

fn export(cli: &Cli) -> String {
    done(cli, "cluster export").text().to_owned()
}

fn avro(fields: u64) -> String {
    let field = |index| json!({"name": format!("f{index}"), "type": "int", "default": 0});
    json!({"type": "record", "name": "R", "fields": (0..fields).map(field).collect::<Value>()})
        .to_string()
}

/// Fills a cluster through the other commands. Some names are words or numbers to YAML.
fn fill(site: &Site, random: &mut Random) -> Result<()> {
    let cli = &site.admin;
    let settings = [
        "retention_ms=36h",
        "retention_ms=86400001",
        "retention_bytes=unlimited",
        "cleanup_policy=compact,delete",
        "segment.bytes=16MiB",
        "unclean_leader_election=true",
        "min.cleanable.dirty.ratio=0.25",
    ];
    if random.one_in(2) {
        done(cli, &format!("cluster defaults --set {} --yes", random.pick(&settings)));
    }
    for topic in ["orders", "no", "null", "007", "1e3", "a.b-c"] {
        if random.one_in(4) {
            continue;
        }
        done(
            cli,
            &format!(
                "topic create {topic} -p {} --set {}",
                random.between(1, 3),
                random.pick(&settings)
            ),
        );
        let versions = random.between(0, 3);
        for _ in 0..versions {
            let file = site.write("schema.avsc", avro(random.between(1, 9)))?;
            done(cli, &format!("schema register {topic}-value {file}"));
        }
        if versions > 0 && random.one_in(3) {
            done(cli, &format!("schema delete {topic}-value --version 1 --yes"));
        }
        if random.one_in(3) {
            done(
                cli,
                &format!(
                    "schema config {topic}-value --mode {}",
                    random.pick(&["readonly", "readwrite"])
                ),
            );
        }
    }
    fill_access(site, random)
}

fn fill_access(site: &Site, random: &mut Random) -> Result<()> {
    let cli = &site.admin;
    let acls = [
        "read topic orders*",
        "write topic *",
        "describe cluster",
        "all group a b: #c",
        "write transactional-id ü",
    ];
    for user in ["shop", "true", "anna@example.com"] {
        cli.done(&["user", "create", user]);
        cli.done(&[
            "user",
            "grant",
            user,
            "--allow",
            random.pick(&acls),
            "--allow",
            random.pick(&acls),
        ]);
        site.write(&format!("passwords/{user}.txt"), PASSWORD)?;
        if random.one_in(2) {
            done(
                cli,
                &format!("quota set --user {user} --produce {}", random.between(1024, 1 << 30)),
            );
        }
    }
    cli.done(&["user", "grant", "CN=billing,O=Acme", "--allow", random.pick(&acls)]);
    done(cli, &format!("quota set --client-id * --consume {}MiB", random.between(1, 99)));
    done(
        cli,
        &format!(
            "group alter jobs --set share.record.lock.duration.ms={}",
            random.between(15_000, 60_000)
        ),
    );
    Ok(())
}

#[test]
fn an_export_applied_to_an_empty_cluster_gives_the_same_export() -> Result<()> {
    for seed in 1..=4 {
        let (source, copy) = (Site::start()?, Site::start()?);
        fill(&source, &mut Random::new(seed))?;
        let exported = export(&source.admin);
        let file = source.write("cluster.yaml", &exported)?;
        done(&source.admin, &format!("apply {file} --prune --dry-run"));
        run(&copy.admin, &format!("apply {file} --dry-run")).exits(DRIFT);
        done(&copy.admin, &format!("apply {file}"));
        assert_eq!(export(&copy.admin), exported, "seed {seed}");
        let second = done(&copy.admin, &format!("apply {file} --prune -o json")).json();
        assert_eq!(second["changes"], json!([]), "seed {seed}");
    }
    Ok(())
}

#[test]
fn a_file_works_as_editors_save_it() -> Result<()> {
    let site = Site::start()?;
    let text = "# Bestellungen für 30 Tage\nanchors: [&month {retention_ms: 30d}]\ntopics:\n  a: {settings: *month} # ours\n  b:\n    \
                settings:\n      <<: *month\nusers:\n  shop: {password: {file: shop.txt}}\n";
    site.write("shop.txt", format!("\u{feff}{PASSWORD}\r\n"))?;
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    done(&site.admin, &format!("apply {}", site.write("windows.yaml", &windows)?));
    let utf16: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for same in [site.write("clean.yaml", text)?, site.write("utf16.yaml", utf16)?] {
        done(&site.admin, &format!("apply {same} --dry-run"));
    }
    assert_eq!(export(&site.admin).matches("retention_ms: 30d").count(), 2);
    tokio::runtime::Runtime::new()?.block_on(tidemark_tests::rigs::users::log_in(
        &site.broker,
        "shop",
        PASSWORD,
    ))?;
    Ok(())
}

#[test]
fn one_invalid_definition_prevents_all_changes() -> Result<()> {
    let site = Site::start()?;
    let before = export(&site.admin);
    for (invalid, words) in [
        ("  z: {settings: {retention_ms: soon}}", &[":3", "soon"][..]),
        ("  z: {replication_factor: 9}", &[":3", "9"]),
        ("users: {shop: {}}", &[":3", "no password"]),
        ("users: {shop: {password: {env: UNSET}}}", &[":3", "UNSET"]),
        ("users: {shop: {password: hunter2hunter2}}", &["line 3", "must not be written"]),
        ("schemas: {z-value: {versions: [{type: avro, text: '{'}]}}", &[":3"]),
        (
            "schemas: {z-value: {versions: [{version: 1, id: 5, type: avro, text: '{'}]}}",
            &["invalid", "not confirmed"],
        ),
        ("groups: {jobs: {share.record.lock.duration.ms: 1}}", &[":3"]),
    ] {
        apply(&site.admin, &format!("topics:\n  a: {{}}\n{invalid}"), "")
            .exits_among(&[1, 2, 4])
            .says(words);
        assert_eq!(export(&site.admin), before, "{invalid}");
    }
    Ok(())
}

#[test]
fn a_code_confirms_only_the_deletion_that_was_shown() -> Result<()> {
    let bench = bench()?;
    let (cli, absent) = (&bench.cli, "topics: {old: {absent: true}, new: {}}");
    done(cli, "topic create old other");
    let code = || {
        apply(cli, absent, "--dry-run -o json").exits(DRIFT).json()["confirmation"]
            .to_string()
            .replace('"', "")
    };
    let stale = code();
    done(cli, "topic delete old --yes");
    done(cli, "topic create old");
    for flags in [String::new(), format!("--confirm {stale}")] {
        apply(cli, absent, &flags).exits(4).says(&["- topic old", "--confirm"]);
        assert_eq!(done(cli, "topic list -o name").text(), "old\nother\n");
    }
    apply(cli, absent, &format!("--confirm {}", code())).exits(0);
    assert_eq!(done(cli, "topic list -o name").text(), "new\nother\n");
    Ok(())
}

#[test]
fn no_code_confirms_a_change_of_an_object_that_was_created_again() -> Result<()> {
    let site = Site::start()?;
    let (cli, first, second) =
        (&site.admin, site.write("1.avsc", avro(1))?, site.write("2.avsc", avro(2))?);
    let topic = "topic create t -p 1;produce t --value v".to_owned();
    for (file, create, delete, again) in [
        (
            "topics: {t: {settings: {retention_ms: 1s}}}",
            topic.clone(),
            "topic delete t --yes",
            topic,
        ),
        (
            "scope: {users: [u]}",
            "user create u".into(),
            "user delete u --yes",
            "user create u".into(),
        ),
        (
            "schemas: {s: {absent: true}}",
            format!("schema register s {first}"),
            "schema delete s --yes;schema delete s --permanent --yes",
            format!("schema register s {second}"),
        ),
    ] {
        let all = |lines: &str| lines.split(';').for_each(|line| drop(done(cli, line)));
        let prune = if file.starts_with("scope") { "--prune" } else { "" };
        all(&create);
        let plan = apply(cli, file, &format!("{prune} --dry-run -o json")).exits(DRIFT).json();
        all(&format!("{delete};{again}"));
        let code = plan["confirmation"].as_str().unwrap_or_default();
        apply(cli, file, &format!("{prune} --confirm {code}")).exits(4).says(&["not confirmed"]);
    }
    Ok(())
}

#[test]
fn no_code_for_defaults_covers_a_topic_that_was_created_again() -> Result<()> {
    let bench = bench()?;
    let (cli, file) = (&bench.cli, "topic_defaults: {retention_ms: 1s}");
    let code = || {
        done(cli, "topic create t -p 1");
        done(cli, "produce t --value v");
        let plan = apply(cli, file, "--dry-run -o json").exits(DRIFT).json();
        done(cli, "topic delete t --yes");
        plan["confirmation"].clone()
    };
    assert_ne!(code(), code());
    Ok(())
}

#[test]
fn a_topic_keeps_accepting_the_dead_letters_of_a_group_in_another_file() -> Result<()> {
    let bench = bench()?;
    let both = "topics: {dead: {settings: {errors.deadletterqueue.group.enable: true}}}\n\
                groups: {jobs: {errors.deadletterqueue.topic.name: dead}}";
    apply(&bench.cli, both, "").exits(0);
    apply(&bench.cli, "topics: {dead: {}}", "").exits(2).says(&["dead letters of jobs"]);
    Ok(())
}

#[test]
fn a_schema_keeps_its_id_or_is_refused() -> Result<()> {
    let bench = bench()?;
    let file = |subject: &str, fields| {
        json!({"schemas": {subject: {"versions": [{"version": 1, "id": 40, "type": "avro", "text": avro(fields)}]}}}).to_string()
    };
    apply(&bench.cli, &file("a-value", 1), "").exits(0);
    let before = export(&bench.cli);
    assert!(before.contains("id: 40"), "{before}");
    for subject in ["a-value", "b-value"] {
        apply(&bench.cli, &file(subject, 2), "").exits(4).says(&["40"]);
    }
    assert_eq!(export(&bench.cli), before);
    Ok(())
}

#[test]
fn pruning_spares_the_caller_and_the_other_team() -> Result<()> {
    let site = Site::start()?;
    let caller =
        site.user("shop-ci", &["alter cluster", "describe cluster"])?.variable("SECRET", PASSWORD);
    for name in ["shop-old", "bank"] {
        site.user(name, &["read topic prices"])?;
        done(&site.admin, &format!("quota set --user {name} --produce 1MiB"));
    }
    let file = "scope: {users: [shop-*], quotas: [shop-*]}\nusers: {shop-web: {password: {env: SECRET}, produce: [orders]}}";
    apply(&caller, file, "--prune").exits(4).says(&["- user shop-old"]);
    apply(&caller, file, "--prune --yes").exits(0);
    assert_eq!(done(&caller, "user list -o name").text(), "bank\nshop-ci\nshop-web\n");
    let described = done(&caller, "user describe").text().to_owned();
    assert!(
        described.contains("prices")
            && described.contains("1MiB")
            && !described.contains("shop-old"),
        "{described}"
    );
    apply(&caller, file, "--prune --dry-run").exits(0);
    Ok(())
}

#[test]
fn rights_on_a_prefix_suffice_for_that_prefix() -> Result<()> {
    let site = Site::start()?;
    done(&site.admin, "topic create bank");
    let team = site.user("team", &["all topic shop.*", "all group shop.*"])?;
    let file = |retention: &str, topic: &str| {
        json!({
            "topics": {topic: {"settings": {"retention_ms": retention}}},
            "schemas": {"shop.orders-value": {"settings": {"compatibility": "full"}, "versions": [{"type": "avro", "text": avro(1)}]}},
            "groups": {"shop.jobs": {"share.record.lock.duration.ms": "45s"}},
        })
        .to_string()
    };
    let before = export(&site.admin);
    apply(&team, &file("1d", "loans"), "").exits(1);
    assert_eq!(export(&site.admin), before);
    for retention in ["1d", "2d"] {
        apply(&team, &file(retention, "shop.orders"), "").exits(0);
        apply(&team, &file(retention, "shop.orders"), "--dry-run").exits(0);
    }
    let own = run(&team, "cluster export").exits(7).text().to_owned();
    assert!(own.contains("45s") && own.contains("2d") && !own.contains("bank"), "{own}");
    Ok(())
}

#[test]
fn what_the_caller_cannot_see_does_not_count_as_gone() -> Result<()> {
    let site = Site::start()?;
    let all = json!({
        "topics": {"orders": {}},
        "schemas": {"orders-value": {"versions": [{"type": "avro", "text": avro(1)}]}},
        "groups": {"emails": {"share.record.lock.duration.ms": "45s"}},
    });
    apply(&site.admin, &all.to_string(), "").exits(0);
    let team = site.user("team", &["all topic shop.*", "all group shop.*"])?;
    for file in [
        "topics: {NAME: {absent: true}}",
        "schemas: {NAME-value: {absent: true}}",
        "schemas: {NAME-value: {}}",
        "groups: {NAME: {}}",
    ] {
        let hidden = if file.starts_with("groups") { "emails" } else { "orders" };
        apply(&team, &file.replace("NAME", hidden), "--yes").exits(1).says(&["ACL"]);
        apply(&team, &file.replace("NAME", "shop.gone"), "--dry-run").exits(0);
    }
    Ok(())
}

#[test]
fn a_denial_outlives_its_user_unless_it_is_in_the_scope() -> Result<()> {
    let site = Site::start()?;
    let user = "users: {shop: {password: {env: SECRET}, allow: [read topic a], deny: [read topic secret]}}";
    for (scope, acls) in [
        ("{users: [shop]}", "shop deny read topic secret *\n"),
        ("{users: [shop], denials: [shop]}", ""),
    ] {
        apply(&site.admin, user, "").exits(0);
        apply(&site.admin, &format!("scope: {scope}"), "--prune --yes").exits(0);
        assert_eq!(done(&site.admin, "user list -o name").text(), "");
        assert_eq!(done(&site.admin, "user describe -o name").text(), acls);
    }
    Ok(())
}

#[test]
fn the_registry_refuses_nothing_halfway() -> Result<()> {
    let bench = bench()?;
    let cli = &bench.cli;
    let version = |text: &str| json!({"type": "avro", "text": text});
    let referrer = json!({"type": "avro", "text": r#"["R"]"#, "references": [{"name": "R", "subject": "a", "version": 1}]});
    let file = |schemas: Value| json!({"schemas": schemas}).to_string();
    let locked =
        |mode, fields| json!({"settings": {"mode": mode}, "versions": [version(&avro(fields))]});
    let first = json!({"a": {"versions": [version(&avro(1))]}, "b": {"versions": [referrer]}, "locked": locked("readonly", 1)});
    apply(cli, &file(first), "").exits(0);
    let before = export(cli);
    assert!(before.contains("mode: readonly"), "{before}");
    let string = |level| json!({"a": {"settings": {"compatibility": level}, "versions": [version(r#""string""#)]}});
    for (refused, words) in [
        (
            json!({"c": {"versions": [version(&avro(1))]}, "locked": locked("readonly", 2)}),
            "READONLY",
        ),
        (string("full"), "incompatible"),
        (json!({"a": {"absent": true}}), "b refers to"),
        (
            json!({"a": {"absent": true}, "b": {"absent": true}, "c": {"versions": [referrer]}}),
            "c refers to",
        ),
    ] {
        apply(cli, &file(refused), "--yes").exits(4).says(&[words]);
        assert_eq!(export(cli), before);
    }
    let both_absent = json!({"a": {"absent": true}, "b": {"absent": true}});
    for accepted in [json!({"locked": locked("readwrite", 2)}), string("none"), both_absent] {
        apply(cli, &file(accepted.clone()), "--yes").exits(0);
        apply(cli, &file(accepted), "--dry-run").exits(0);
    }
    Ok(())
}

#[test]
fn a_repetition_completes_a_run_after_a_kill() -> Result<()> {
    const TOPICS: usize = 150;
    let dir = tempfile::tempdir()?;
    let topics = (0..TOPICS)
        .map(|index| (format!("t{index}"), json!({"partitions": 1, "replication_factor": 2})));
    let file = dir.path().join("cluster.json");
    let quotas = json!([{"client_id": "*", "produce": "1MiB"}]);
    fs::write(&file, json!({"topics": topics.collect::<Value>(), "quotas": quotas}).to_string())?;
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let (cli, brokers) = (cluster.cli(), cluster.bootstrap().join(","));
        let count = || done(&cli, "topic list -o name").text().lines().count();
        let begin = || {
            let before = count();
            let mut command = isolated(program("tidemark"));
            let child =
                command.args(["-b", &brokers, "apply"]).arg(&file).stdout(Stdio::null()).spawn()?;
            eventually("a topic is created", || Ok(before == TOPICS || count() > before))?;
            anyhow::Ok(child)
        };
        let mut killed = begin()?;
        killed.kill()?;
        killed.wait()?;
        let mut disturbed = begin()?;
        let controller = cluster.await_controller(None)?;
        cluster.kill(controller)?;
        cluster.start_node(controller)?;
        disturbed.wait()?;
        cluster.await_controller(None)?;
        done(&cli, &format!("apply {}", file.display()));
        done(&cli, &format!("apply {} --dry-run", file.display()));
        assert_eq!(count(), TOPICS);
        Ok(())
    })
}
