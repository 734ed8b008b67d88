//! `tidemark cluster restore` and `tidemark topic restore`.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};
use tidemark_bucket::Catalog;
use tidemark_protocol::{
    ErrorCode, Failure,
    api::Request as _,
    batch::crc32c,
    messages::{RestoreRequest, RestoreResponse, RestoreStep},
};
use tidemark_tests::{
    cluster::{self, TIMEOUT},
    raw::Raw,
    rigs::bucket::{Store, assert_holds, cluster_id, done, files, produce, records, run, sync},
    wait::eventually,
};

const USERS: &str = "ann=1\nbob=2\nann=3\ncat=4\nbob=\n";

#[test]
fn a_lost_cluster_is_restored_twice_in_a_row_with_settings_and_group_offsets() -> Result<()> {
    let store = Store::new()?;
    let read_users = ["consume", "users", "-e", "-Z", "-f", "%o %k %v\n", "--timeout", "1m"];
    let users = store.with(3, |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "orders", "-r", "3", "--set", "retention_bytes=1GiB"]);
        cli.done(&["topic", "create", "users", "-r", "3", "--set", "cleanup_policy=compact"]);
        produce(&cli, "orders", 0..1000);
        cli.pipe(&["produce", "users", "-K", "=", "-Z"], USERS.as_bytes()).exits(0);
        cli.done(&["consume", "orders", "--group", "billing", "-n", "400"]);
        sync(&cli);
        Ok(cli.done(&read_users).text().to_owned())
    })?;
    let second = store.with(3, |cluster| {
        let cli = cluster.cli();
        let planned = cli.done(&["cluster", "restore", "--dry-run", "-o", "name"]);
        assert_eq!(planned.text(), "orders\nusers\n");
        cli.run(&["topic", "describe", "orders"]).exits(3);
        cli.done(&["cluster", "restore", "--yes"]);
        // Repeating the restore changes nothing.
        cli.done(&["cluster", "restore", "--yes"]);
        assert_holds(&cli, "orders", 0..1000);
        assert!(cli.done(&["topic", "describe", "orders"]).text().contains("retention_bytes"));
        eventually("the compacted topic", || Ok(cli.run(&read_users).text() == users))?;
        let next = cli.done(&["consume", "orders", "--group", "billing", "-n", "1"]);
        assert_eq!(next.text(), records(400..401));

        produce(&cli, "orders", 1000..1100);
        let leader = cluster.await_leader("orders", 0, None)?;
        cluster.kill(leader)?;
        cluster.await_leader("orders", 0, Some(leader))?;
        assert_holds(&cli, "orders", 0..1100);
        sync(&cli);
        cluster_id(&cli)
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        cli.run(&["cluster", "restore", "--yes"]).exits_among(&[1, 2]).says(&[&second]);
        cli.done(&["cluster", "restore", &second, "--yes"]).says(&["1 of its 3 replicas"]);
        assert_holds(&cli, "orders", 0..1100);
        eventually("the compacted topic", || Ok(cli.run(&read_users).text() == users))
    })
}

#[test]
fn a_node_whose_metadata_may_be_stale_runs_no_step_of_a_restore() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "orders"]);
        produce(&cli, "orders", 0..10);
        cli.done(&["consume", "orders", "--group", "billing", "-n", "4"]);
        sync(&cli);
        Ok(())
    })?;
    store.with(3, |cluster| {
        // The remaining node cannot tell this from a partition behind which the restore continues.
        let (controller, mut others) = (cluster.await_controller(None)?, cluster.ids());
        others.retain(|id| *id != controller);
        cluster.kill(others[0])?;
        cluster.kill(controller)?;
        let mut raw = Raw::open_at(cluster.addresses(others[1])?.listen, TIMEOUT)?;
        for step in [
            RestoreStep::Groups { partition: 0, topic: None },
            RestoreStep::Access,
            RestoreStep::Schemas,
            RestoreStep::Plan { after: String::new() },
        ] {
            let request = RestoreRequest::new(None, None, step, 1000);
            raw.request(RestoreRequest::API.number(), &request, &[])?;
            let frame = raw.read_frame()?.context("the connection closed")?;
            let outcome: Result<RestoreResponse, Failure> = frame.message()?;
            let failure = outcome.expect_err(&format!("{:?}", request.step));
            assert_eq!(failure.code, ErrorCode::Timeout, "{failure:?}");
            assert!(failure.message.contains("active controller"), "{failure:?}");
        }
        Ok(())
    })
}

#[test]
fn a_deleted_topic_returns_with_the_offsets_of_its_groups() -> Result<()> {
    Store::new()?.with(1, |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "orders"]);
        produce(&cli, "orders", 0..1000);
        cli.done(&["consume", "orders", "--group", "billing", "-n", "400"]);
        sync(&cli);
        cli.run(&["topic", "restore", "orders"]).exits(4).says(&["--as"]);
        cli.done(&["topic", "delete", "orders", "--yes"]);
        sync(&cli);

        cli.done(&["topic", "restore", "orders"]);
        assert_holds(&cli, "orders", 0..1000);
        let next = cli.done(&["consume", "orders", "--group", "billing", "-n", "1"]);
        assert_eq!(next.text(), records(400..401));
        cli.run(&["topic", "restore", "payments"]).exits(3).says(&["payments"]);
        Ok(())
    })
}

#[test]
fn a_deleted_topic_returns_with_offsets_that_were_not_copied_yet() -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        done(&cli, "consume orders --group billing -n 1");
        sync(&cli);
        done(&cli, "consume orders --group billing -n 3");
        done(&cli, "topic delete orders --yes");
        done(&cli, "topic restore orders");
        assert_eq!(done(&cli, "consume orders --group billing -n 1").text(), records(4..5));
        Ok(())
    })
}

/// Rewrites the newest catalog of a backup as if it had been written just before topics were deleted.
fn forget_deletions(backup: &Path) -> Result<()> {
    let path = files(&backup.join("catalog"), Some("json"))?.pop().context("no catalog")?;
    let mut catalog = Catalog::decode("catalog", &fs::read(&path)?)?;
    for topic in &mut catalog.topics {
        topic.deleted_ms = None;
    }
    let content = serde_json::to_string(&catalog)?;
    let crc = crc32c(content.as_bytes());
    Ok(fs::write(path, format!(r#"{{"version":1,"crc32c":{crc},"content":{content}}}"#))?)
}

#[test]
fn a_topic_whose_deletion_the_catalog_lacks_returns_with_offsets_and_queue_progress() -> Result<()>
{
    let store = Store::new()?;
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        done(&cli, "consume orders --group billing -n 4");
        done(&cli, "consume orders --queue mailer -n 3");
        let described = done(&cli, "topic describe orders -o json").json();
        let id = described["topics"][0]["id"].as_str().context("no topic id")?;
        sync(&cli);
        done(&cli, "topic delete orders --yes");
        sync(&cli);
        forget_deletions(&store.dir.path().join(cluster_id(&cli)?))?;

        done(&cli, "topic restore orders");
        assert_eq!(done(&cli, "consume orders --group billing -n 1").text(), records(4..5));
        assert_eq!(done(&cli, "consume orders --queue mailer -e").text(), records(3..10));

        sync(&cli);
        run(&cli, "topic restore orders").exits(4).says(&["resume its restore", id]);
        done(&cli, &format!("topic restore {id}"));
        assert_eq!(done(&cli, "consume orders --group billing -n 1").text(), records(5..6));
        Ok(())
    })
}

#[test]
fn a_topic_is_restored_as_it_was_before_a_trim_and_before_later_records() -> Result<()> {
    Store::new()?.with(1, |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "orders"]);
        produce(&cli, "orders", 0..500);
        sync(&cli);
        let status = cli.done(&["bucket", "status", "--sync", "-o", "json"]).json();
        let at = status["recovery_point_ms"].to_string();
        // The sync also lets the clock pass that millisecond.
        sync(&cli);
        produce(&cli, "orders", 500..1000);
        cli.done(&["topic", "trim", "orders", "--before", "700", "--yes"]);
        sync(&cli);

        cli.done(&["topic", "restore", "orders", "--at", &at, "--as", "before"]);
        cli.done(&["topic", "restore", "orders", "--as", "now"]);
        assert_holds(&cli, "before", 0..500);
        assert_holds(&cli, "now", 700..1000);
        produce(&cli, "before", 500..510);
        assert_holds(&cli, "before", 0..510);
        assert_holds(&cli, "orders", 700..1000);
        Ok(())
    })
}

#[test]
fn groups_that_were_deleted_before_their_topic_do_not_return_with_it() -> Result<()> {
    Store::new()?.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        for reader in ["--group kept", "--group gone", "--queue working", "--queue retired"] {
            done(&cli, &format!("consume orders {reader} -n 4"));
        }
        sync(&cli);
        done(&cli, "group delete gone retired --yes");
        done(&cli, "topic delete orders --yes");
        done(&cli, "topic restore orders");
        assert_eq!(done(&cli, "group list -o name").text(), "kept\nworking\n");
        for reader in ["--group kept", "--queue working"] {
            assert_eq!(done(&cli, &format!("consume orders {reader} -e")).text(), records(4..10));
        }
        Ok(())
    })
}
