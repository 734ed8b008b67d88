//! What a restore brings back besides records: offsets, queues, trims and users, as of one time.

use std::fs;

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    process::BrokerConfig,
    rigs::bucket::{PARTIAL, Store, assert_holds, cluster_id, done, produce, records, run, sync},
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
fn progress_and_trims_are_restored_as_of_the_partition_that_is_furthest_behind() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create in out jobs");
        done(&cli, "group alter mailer --attempts 7");
        produce(&cli, "in", 0..300);
        produce(&cli, "jobs", 0..100);
        work(&cli, 0);
        sync(&cli);

        // A file in place of its directory stops the backup of the results.
        let (results, away) = (store.partitions(&cli, "out")?.remove(0), tempfile::tempdir()?);
        cluster.pause(1)?;
        fs::rename(&results, away.path().join("0"))?;
        fs::write(&results, "")?;
        cluster.resume(1)?;
        produce(&cli, "out", 0..1);
        work(&cli, 100);
        produce(&cli, "in", 300..301);
        let backup = format!("consume in --from {} -f %o,", store.url);
        eventually("the rest copied", || Ok(run(&cli, &backup).text().ends_with("300,")))?;
        cluster.kill(1)?;
        fs::remove_file(&results)?;
        Ok(fs::rename(away.path().join("0"), &results)?)
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        let report = done(&cli, "cluster restore --yes -o json").json();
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

/// With the default `bucket_lag`, no manifest is written between the trim and the loss.
#[test]
fn an_acknowledged_trim_survives_and_users_return_only_with_the_key() -> Result<()> {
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
    sync(&admin);
    done(&admin, "topic trim orders --before 60 --yes");
    lost.kill()?;

    let (admin, broker) = start("new", "wrong-key")?;
    let report = run(&admin, "cluster restore --yes -o json").exits(PARTIAL).json();
    assert_eq!(report["missing_users"][0], "shop");
    assert_holds(&admin, "orders", 60..100);
    broker.stop()?;

    let (admin, broker) = start("new", "key")?;
    done(&admin, "cluster restore --yes");
    let (login, address) = (path("shop/tidemark.toml"), broker.address());
    let read = ["--login", &login, "--brokers", &address, "consume", "orders", "-e"];
    assert_eq!(Cli::new(&broker).done(&read).text(), records(60..100));
    Ok(())
}
