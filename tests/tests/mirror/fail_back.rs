//! `mirror failback`, named fences, and findings that survive a restart.

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    rigs::bucket::{done, produce, records},
    wait::eventually,
};

use super::{all, await_last, await_problem, joined, may_write, status, with_pair};

#[test]
fn a_fail_back_saves_the_diverged_tail_and_cannot_be_run_the_wrong_way() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
        old.done(&["topic", "create", "orders", "same", "--set", "copy_to_bucket=false"]);
        produce(&old, "orders", 0..100);
        produce(&old, "same", 0..10);
        new.done(&["mirror", "start", "east"]);
        await_last(&new, "orders", 99)?;
        await_last(&new, "same", 9)?;
        old.run(&["mirror", "failback", "west", "--yes"]).exits(4);
        west.kill(1)?;
        produce(&old, "orders", 100..110);
        east.kill(1)?;
        west.start_all()?;
        new.done(&["mirror", "promote", "east", "--force", "--yes"]);
        produce(&new, "orders", 101..200);
        east.start_all()?;
        east.await_formed()?;

        let lost = dir.path().display().to_string();
        new.run(&["mirror", "failback", "east", "--yes", "--export-dir", &lost]).exits(4);
        old.run(&["mirror", "failback", "west", "--yes"]).exits(4);
        old.run(&["mirror", "failback", "west", "--export-dir", &lost]).exits(4);
        old.done(&["mirror", "failback", "west", "--export-dir", &lost, "--dry-run"]);
        assert_eq!(all(&old, "orders"), records(0..110));
        let command = ["mirror", "failback", "west", "--yes", "--export-dir", &lost, "-o", "json"];
        let replaced = old.done(&command).json()["replaced"].take();
        assert_eq!(replaced.as_array().map(Vec::len), Some(1), "{replaced}");
        old.done(&["topic", "import", replaced[0]["file"].as_str().unwrap(), "lost"]);
        assert_eq!(all(&old, "lost"), records(100..110));
        assert!(old.done(&["topic", "describe", "orders"]).text().contains("copy_to_bucket"));

        produce(&old, "orders", 201..210);
        assert_eq!(old.done(&command).json()["already_complete"], true);
        produce(&old, "orders", 210..211);
        // A producer was forgotten there, so something is left that no fail-back can copy.
        produce(&new, "orders", 200..201);
        old.run(&command).exits(4);
        assert_eq!(all(&old, "orders"), joined(&[0..100, 101..200, 201..211]));
        Ok(())
    })
}

#[test]
fn a_fail_back_that_has_caught_up_has_the_progress_of_a_replaced_topic() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
        let take_job = |cli: &Cli| {
            cli.done(&["consume", "jobs", "--queue", "mailer", "-n", "1"]).text().to_owned()
        };
        old.done(&["topic", "create", "jobs", "--partitions", "1"]);
        produce(&old, "jobs", 0..10);
        new.done(&["mirror", "start", "east", "--access"]);
        new.done(&["mirror", "promote", "east"]);
        produce(&old, "jobs", 10..12);
        produce(&new, "jobs", 20..25);
        assert_eq!(take_job(&new), records(0..1));
        new.done(&["group", "seek", "billing", "jobs", "--to", "7", "--yes"]);

        let lost = dir.path().display().to_string();
        old.done(&["mirror", "failback", "west", "--yes", "--export-dir", &lost, "--no-promote"]);
        west.kill(1)?;
        old.done(&["mirror", "promote", "west", "--force", "--yes"]);
        assert_eq!(take_job(&old), records(1..2));
        let next = old.done(&["consume", "jobs", "--group", "billing", "-n", "1"]);
        assert_eq!(next.text(), records(7..8));
        let audited = old.done(&["audit", "--action", "mirror.start"]);
        let text = audited.text();
        assert!(text.contains("copies_access: true") && !text.contains("access: false"), "{text}");
        Ok(())
    })
}

#[test]
fn only_named_writes_are_restored_and_a_fail_back_revives_no_user() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders"]);
        for user in ["shop", "eve", "gone"] {
            old.done(&["user", "create", user, "--produce", "orders"]);
            new.done(&["user", "create", user]);
        }
        new.done(&["mirror", "start", "east", "--access", "--allow-open"]);
        eventually("the ACLs", || Ok(may_write(&new, "eve")))?;
        for user in ["shop", "eve"] {
            old.done(&["user", "revoke", user, "--produce", "orders"]);
        }
        new.done(&["mirror", "promote", "east", "--restore-writes", "User:shop"]);
        assert!(may_write(&new, "shop") && !may_write(&new, "eve"));
        let events =
            || new.run(&["audit", "--action", "acl.create", "-o", "json"]).text().to_owned();
        eventually("the audit event", || Ok(events().contains("shop")))?;

        new.done(&["user", "delete", "gone", "--yes"]);
        let command = ["mirror", "failback", "west", "--yes", "--allow-open"];
        let refused = old.run(&command);
        assert!(refused.exits(4).text().contains("\"gone\""), "{}", refused.text());
        old.done(&["user", "delete", "gone", "--yes"]);
        // Without TLS, a changed password would go unnoticed.
        old.run(&command).exits(4).says(&["passwords", "cannot be compared"]);
        old.done(&[&command[..], &["--keep-local-access"]].concat());
        assert!(may_write(&old, "shop") && !may_write(&old, "eve"));
        Ok(())
    })
}

#[test]
fn a_gap_is_reported_across_restarts_until_it_is_accepted() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        let warns = |words: &str| status(&new)["warnings"].to_string().contains(words);
        old.done(&["topic", "create", "orders", "other"]);
        produce(&old, "orders", 0..10);
        new.done(&["mirror", "start", "east"]);
        await_last(&new, "orders", 9)?;
        west.kill(1)?;
        produce(&old, "orders", 10..30);
        old.done(&["topic", "trim", "orders", "--before", "30", "--yes"]);
        produce(&old, "orders", 30..31);
        for _ in 0..2 {
            west.start_all()?;
            await_last(&new, "orders", 30)?;
            west.kill(1)?;
        }
        west.start_all()?;
        eventually("the finding", || Ok(warns("offsets 10 to 29")))?;
        let forced = new.done(&["mirror", "promote", "east", "--force", "--dry-run"]);
        assert!(forced.text().contains("offsets 10 to 29"), "{}", forced.text());
        assert!(new.done(&["mirror", "accept", "east"]).text().contains("offsets 10 to 29"));
        assert!(!warns("offsets 10 to 29"));

        new.done(&["mirror", "promote", "east", "--topics", "orders"]);
        produce(&old, "orders", 31..32);
        eventually("the forgotten producer", || Ok(warns("still writes there")))
    })
}

#[test]
fn naming_a_writer_in_a_fail_back_keeps_none_of_its_other_revoked_rights() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders"]);
        old.done(&["user", "grant", "shop", "--token", "--produce", "orders", "--admin"]);
        new.done(&["mirror", "start", "east", "--access", "--allow-open"]);
        eventually("the ACLs", || Ok(may_write(&new, "shop")))?;
        new.done(&["mirror", "promote", "east"]);
        new.done(&["user", "revoke", "shop", "--token", "--admin"]);

        let command =
            ["mirror", "failback", "west", "--yes", "--allow-open", "--restore-writes", "shop"];
        let dry_run =
            ["mirror", "failback", "west", "--allow-open", "--restore-writes", "shop", "--dry-run"];
        new.done(&["user", "revoke", "shop", "--token", "--produce", "orders"]);
        old.run(&dry_run).exits(4);
        old.run(&command).exits(4).says(&["the source lacks these ACLs"]);
        old.done(&["user", "revoke", "shop", "--token", "--admin"]);
        old.done(&dry_run);
        let done = old.done(&command);
        assert!(!done.text().contains("nothing is restored"), "{}", done.text());
        assert!(may_write(&old, "shop"));
        Ok(())
    })
}

#[test]
fn a_revocation_that_is_not_copied_blocks_the_fail_back_of_further_topics() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders", "prices"]);
        old.done(&["user", "grant", "eve", "--token", "--produce", "*"]);
        new.done(&["mirror", "start", "east", "--access", "--allow-open"]);
        eventually("the ACLs", || Ok(may_write(&new, "eve")))?;
        new.done(&["mirror", "promote", "east"]);
        old.done(&["mirror", "failback", "west", "--yes", "--no-promote", "--allow-open"]);
        old.done(&["mirror", "promote", "west", "--topics", "prices"]);
        new.done(&["user", "revoke", "eve", "--token", "--produce", "*"]);

        let command = ["mirror", "failback", "west", "--yes", "--exclude", "prices"];
        let refused = old.run(&command);
        assert!(refused.exits(4).text().contains("are not copied"), "{}", refused.describe());
        old.done(&["user", "revoke", "eve", "--token", "--produce", "*"]);
        old.done(&command);
        assert!(!may_write(&old, "eve"));
        Ok(())
    })
}

#[test]
fn the_settings_of_the_source_compact_no_record_that_it_lacks() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        let write = |cli: &Cli, topic, value: &str| {
            cli.pipe(&["produce", topic, "--key", "k", "--quiet"], value.as_bytes()).exits(0);
        };
        old.done(&["topic", "create", "orders", "--set", "segment_ms=1s"]);
        write(&old, "orders", "both\n");
        new.done(&["mirror", "start", "east"]);
        new.done(&["mirror", "promote", "east"]);
        // Only closed segments are compacted, and only a write closes one.
        eventually("two closed segments", || {
            write(&old, "orders", "ours\n");
            let described = old.done(&["topic", "describe", "orders", "-o", "json"]).json();
            Ok(described["topics"][0]["partitions"][0]["log"]["segments"].as_u64() > Some(2))
        })?;
        let before = all(&old, "orders");
        write(&new, "orders", "theirs\n");
        new.done(&["topic", "alter", "orders", "--set", "cleanup_policy=compact", "--yes"]);
        let dir = tempfile::tempdir()?;
        done(
            &old,
            &format!("mirror start west --adopt --yes --export-dir {}", dir.path().display()),
        );
        await_problem(&old, "has stopped")?;

        // A round compacts topics in the order of their names.
        let compacted = ["--set", "segment_ms=1s", "--set", "cleanup_policy=compact"];
        old.done(&[&["topic", "create", "witness"], &compacted[..]].concat());
        write(&old, "witness", "old\n");
        eventually("a compaction", || {
            write(&old, "witness", "new\n");
            Ok(!all(&old, "witness").contains("old"))
        })?;
        assert_eq!(all(&old, "orders"), before);

        let undone = old.done(&["mirror", "promote", "west", "--force", "--yes"]).describe();
        assert!(undone.contains("before the adoption"), "{undone}");
        assert!(!old.done(&["topic", "describe", "orders"]).text().contains("compact"));
        Ok(())
    })
}

#[test]
fn after_a_fail_back_the_other_cluster_becomes_the_standby_again() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders"]);
        produce(&old, "orders", 0..10);
        new.done(&["mirror", "start", "east"]);
        new.done(&["mirror", "promote", "east"]);
        produce(&new, "orders", 11..20);
        old.done(&["mirror", "failback", "west", "--yes"]);
        produce(&old, "orders", 21..30);

        new.done(&["mirror", "failback", "east", "--yes", "--no-promote"]);
        new.pipe(&["produce", "orders"], b"refused\n").says(&["mirror"]);
        produce(&old, "orders", 30..31);
        await_last(&new, "orders", 30)?;
        assert_eq!(all(&new, "orders"), joined(&[0..10, 11..20, 21..31]));
        Ok(())
    })
}

#[test]
fn records_that_the_retention_here_has_given_up_block_no_fail_back() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders"]);
        // One segment has both, so retention deletes neither.
        let now_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis();
        let expired_ms = now_ms - 2 * 86_400_000;
        let lines = format!(
            "{{\"value\":\"expired\",\"timestamp\":{expired_ms}}}\n{{\"value\":\"kept\",\"timestamp\":{now_ms}}}\n"
        );
        old.pipe(&["produce", "orders", "--json"], lines.as_bytes()).exits(0);
        produce(&old, "orders", 2..4);
        old.done(&["topic", "alter", "orders", "--set", "retention_ms=1d", "--yes"]);
        new.done(&["mirror", "start", "east"]);
        new.done(&["mirror", "promote", "east"]);
        assert!(all(&old, "orders").starts_with("expired\nkept\n"));

        new.done(&["topic", "trim", "orders", "--before", "1", "--yes"]);
        old.done(&["mirror", "failback", "west", "--dry-run"]);
        new.done(&["topic", "trim", "orders", "--before", "2", "--yes"]);
        old.run(&["mirror", "failback", "west", "--dry-run"]).exits(4);
        Ok(())
    })
}

#[test]
fn a_fail_back_continues_a_last_batch_that_the_source_has_compacted() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        let write = |cli: &Cli, topic, lines: &str| {
            cli.pipe(&["produce", topic, "-K", "=", "--quiet"], lines.as_bytes()).exits(0);
        };
        let compacted = ["--set", "segment_ms=1s", "--set", "cleanup_policy=compact"];
        old.done(&[&["topic", "create", "thinned", "emptied"], &compacted[..]].concat());
        write(&old, "thinned", "a=kept\nb=replaced\n");
        write(&old, "emptied", "a=kept\n");
        write(&old, "emptied", "b=replaced\n");
        new.done(&["mirror", "start", "east"]);
        new.done(&["mirror", "promote", "east"]);
        for topic in ["thinned", "emptied"] {
            eventually("a compaction", || {
                write(&new, topic, "b=new\n");
                Ok(!all(&new, topic).contains("replaced"))
            })?;
        }
        let report = old.done(&["mirror", "failback", "west", "--yes", "-o", "json"]).json();
        assert_eq!(report["replaced"].as_array().map(Vec::len), Some(0), "{report}");
        for topic in ["thinned", "emptied"] {
            let values = all(&old, topic);
            assert!(values.starts_with("kept\n") && values.ends_with("new\n"), "{values}");
        }
        Ok(())
    })
}
