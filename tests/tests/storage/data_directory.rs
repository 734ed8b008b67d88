//! Data directories and export files from earlier releases open without loss. `tests/data/` has a
//! directory for each feature level, written by the first release of that level, which was then
//! killed with `kill -9`. The level 3 directory is the level 2 one after adding an ACL for a CIDR
//! block and committing a negative offset.

mod levels;
mod metadata;

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tidemark_tests::{
    cli::Cli,
    process::{Broker, BrokerConfig},
    repository::root,
    rigs::released::{lines, read, unpack},
};

#[test]
fn data_directory_1_opens_with_all_that_it_holds() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = unpack(1, dir.path())?;
    // The broker starts twice, so that the second start reads what the first one wrote.
    for start in 0..2 {
        let broker = config.start()?;
        let cli = Cli::new(&broker);
        let read = |arguments: &[&str]| {
            let all = [&["consume"], arguments, &["-e"]].concat();
            cli.done(&all).text().lines().map(str::to_owned).collect::<Vec<_>>()
        };

        let mut orders = read(&["orders", "-f", "%v\n"]);
        orders.sort_by_key(|order| order.rsplit(' ').next().and_then(|it| it.parse::<u32>().ok()));
        ensure!(orders == lines("order number ", 1..=2000), "{} orders", orders.len());

        // The last state of each of ten users is there, whatever compaction has done.
        let users = read(&["users", "-f", "%k=%v\n"]);
        for user in 0..10 {
            let last = users.iter().rfind(|line| line.starts_with(&format!("user-{user}=")));
            let state = if user == 0 { 300 } else { 290 + user };
            ensure!(last == Some(&format!("user-{user}=state {state}")), "user {user}: {last:?}");
        }

        // The topic has five codecs, a committed transaction, and a record that no checkpoint
        // covered. No aborted record may be visible.
        let ledger = read(&["ledger", "-f", "%v\n", "--read-committed"]);
        for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
            let count = ledger.iter().filter(|line| line.starts_with(&format!("{codec} "))).count();
            ensure!(count == 20, "{count} records compressed with {codec}");
        }
        let committed = ledger.iter().filter(|line| line.starts_with("committed ")).count();
        ensure!(committed == 5, "{committed} of 5 committed records");
        ensure!(!ledger.iter().any(|line| line.starts_with("aborted ")), "an aborted record");
        ensure!(ledger.contains(&"records after the last checkpoint".to_owned()));
        ensure!(ledger.len() == 106 + start, "{} records in the ledger", ledger.len());

        let group = cli.done(&["group", "describe", "billing", "-o", "json"]).json();
        let offsets = group["lag"]["partitions"].as_array().map(|partitions| {
            partitions.iter().filter_map(|it| it["committed"].as_u64()).collect::<Vec<_>>()
        });
        ensure!(offsets == Some(vec![45, 955]), "committed offsets: {offsets:?}");
        let transaction = cli.done(&["txn", "describe", "till", "-o", "json"]).json();
        ensure!(transaction.to_string().contains("aborted"), "{transaction}");

        // The broker also accepts new records.
        cli.pipe(&["produce", "ledger"], b"one more\n").exits(0);
        broker.terminate()?;
    }
    Ok(())
}

/// The directory has format version 2, and is as after a power loss: the last three records of each
/// partition are only in the journal.
#[test]
fn records_that_only_the_journal_holds_are_restored() -> Result<()> {
    restores_five_orders("journal")
}

/// The broker was killed with records in its write cache, and its journal has a commit mark.
#[test]
fn records_of_a_lost_write_cache_are_restored() -> Result<()> {
    restores_five_orders("killed")
}

fn restores_five_orders(fixture: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = unpack(fixture, dir.path())?;
    // The second start has no journal any more.
    for _ in 0..2 {
        let broker = config.start()?;
        for partition in ["0", "1"] {
            let found = read(&Cli::new(&broker), &["orders", "-p", partition]);
            ensure!(found == lines("order ", 1..=5), "partition {partition}: {found:?}");
        }
        broker.terminate()?;
    }
    Ok(())
}

/// The group `ledger` orders keys and parks failed records. It has accepted offsets 2 and 5. Offsets 0 and 3
/// have failed and were redriven; then 0 has failed again, and 3 was released once.
#[test]
fn a_share_group_continues_where_it_was() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = unpack("queue", dir.path())?.start()?;
    let cli = Cli::new(&broker);
    let listed = cli.done(&["group", "records", "ledger", "-o", "json"]).json();
    let records = listed["records"].as_array().context("records")?.iter();
    let states: Vec<_> = records.map(|it| [&it["offset"], &it["attempts"]]).collect();
    ensure!(json!(states) == json!([[0, 2], [1, 0], [3, 1], [4, 0]]), "{listed}");
    ensure!(
        cli.done(&["group", "redrive", "ledger", "--dry-run"]).text().starts_with("1 record would")
    );
    let group = cli.done(&["group", "describe", "ledger", "-o", "json"]).json();
    ensure!(
        group["queue"]["records"]["parked"] == 1 && group["queue"]["records"]["delayed"] == 1,
        "{group}"
    );
    let next = cli.done(&["consume", "jobs", "--queue", "ledger", "-n", "1"]);
    ensure!(next.text() == "c1\n", "{}", next.text());
    Ok(())
}

/// The command line of a user of the directories of levels 2 and 3.
fn logged_in(broker: &Broker, dir: &Path, user: &str) -> Result<Cli> {
    let (file, address) = (dir.join(format!("{user}.toml")), broker.address());
    let login = format!(
        "brokers = [\"{address}\"]\nuser = \"{user}\"\npassword = \"password of {user}\"\n"
    );
    fs::write(&file, login)?;
    Ok(Cli::new(broker).variable("TIDEMARK_LOGIN", file.to_str().context("UTF-8")?))
}

/// The topic `orders` of level 2, with keys and headers, in its partitions.
pub(super) fn check_orders(cli: &Cli) -> Result<()> {
    for partition in 0..2 {
        let found = read(cli, &["orders", "-p", &partition.to_string(), "-f", "%k %v %h\n"]);
        let numbers = (1..=200).filter(|number| number % 2 == partition);
        let written: Vec<_> = numbers.map(|n| format!("k{n} order {n} n={n}")).collect();
        ensure!(found == written, "partition {partition}: {found:?}");
    }
    Ok(())
}

fn check_groups_and_transactions(cli: &Cli) -> Result<()> {
    // Kafka's two group protocols, and the offsets of a committed transaction that an aborted one followed.
    let groups = [("shop-classic", [10, 20]), ("shop-consumer", [30, 40]), ("shop-copy", [50, 60])];
    for (name, offsets) in groups {
        let group = cli.done(&["group", "describe", name, "-o", "json"]).json();
        let partitions = group["lag"]["partitions"].as_array().context("partitions")?;
        let committed: Vec<_> = partitions.iter().map(|it| &it["committed"]).collect();
        ensure!(json!(committed) == json!(offsets), "{name}: {committed:?}");
    }
    let transaction = cli.done(&["txn", "describe", "till", "-o", "json"]).json();
    ensure!(transaction["status"] == "aborted" && transaction["producer_id"] == 4000);
    let ledger = read(cli, &["ledger", "-f", "%v\n", "--read-committed"]);
    let written = [lines("committed ", 1..=5), vec!["after the last checkpoint".to_owned()]];
    ensure!(ledger == written.concat(), "{ledger:?}");
    Ok(())
}

/// `shop_acls`: how many ACLs the user `shop` has.
fn check_access(admin: &Cli, shop: &Cli, shop_acls: u32) -> Result<()> {
    let users = admin.done(&["user", "list", "-o", "json"]).json();
    ensure!(users["enforced"] == true, "{users}");
    let listed = users["users"].as_array().context("users")?;
    let acls: Vec<_> = listed.iter().map(|user| [&user["name"], &user["rules"]]).collect();
    ensure!(json!(acls) == json!([["anna", 4], ["shop", shop_acls]]), "{users}");
    // A wildcard ACL allows the first topic, and an ACL for this host denies the second.
    check_orders(shop)?;
    ensure!(!shop.run(&["consume", "stamped", "-e"]).is_done(), "the denial is gone");

    let quotas = admin.done(&["quota", "list", "-o", "json"]).json();
    for (entity, name, rate, value) in [
        ("ip", "192.0.2.7", "connection_creation_rate", 20),
        ("client_id", "reports", "consumer_byte_rate", 10 << 20),
        ("user", "shop", "producer_byte_rate", 5 << 20),
    ] {
        let mut listed = quotas["quotas"].as_array().context("quotas")?.iter();
        ensure!(listed.any(|it| it[entity] == name && it[rate] == value), "{name}: {quotas}");
    }
    Ok(())
}

/// Opens the directory of level 2 or 3, which raises it to level 5.
fn opens_whole(level: u32, shop_acls: u32) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = unpack(level, dir.path())?;
    // The broker starts twice, so that the second start reads what the first one wrote.
    for start in 0..2 {
        let broker = config.start()?;
        let admin = logged_in(&broker, dir.path(), "anna")?;
        check_access(&admin, &logged_in(&broker, dir.path(), "shop")?, shop_acls)?;
        check_groups_and_transactions(&admin)?;
        if level >= 3 {
            // Kafka's offset -2 is not a position, so the whole partition is unread.
            let group = admin.done(&["group", "describe", "reset", "-o", "json"]).json();
            let (lag, first) = (&group["lag"], &group["lag"]["partitions"][0]);
            ensure!(first["committed"].is_null() && lag["records"] == 193, "{group}");
        }

        let stamped = read(&admin, &["stamped", "-f", "%T %v\n"]);
        ensure!(stamped[0] == "1798377173416 stamped by the broker", "{stamped:?}");
        ensure!(stamped.len() == 1 + start, "{stamped:?}");
        let described = admin.done(&["topic", "describe", "stamped", "-o", "json"]);
        ensure!(described.text().contains(r#""value": "LogAppendTime""#), "{}", described.text());
        admin.pipe(&["produce", "stamped"], b"one more\n").exits(0);

        let info = admin.done(&["cluster", "info", "-o", "json"]).json();
        ensure!(info["feature_level"] == 5, "{info}");
        broker.stop()?;
        ensure!(fs::read(config.data_dir.join("format"))?[4..6] == [0, 5]);
    }
    Ok(())
}

#[test]
fn data_directory_2_opens_with_all_that_it_holds() -> Result<()> {
    opens_whole(2, 7)
}

#[test]
fn data_directory_3_opens_with_all_that_it_holds() -> Result<()> {
    opens_whole(3, 8)
}

#[test]
fn an_export_file_of_level_2_is_imported_whole() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(&dir.path().join("data"))?.start()?;
    let (cli, file) = (Cli::new(&broker), root().join("tests/data/export-2.tidemark"));
    cli.done(&["topic", "import", file.to_str().context("UTF-8")?]);
    check_orders(&cli)?;
    let described = cli.done(&["topic", "describe", "orders", "-o", "json"]);
    ensure!(described.text().contains(r#""value": "unlimited""#), "{}", described.text());
    Ok(())
}
