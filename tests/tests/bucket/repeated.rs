//! A repeated restore undoes no change that was made after the first one.

use std::fs;

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    rigs::bucket::{Store, assert_holds, cluster_id, done, files, produce, run, sync},
};

/// Commands that each show one kind of state.
const LISTS: [&str; 5] = [
    "topic list -o name",
    "group list -o name",
    "quota list -o json",
    "schema list -o name",
    "cluster defaults -o json",
];
/// Each changes what one of them shows.
const CHANGES: [&str; 7] = [
    "topic delete scratch --yes",
    "group delete billing mailer --yes",
    "quota delete --client-id reports",
    "quota set --client-id shop --consume 2MiB",
    "schema delete unused --yes",
    "schema delete unused --permanent --yes",
    "cluster defaults --unset max_batch_bytes --yes",
];

fn state(cli: &Cli) -> Vec<String> {
    LISTS.iter().map(|list| done(cli, list).text().to_owned()).collect()
}

fn backed_up_cluster(store: &Store) -> Result<String> {
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders scratch");
        produce(&cli, "orders", 0..10);
        produce(&cli, "scratch", 0..3);
        done(&cli, "consume orders --group billing -n 4");
        done(&cli, "group alter mailer --attempts 7");
        done(&cli, "consume orders --queue mailer -n 3");
        done(&cli, "quota set --client-id reports --consume 1MiB");
        done(&cli, "quota set --client-id shop --consume 1MiB");
        done(&cli, "cluster defaults --set max_batch_bytes=2MiB --yes");
        cli.pipe(&["schema", "register", "unused", "-", "--type", "avro"], br#""long""#).exits(0);
        sync(&cli);
        cluster_id(&cli)
    })
}

#[test]
fn what_was_deleted_or_changed_stays_so_unless_everything_is_wanted_again() -> Result<()> {
    let store = Store::new()?;
    backed_up_cluster(&store)?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "cluster restore --yes");
        let restored = state(&cli);
        for change in CHANGES {
            done(&cli, change);
        }
        let changed = state(&cli);
        assert!(restored.iter().zip(&changed).all(|(one, other)| one != other), "{changed:?}");

        let report = done(&cli, "cluster restore --yes -o json").json();
        assert_eq!(state(&cli), changed);
        assert!(report["warnings"].to_string().contains("deleted after its restore"), "{report}");
        assert!(report["acls_and_quotas"] == 0 && report["schema_versions"] == 0, "{report}");

        let receipts = store.dir.path().join(cluster_id(&cli)?).join("restored");
        let parts = files(&files(&receipts, None)?[0], None)?;
        let topics = files(parts.last().expect("that of the topics sorts last"), Some("json"))?;
        fs::write(&topics[0], "{")?;
        run(&cli, "cluster restore --yes").exits_among(&[1, 2]).says(&["--again"]);
        assert_eq!(state(&cli), changed);

        done(&cli, "quota delete --client-id shop");
        for restore in ["cluster restore --again --yes", "cluster restore --yes"] {
            done(&cli, restore);
            assert_eq!(state(&cli), restored);
        }
        assert_holds(&cli, "scratch", 0..3);
        Ok(())
    })
}

#[test]
fn a_topic_can_be_restored_by_itself_before_and_after_its_cluster() -> Result<()> {
    let store = Store::new()?;
    let by_itself = format!("topic restore orders --from {}", backed_up_cluster(&store)?);
    store.with(1, |cluster| {
        let cli = cluster.cli();
        for restore in [&by_itself, "cluster restore --yes", &by_itself] {
            let report = done(&cli, &format!("{restore} -o json")).json();
            assert!(report["group_offsets"] == 1 && report["queue_partitions"] == 1, "{report}");
            assert_holds(&cli, "orders", 0..10);
            done(&cli, "topic delete orders --yes");
        }
        Ok(())
    })
}

#[test]
fn a_consistent_restore_is_not_repeated_as_another_kind() -> Result<()> {
    let store = Store::new()?;
    backed_up_cluster(&store)?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "cluster restore --consistent --yes");
        done(&cli, "topic delete scratch --yes");
        run(&cli, "cluster restore --latest --yes").exits(4).says(&["--consistent", "--again"]);
        assert_eq!(done(&cli, "topic list -o name").text().trim(), "orders");
        done(&cli, "cluster restore --latest --again --yes");
        assert_holds(&cli, "scratch", 0..3);
        Ok(())
    })
}

#[test]
fn only_the_latest_kind_of_restore_can_be_repeated() -> Result<()> {
    let store = Store::new()?;
    backed_up_cluster(&store)?;
    store.with(1, |cluster| {
        let (cli, kinds) = (cluster.cli(), ["--latest", "--consistent"]);
        for (kind, other) in [0, 1, 0, 1].map(|at| (kinds[at], kinds[1 - at])) {
            done(&cli, &format!("cluster restore {kind} --again --yes"));
            run(&cli, &format!("cluster restore {other} --yes"))
                .exits(4)
                .says(&["already restored"]);
            done(&cli, &format!("cluster restore {kind} --yes"));
            done(&cli, "topic delete orders scratch --yes");
        }
        Ok(())
    })
}

#[test]
fn the_repeated_restore_of_a_topic_does_not_bring_back_its_deleted_subject() -> Result<()> {
    let store = Store::new()?;
    let source = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        let register = ["schema", "register", "orders-value", "-", "--type", "avro"];
        cli.pipe(&register, br#""long""#).exits(0);
        sync(&cli);
        cluster_id(&cli)
    })?;
    let by_itself = format!("topic restore orders --from {source}");
    for first in [&by_itself, &format!("cluster restore {source} --yes")] {
        store.with(1, |cluster| {
            let cli = cluster.cli();
            let has_subject = || done(&cli, "schema list -o name").text().contains("orders-value");
            done(&cli, first);
            assert!(has_subject());
            done(&cli, "schema delete orders-value --yes");
            done(&cli, "schema delete orders-value --permanent --yes");
            done(&cli, &by_itself);
            assert!(!has_subject());
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_consistent_restore_refuses_a_topic_that_was_restored_by_itself() -> Result<()> {
    let store = Store::new()?;
    let source = backed_up_cluster(&store)?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "cluster restore --consistent --yes");
        done(&cli, "topic delete orders --yes");
        done(&cli, &format!("topic restore orders --from {source} --latest"));
        run(&cli, "cluster restore --consistent --yes").exits(4).says(&["orders", "this cut"]);
        run(&cli, "cluster restore --latest --yes").exits(4).says(&["scratch", "consistent cut"]);
        sync(&cli);
        done(&cli, "topic delete orders --yes");
        done(&cli, "topic restore orders");
        let again = format!("cluster restore {source} --consistent --yes");
        run(&cli, &again).exits(4).says(&["orders", "this cut"]);
        Ok(())
    })
}
