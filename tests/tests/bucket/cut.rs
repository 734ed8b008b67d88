//! What a restore brings back besides records: offsets, queues, trims and users, as of one time.

use std::fs;

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    process::BrokerConfig,
    rigs::bucket::{
        PARTIAL, Store, assert_holds, cluster_id, done, produce, records, refuse, run, sync,
    },
    wait::eventually,
};

/// Reads 100 inputs and 30 jobs, writes the results, and trims the input.
fn work(cli: &Cli, first: u64) {
    let end = first + 100;
    assert_eq!(done(cli, "consume in --group copy -n 100").text(), records(first..end));
    done(cli, "consume jobs --queue mailer -n 30");
    produce(cli, "out", first..end);
    done(cli, &format!("topic trim in --before {end} --yes"));
}

#[test]
fn progress_and_trims_are_restored_as_of_the_cut() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create in out jobs");
        done(&cli, "group alter mailer --attempts 7");
        produce(&cli, "in", 0..300);
        produce(&cli, "jobs", 0..100);
        work(&cli, 0);
        sync(&cli);

        let end_outage = refuse(&store.partitions(&cli, "out")?[0], cluster)?;
        produce(&cli, "out", 0..1);
        work(&cli, 100);
        produce(&cli, "in", 300..301);
        let backup = format!("consume in --from {} -f %o,", store.url);
        eventually("the rest copied", || Ok(run(&cli, &backup).text().ends_with("300,")))?;
        cluster.kill(1)?;
        end_outage()
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        let report = done(&cli, "cluster restore --latest --yes -o json").json();
        assert!(report["cut_ms"].is_i64() && report["topics"][0]["untrimmed"] == 100, "{report}");
        assert_holds(&cli, "out", 0..100);
        assert_holds(&cli, "in", 100..301);
        assert_eq!(done(&cli, "consume in --group copy -e").text(), records(100..301));
        assert_eq!(done(&cli, "consume jobs --queue mailer -e").text(), records(30..100));
        let altered = done(&cli, "group alter mailer --attempts 8 -o json").json();
        assert_eq!(altered["changes"][0]["before"], "7");
        Ok(())
    })
}

#[test]
fn a_group_reads_all_of_a_partition_whose_commits_were_not_copied() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        done(&cli, "topic create settings --set cleanup_policy=compact");
        cli.pipe(&["produce", "settings", "-K", "="], b"colour=red\n").exits(0);
        produce(&cli, "orders", 0..10);
        done(&cli, "consume orders --group billing -n 4");
        done(&cli, "topic add-partitions orders --total 2 --yes");
        cli.pipe(&["produce", "orders", "--partition", "1"], b"new\n").exits(0);
        sync(&cli);
        Ok(())
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        let report = done(&cli, "cluster restore --yes -o json").json();
        let warnings = report["warnings"].as_array().map(Vec::len);
        assert!(report["group_offsets"] == 2 && warnings == Some(1), "{report}");
        let read = done(&cli, "consume orders --group billing --offset end -n 7 -f %p:%o,");
        assert!(read.text().contains("1:0,") && !read.text().contains("0:3,"), "{}", read.text());
        Ok(())
    })
}

#[test]
fn only_the_latest_state_has_a_compacted_topic_that_is_ahead_of_the_cut() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create rows");
        done(&cli, "topic create progress --set cleanup_policy=compact");
        produce(&cli, "rows", 0..1);
        sync(&cli);
        let end_outage = refuse(&store.partitions(&cli, "rows")?[0], cluster)?;
        produce(&cli, "rows", 1..10);
        let age = || cluster.broker(1)?.metric("tidemark_bucket_cut_lag_seconds");
        eventually("an old cut", || Ok(age()? > Some(0.5)))?;
        cli.pipe(&["produce", "progress", "-K", "="], b"rows=10\n").exits(0);
        let backup = format!("consume progress --from {}", store.url);
        eventually("the progress copied", || Ok(run(&cli, &backup).text() == "10\n"))?;

        run(&cli, "topic delete rows --dry-run").says(&["the backup of rows is", "behind"]);
        run(&cli, "topic delete progress --dry-run").exits(0).says_nothing();
        cluster.kill(1)?;
        end_outage()
    })?;
    store.with(1, |cluster| {
        let report = done(&cluster.cli(), "cluster restore --dry-run -o json").json();
        let progress = &report["topics"][0];
        assert!(progress["records"] == 0 && progress["left_out"] == 1, "{report}");
        let report = done(&cluster.cli(), "cluster restore --latest --dry-run -o json").json();
        assert_eq!(report["topics"][0]["records"], 1, "{report}");
        Ok(())
    })
}

#[test]
fn dead_letters_are_redriven_after_the_restore_of_a_restored_cluster() -> Result<()> {
    let store = Store::new()?;
    let mut source = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create jobs");
        done(&cli, "group alter mailer --dead-letters jobs.dead");
        produce(&cli, "jobs", 0..3);
        cli.run(&["consume", "jobs", "--queue", "mailer", "--exec", "exit 65", "-e"]);
        eventually("the letters", || {
            Ok(run(&cli, "consume jobs.dead -e -f %o,").text() == "0,1,2,")
        })?;
        sync(&cli);
        cluster_id(&cli)
    })?;
    for is_last in [false, true] {
        source = store.with(1, |cluster| {
            let cli = cluster.cli();
            done(&cli, &format!("cluster restore {source} --yes"));
            if is_last {
                done(&cli, "group redrive mailer --yes");
                assert_eq!(done(&cli, "consume jobs --queue mailer -e").text(), records(0..3));
            }
            sync(&cli);
            cluster_id(&cli)
        })?;
    }
    Ok(())
}

#[test]
fn users_return_only_with_the_key() -> Result<()> {
    let (store, dir) = (Store::new()?, tempfile::tempdir()?);
    let path = |name: &str| dir.path().join(name).display().to_string();
    fs::write(path("key"), "0123456789abcdef".repeat(2))?;
    fs::write(path("wrong-key"), "fedcba9876543210".repeat(2))?;
    let start = |data: &str, key: &str| -> Result<_> {
        let config = BrokerConfig::new(&dir.path().join(data))?.flag("bucket-url", &store.url);
        let config = config.flag("security-dir", &path("secure"));
        let broker = config.flag("bucket-key-file", &path(key)).start()?;
        Ok((Cli::new(&broker).variable("TIDEMARK_SECURITY_DIR", &path("secure")), broker))
    };
    let (admin, lost) = start("lost", "key")?;
    done(&admin, "topic create orders");
    produce(&admin, "orders", 0..100);
    admin.done(&["user", "create", "shop", "--consume", "orders", "--save", &path("shop")]);
    done(&admin, "topic trim orders --before 60 --yes");
    sync(&admin);
    lost.kill()?;

    store.with(1, |open| {
        for restore in ["cluster restore --dry-run", "cluster restore --latest --yes"] {
            run(&open.cli(), restore).exits(4).says(&["security_dir", "--allow-open"]);
        }
        run(&open.cli(), "cluster restore --allow-open --dry-run").exits(0);
        Ok(())
    })?;

    let (admin, broker) = start("new", "wrong-key")?;
    let report = run(&admin, "cluster restore --latest --yes -o json").exits(PARTIAL).json();
    assert_eq!(report["missing_users"][0], "shop");
    assert_holds(&admin, "orders", 60..100);
    broker.stop()?;

    let (admin, broker) = start("new", "key")?;
    done(&admin, "cluster restore --latest --yes");
    let (login, address) = (path("shop/tidemark.toml"), broker.address());
    let read = ["--login", &login, "--brokers", &address, "consume", "orders", "-e"];
    assert_eq!(Cli::new(&broker).done(&read).text(), records(60..100));

    let before = done(&admin, "user list -o name").text().to_owned();
    done(&admin, "user delete shop --yes");
    let after = done(&admin, "user list -o json").json();
    let report = done(&admin, "cluster restore --latest --yes -o json").json();
    assert!(before.contains("shop") && report["acls_and_quotas"] == 0, "{report}");
    assert_eq!(done(&admin, "user list -o json").json(), after);
    Ok(())
}

#[test]
fn a_trim_does_not_wait_for_the_bucket() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        sync(&cli);
        let end_outage = refuse(&store.dir.path().join(cluster_id(&cli)?), cluster)?;
        done(&cli, "topic trim orders --before 6 --yes");
        cluster.pause(1)?;
        end_outage()?;
        cluster.resume(1)?;
        sync(&cli);
        assert_eq!(
            done(&cli, &format!("consume orders --from {}", store.url)).text(),
            records(6..10)
        );
        Ok(())
    })
}
