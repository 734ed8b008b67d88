//! `tidemark bucket`, and `tidemark consume --from`.

use std::fs;

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, ClusterConfig},
    rigs::bucket::{Store, assert_holds, cluster_id, done, produce, records, run, sync},
    wait::eventually,
};

#[test]
fn a_backup_is_listed_verified_and_read_without_a_broker() -> Result<()> {
    let store = Store::new()?;
    let (cli, url) = (store.with(1, fill)?, store.url.as_str());

    cli.done(&["bucket", "check", url]);
    let listed = cli.done(&["bucket", "list", url, "-o", "json"]).json();
    for (name, records) in [("orders", 900), ("scratch", 0)] {
        let mut topics = listed["topics"].as_array().into_iter().flatten();
        assert!(topics.any(|it| it["name"] == name && it["records"] == records), "{listed}");
    }
    assert!(cli.done(&["bucket", "verify", url, "--deep"]).text().starts_with("intact"));

    assert_eq!(cli.done(&["consume", "orders", "--from", url]).text(), records(100..1000));
    let part = cli.done(&["consume", "ord*", "--from", url, "--offset", "500", "-n", "3"]);
    assert_eq!(part.text(), records(500..503));
    cli.run(&["consume", "other", "--from", url]).exits(3).says(&["no topic `other`"]);
    Ok(())
}

/// Fills the cluster, and returns a command line whose broker is about to stop.
fn fill(cluster: &mut cluster::Cluster) -> Result<Cli> {
    let cli = cluster.cli();
    cli.done(&["topic", "create", "orders"]);
    cli.done(&["topic", "create", "scratch", "--set", "copy_to_bucket=false"]);
    produce(&cli, "orders", 0..1000);
    produce(&cli, "scratch", 0..10);
    cli.done(&["topic", "trim", "orders", "--before", "100", "--yes"]);
    sync(&cli);
    cluster.kill(1)?;
    Ok(cli)
}

#[test]
fn an_outage_shows_in_status_health_and_metrics_and_does_not_stop_producers() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "orders"]);
        produce(&cli, "orders", 0..10);
        sync(&cli);
        let health = cli.run(&["cluster", "health"]);
        assert!(health.text().contains("the recovery point is"), "{}", health.text());

        // A file in place of the directory makes every request fail.
        let (path, away) = (store.dir.path(), tempfile::tempdir()?);
        let (backup, moved) = (path.join(cluster_id(&cli)?), away.path().join("moved"));
        cluster.pause(1)?;
        fs::rename(&backup, &moved)?;
        fs::write(&backup, "")?;
        cluster.resume(1)?;
        produce(&cli, "orders", 10..20);
        let failing = r#"tidemark_bucket_partitions{state="failing"}"#;
        eventually("a failing partition", || Ok(cluster.broker(1)?.metric(failing)? > Some(0.0)))?;
        assert!(cluster.broker(1)?.metric("tidemark_bucket_lag_seconds")? > Some(0.0));
        cli.run(&["bucket", "status"]).exits(6);
        let health = cli.run(&["cluster", "health", "-o", "json"]);
        assert!(health.exits(6).json()["problems"].to_string().contains("backup"));

        cluster.pause(1)?;
        fs::remove_file(&backup)?;
        fs::rename(&moved, &backup)?;
        cluster.resume(1)?;
        sync(&cli);
        assert_eq!(cli.done(&["consume", "orders", "--from", &store.url]).text(), records(0..20));
        Ok(())
    })
}

#[test]
fn clean_keeps_the_objects_of_running_and_restored_clusters() -> Result<()> {
    let store = Store::new()?;
    let lost = store.with(1, |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "kept", "dropped"]);
        produce(&cli, "kept", 0..100);
        produce(&cli, "dropped", 0..1000);
        sync(&cli);
        let url = format!("{}/{}", store.url, cluster_id(&cli)?);
        cli.run(&["bucket", "clean", &store.url, "--yes"]).exits(2).says(&["id of the cluster"]);
        cli.run(&["bucket", "clean", &url, "--yes"]).exits(4).says(&["may be running"]);
        Ok(url)
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "restore", "kept", "--from", &lost]);
        let cleaned =
            cli.done(&["bucket", "clean", &lost, "--force", "--yes", "-o", "json"]).json();
        let kept = cleaned["kept_bytes"].as_u64();
        assert!(kept > Some(100_000) && kept < Some(200_000), "{cleaned}");
        assert_holds(&cli, "kept", 0..100);
        sync(&cli);
        cli.done(&["bucket", "verify", &store.url, "--deep"]);
        Ok(())
    })
}

#[test]
fn a_cluster_without_a_bucket_names_the_setting() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.run(&["bucket", "status"]).exits(1).says(&["bucket_url"]);
        cli.run(&["topic", "restore", "orders"]).exits_among(&[1, 2]).says(&["bucket_url"]);
        let tiered = cli.run(&["topic", "create", "orders", "--set", "remote.storage.enable=true"]);
        tiered.exits_among(&[1, 2]).says(&["bucket_url"]);
        Ok(())
    })
}

#[test]
fn the_backup_of_a_single_partition_without_a_leader_is_unknown() -> Result<()> {
    Store::new()?.with(3, |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "orders", "--replication-factor", "1"]);
        cli.pipe(&["produce", "orders"], b"new\n").exits(0);
        let delete = ["topic", "delete", "orders", "--dry-run"];
        sync(&cli);
        cli.done(&delete).says_nothing();
        let leader = cluster.await_leader("orders", 0, None)?;
        cluster.kill(leader)?;
        let preview = cli.done(&delete);
        preview.says(&["not known to have caught up"]);
        assert!(preview.text().contains("unknown"), "{}", preview.describe());
        let status = cli.run(&["bucket", "status", "-o", "json"]).json();
        assert!(status["recovery_point_ms"].is_null(), "{status}");
        Ok(())
    })
}

#[test]
fn a_partition_that_is_not_copied_needs_no_leader() -> Result<()> {
    let store = Store::new()?;
    let config = ClusterConfig::apart(1, 2).flag("bucket-url", &store.url);
    cluster::with(config.flag("bucket-lag", "200ms"), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create scratch -p 2 -r 1 --set copy_to_bucket=false");
        cluster.terminate(cluster.await_leader("scratch", 0, None)?)?;
        done(&cli, "topic create orders -r 1");
        produce(&cli, "orders", 0..1);
        let status = done(&cli, "bucket status --sync --timeout 30s -o json").json();
        assert!(status["recovery_point_ms"].is_i64(), "{status}");
        let notes = run(&cli, "cluster health -o json").json()["notes"].to_string();
        assert!(notes.contains("the recovery point is") && !notes.contains("except"), "{notes}");
        Ok(())
    })
}

#[test]
fn a_new_active_controller_shows_the_stored_cut_while_it_can_take_none() -> Result<()> {
    let store = Store::new()?;
    let config = ClusterConfig::apart(1, 2).flag("bucket-url", &store.url);
    cluster::with(config.flag("bucket-lag", "200ms"), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders -p 1 -r 1");
        sync(&cli);
        cluster.terminate(cluster.await_leader("orders", 0, None)?)?;
        let controller = cluster.await_controller(None)?;
        cluster.terminate(controller)?;
        cluster.start_node(controller)?;
        eventually("the cut", || {
            let status = run(&cli, "bucket status -o json");
            Ok(status.is_done() && status.json()["consistent_cut_ms"].is_i64())
        })
    })
}

#[test]
fn clean_deletes_the_files_of_interrupted_uploads() -> Result<()> {
    let store = Store::new()?;
    let (id, partition) = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders -p 1");
        produce(&cli, "orders", 0..1);
        sync(&cli);
        Ok((cluster_id(&cli)?, store.partitions(&cli, "orders")?.remove(0)))
    })?;
    fs::write(partition.join("00000000000000000001-a.log#1"), "a record")?;
    done(&Cli::at(""), &format!("bucket clean {}/{id} --force --yes", store.url));
    assert!(!partition.exists());
    Ok(())
}
