//! `tidemark cluster restore` and `tidemark topic restore`.

use anyhow::Result;

use super::{Store, assert_holds, eventually, produce, records, sync};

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
        super::cluster_id(&cli)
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
