//! What blocks an adoption and a fail-back.

use anyhow::{Context as _, Result};
use serde_json::Value;
use tidemark_client::AccessChanges;
use tidemark_protocol::messages::{Operation, Pattern, Permission, ResourceKind, Rule};
use tidemark_tests::{
    cli::Cli,
    rigs::bucket::{done, produce, records},
    wait::eventually,
};

use super::{assert_blocked, assert_promotion_blocked, assert_serves, with_orders};
use crate::mirror::{all, await_last, await_problem, joined, may_write, next_of};

/// Promotes `west`, which then gets the records 11 to 19. The barrier has taken offset 10.
fn move_west(new: &Cli, flags: &str) {
    done(new, format!("mirror start east {flags}").trim_end());
    done(new, "mirror promote east");
    produce(new, "orders", 11..20);
}

/// The records in the file that an entry of a report names.
fn exported(cli: &Cli, entry: &Value) -> Result<String> {
    done(cli, &format!("topic import {} exported", entry["file"].as_str().context("no file")?));
    Ok(all(cli, "exported"))
}

#[test]
fn older_records_that_only_this_cluster_has() -> Result<()> {
    with_orders(|east, west| {
        let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
        move_west(&new, "");
        // The settings are equal, as they are once a lowered retention has been raised again.
        done(&new, "topic trim orders --before 3 --yes");
        let advice = ["orders: ", "3 older records", "--export-dir", "topic trim"];
        for command in
            ["failback west --dry-run", "failback west --yes", "start west --adopt --yes"]
        {
            assert_blocked(&old, &format!("mirror {command}"), &advice);
        }
        assert_eq!(all(&old, "orders"), records(0..10));

        done(&new, "topic alter orders --set retention_ms=30d --yes");
        let fail_back = format!("mirror failback west --export-dir {}", dir.path().display());
        let listed =
            done(&old, &format!("{fail_back} --dry-run -o json")).json()["warnings"].to_string();
        assert!(
            listed.contains("3 older records") && listed.contains("retention_ms changes"),
            "{listed}"
        );
        assert_eq!(std::fs::read_dir(&dir)?.count(), 0);
        let report = done(&old, &format!("{fail_back} --yes -o json")).json();
        assert_eq!(exported(&old, &report["saved"][0])?, records(0..3));
        assert_serves(&old, &joined(&[3..10, 11..20]), &[]);
        Ok(())
    })
}

#[test]
fn a_plain_adoption_saves_older_records_too() -> Result<()> {
    with_orders(|east, west| {
        let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
        move_west(&new, "");
        done(&new, "topic trim orders --before 3 --yes");
        done(&old, "topic trim orders --before 3 --yes");
        done(&old, "mirror check west --adopt");
        done(&new, "topic trim orders --before 4 --yes");
        let adopt =
            format!("mirror start west --adopt --export-dir {} -o json", dir.path().display());
        assert_eq!(exported(&old, &done(&old, &adopt).json()["saved"][0])?, records(3..4));
        done(&old, "mirror promote west");
        assert_serves(&old, &joined(&[4..10, 11..20]), &[]);
        Ok(())
    })
}

#[test]
fn history_that_the_settings_of_the_source_would_delete() -> Result<()> {
    for setting in ["cleanup_policy=compact", "retention_bytes=1GiB", "retention_ms=1ms"] {
        with_orders(|east, west| {
            let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
            move_west(&new, "");
            done(&new, &format!("topic alter orders --set {setting} --yes"));
            assert_blocked(
                &old,
                "mirror failback west --yes",
                &["10 older records", "--export-dir"],
            );
            let adopt =
                format!("mirror start west --adopt --export-dir {} -o json", dir.path().display());
            assert_eq!(exported(&old, &done(&old, &adopt).json()["saved"][0])?, records(0..10));
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn groups_that_are_further_here() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        done(&old, "group seek reports orders --to 2 --yes");
        done(&old, "consume orders --queue mailer -n 1");
        move_west(&new, "");
        done(&old, "group seek reports orders --to 7 --yes");
        done(&old, "consume orders --queue mailer -n 3");
        for flag in ["--dry-run", "--yes"] {
            let advice = ["\"mailer\", \"reports\" is further here", "group seek", "group delete"];
            assert_blocked(&old, &format!("mirror failback west {flag}"), &advice);
        }
        done(&new, "group seek reports orders --to 7 --yes");
        done(&old, "group delete mailer --yes");
        done(&old, "mirror failback west --yes");
        assert_eq!(next_of(&old, "reports"), records(7..8));
        assert_eq!(done(&old, "consume orders --queue mailer -n 1").text(), records(1..2));
        assert_blocked(&old, "mirror failback west --no-promote --yes", &["the one in use"]);
        assert_serves(&old, &joined(&[0..10, 11..20]), &[]);
        Ok(())
    })
}

#[test]
fn a_group_that_runs_at_the_source_or_has_read_a_diverged_tail_blocks_nothing() -> Result<()> {
    with_orders(|east, west| {
        let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
        produce(&old, "prices", 0..5);
        for line in ["reports orders --to 10", "live prices --to 1"] {
            done(&old, &format!("group seek {line} --yes"));
        }
        move_west(&new, "");
        produce(&old, "orders", 50..55);
        for line in ["reports orders --to 15", "live prices --to 4"] {
            done(&old, &format!("group seek {line} --yes"));
        }
        done(&new, "topic create idle");
        let member = new.command(&["consume", "idle", "--group", "live", "-n", "1"]).spawn()?;
        eventually("the member", || {
            Ok(done(&new, "group list -o json").json()["groups"][1]["members"] == 1)
        })?;
        done(
            &old,
            &format!(
                "mirror failback west --export-dir {} --no-promote --yes",
                dir.path().display()
            ),
        );
        produce(&new, "idle", 0..1);
        assert!(member.wait_with_output()?.status.success());
        done(&old, "mirror failback west --yes");
        assert_eq!(next_of(&old, "reports"), records(11..12));
        Ok(())
    })
}

#[test]
fn the_fence_of_the_first_promotion() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        let fence = vec![Rule {
            resource: ResourceKind::Topic,
            pattern: Pattern::Literal,
            name: "orders".to_owned(),
            user: "shop".to_owned(),
            host: "*".to_owned(),
            operation: Operation::Write,
            permission: Permission::Deny,
        }];
        let change = |changes| east.ask(async |admin| Ok(admin.change_access(changes).await?));
        done(&old, "user grant shop --token --produce orders");
        done(&new, "mirror start east --access --allow-open");
        eventually("the ACLs", || Ok(may_write(&new, "shop")))?;
        change(AccessChanges { add_rules: fence.clone(), ..AccessChanges::default() })?;
        done(&new, "mirror promote east --restore-writes shop");
        let fail_back = "mirror failback west --allow-open --restore-writes shop";
        for flag in ["--dry-run", "--yes"] {
            assert_blocked(&old, &format!("{fail_back} {flag}"), &["deny \"shop\"", "remove them"]);
        }
        change(AccessChanges { remove_rules: fence, ..AccessChanges::default() })?;
        done(&old, &format!("{fail_back} --yes"));
        assert_serves(&old, &records(0..10), &["shop"]);
        Ok(())
    })
}

#[test]
fn a_source_that_was_not_promoted() -> Result<()> {
    with_orders(|east, west| {
        let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
        // The applications have moved without a mirror, so no cluster has a record of it.
        done(&new, "topic create orders -p 1");
        done(&new, "produce orders --value stale");
        let fail_back = format!("mirror failback east --export-dir {}", dir.path().display());
        for flag in ["--dry-run", "--yes"] {
            assert_blocked(&new, &format!("{fail_back} {flag}"), &["mirror start east --adopt"]);
        }
        done(&new, "mirror start east --adopt");
        let report = done(&new, &format!("{fail_back} --yes -o json")).json();
        assert_eq!(exported(&old, &report["replaced"][0])?, "stale\n");
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

#[test]
fn a_diverged_topic() -> Result<()> {
    with_orders(|east, west| {
        let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
        move_west(&new, "");
        produce(&old, "orders", 50..52);
        let assert_refused = || {
            for flag in ["--dry-run", "--yes"] {
                assert_blocked(
                    &old,
                    &format!("mirror failback west {flag}"),
                    &["orders: ", "--export-dir"],
                );
            }
        };
        assert_refused();
        done(&old, "mirror start west --adopt");
        await_problem(&old, "orders/0 has stopped")?;
        assert_refused();
        let fail_back =
            format!("mirror failback west --export-dir {} --yes -o json", dir.path().display());
        assert_eq!(exported(&old, &done(&old, &fail_back).json()["replaced"][0])?, records(50..52));
        assert_serves(&old, &joined(&[0..10, 11..20]), &[]);
        Ok(())
    })
}

#[test]
fn groups_that_stayed() -> Result<()> {
    with_orders(|east, west| {
        let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
        done(&old, "group seek reports orders --to 7 --yes");
        done(&old, "consume orders --queue mailer -n 1");
        move_west(&new, "--groups billing");
        produce(&old, "orders", 50..52);
        let fail_back = format!("mirror failback west --export-dir {}", dir.path().display());
        for flag in ["--dry-run", "--yes"] {
            for advice in [["\"reports\"", "group seek"], ["\"mailer\"", "move its workers"]] {
                assert_blocked(&old, &format!("{fail_back} {flag}"), &advice);
            }
        }
        done(&new, "group seek reports orders --to 7 --yes");
        done(&old, "group delete mailer --yes");
        assert_blocked(
            &old,
            &format!("{fail_back} --groups billing --yes"),
            &["group \"reports\","],
        );
        done(&old, &format!("{fail_back} --yes"));
        assert_eq!(next_of(&old, "reports"), records(7..8));
        assert_serves(&old, &joined(&[0..10, 11..20]), &[]);
        Ok(())
    })
}

#[test]
fn access_that_the_source_has_revoked() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        for cli in [&old, &new] {
            done(cli, "user grant shop --token --produce orders");
        }
        done(&old, "user grant eve --token --produce orders");
        // Neither mirror copies access.
        move_west(&new, "--allow-open");
        let advice = ["\"eve\"", "repeat the source's changes", "--keep-local-access"];
        for flag in ["--dry-run", "--yes"] {
            assert_blocked(&old, &format!("mirror failback west --allow-open {flag}"), &advice);
        }
        // Afterwards only the source knows that these topics come back.
        done(&old, "mirror resync west * --yes");
        await_last(&old, "orders", 19)?;
        eventually("both copies", || {
            Ok(done(&old, "topic list -o name").text() == "orders\nprices\n")
        })?;
        assert_promotion_blocked(&old, "west", &advice);
        done(&old, "mirror promote west --topics prices --keep-local-access");
        done(&old, "user revoke eve --token --produce orders");
        done(&old, "mirror promote west");
        assert_serves(&old, &joined(&[0..10, 11..20]), &["shop"]);
        Ok(())
    })
}
