//! `cluster restore --consistent`: one moment of the lost cluster.

use std::{fs, path::PathBuf};

use anyhow::Result;
use tidemark_client::{Client, ProducerRecord, TransactionalConfig};
use tidemark_tests::{
    cli::Cli,
    cluster,
    rigs::bucket::{Store, assert_holds, cluster_id, done, files, produce, records, run, sync},
    wait::eventually,
};

/// The consistent cuts of a cluster, oldest first.
fn cuts(store: &Store, cli: &Cli) -> Result<Vec<PathBuf>> {
    files(&store.dir.path().join(cluster_id(cli)?).join("consistent-cuts"), Some("json"))
}

/// Deletes them, as if the cluster had been lost just before it stored them.
fn forget(cuts: &[PathBuf]) -> Result<()> {
    Ok(cuts.iter().try_for_each(fs::remove_file)?)
}

#[test]
fn records_progress_trims_and_topics_are_those_of_the_cut() -> Result<()> {
    let store = Store::new()?;
    let (source, later) = cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create rows gone");
        done(&cli, "topic create progress --set cleanup_policy=compact");
        let work = |first: u64| {
            produce(&cli, "rows", first..first + 10);
            let progress = format!("rows={}\n", first + 10);
            cli.pipe(&["produce", "progress", "-K", "="], progress.as_bytes()).exits(0);
            done(&cli, "consume rows --group readers -n 6");
            done(&cli, &format!("topic trim rows --before {} --yes", first + 2));
            sync(&cli);
        };
        produce(&cli, "gone", 0..3);
        work(0);
        let count = cuts(&store, &cli)?.len();
        done(&cli, "topic delete gone --yes");
        done(&cli, "topic create new");
        work(10);
        assert!(done(&cli, "bucket status -o json").json()["consistent_cut_ms"].is_i64());
        Ok((cluster_id(&cli)?, cuts(&store, &cli)?.split_off(count)))
    })?;
    forget(&later)?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        let plan = done(&cli, "cluster restore --consistent --dry-run");
        for words in
            ["leaves out 9 later records", "new\" that was created after", "gone\" is back"]
        {
            assert!(plan.text().contains(words), "{}", plan.text());
        }
        for _ in 0..2 {
            done(&cli, &format!("cluster restore {source} --consistent --yes"));
        }
        assert_eq!(done(&cli, "topic list -o name").text(), "gone\nprogress\nrows\n");
        assert_holds(&cli, "gone", 0..3);
        assert_holds(&cli, "rows", 2..10);
        assert_eq!(done(&cli, "consume progress -e").text(), "10\n");
        assert_eq!(done(&cli, "consume rows --group readers -e").text(), records(6..10));
        run(&cli, &format!("cluster restore {source} --latest --yes")).exits(4);
        done(&cli, &format!("topic restore rows --from {source} --latest --as newest"));
        // Its start is that of the cut.
        assert_holds(&cli, "newest", 2..20);
        Ok(())
    })
}

#[test]
fn a_transaction_that_was_open_at_the_cut_is_aborted_although_it_has_committed_since() -> Result<()>
{
    let store = Store::new()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let later = cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create in out");
        done(&cli, "topic create state --set cleanup_policy=compact");
        produce(&cli, "in", 0..2);
        sync(&cli);
        let client = runtime.block_on(Client::connect(cluster.client_config()))?;
        let config = TransactionalConfig::new("counter");
        let mut producer = runtime.block_on(client.transactional_producer(config))?;
        for count in [1, 2] {
            runtime.block_on(async {
                producer.begin()?;
                for topic in ["out", "state"] {
                    let record = ProducerRecord::to(topic).key("count").value(count.to_string());
                    producer.send(record).await?.await?;
                }
                anyhow::Ok(producer.send_offsets("counter", None, [("in", 0, count)]).await?)
            })?;
            if count == 2 {
                let pause =
                    || cluster.broker(1)?.metric("tidemark_bucket_consistent_cut_pause_seconds");
                let before = pause()?;
                eventually("a cut with the open transaction", || {
                    run(&cli, "bucket status --sync --timeout 1s").exits(5);
                    Ok(pause()? != before)
                })?;
            }
            runtime.block_on(producer.commit())?;
            sync(&cli);
        }
        let mut all = cuts(&store, &cli)?;
        let is_undecided =
            |it: String| it.contains("producer_id") && it.contains(r#""committing":[]"#);
        let first = all.iter().rposition(|it| fs::read_to_string(it).is_ok_and(is_undecided));
        Ok(all.split_off(first.expect("that cut is stored after the commit") + 1))
    })?;
    forget(&later)?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "cluster restore --consistent --yes");
        cli.pipe(&["produce", "out"], b"next\n").exits(0);
        let read =
            |topic| done(&cli, &format!("consume {topic} -e --read-committed")).text().to_owned();
        assert_eq!([read("out"), read("state")], ["1\nnext\n", "1\n"]);
        assert_eq!(done(&cli, "consume in --group counter -e").text(), records(1..2));
        Ok(())
    })
}

#[test]
fn a_restore_is_not_called_consistent_without_a_cut_or_after_another_restore() -> Result<()> {
    let store = Store::new()?;
    let source = store.with(3, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..5);
        sync(&cli);
        cluster_id(&cli)
    })?;
    store.with(1, |cluster| {
        let (cli, restore) = (cluster.cli(), format!("cluster restore {source} --yes"));
        done(&cli, &format!("{restore} --latest"));
        run(&cli, &format!("{restore} --consistent")).exits(4).says(&["not to this cut"]);
        fs::remove_dir_all(store.dir.path().join(&source).join("consistent-cuts"))?;
        run(&cli, &format!("{restore} --consistent")).says(&["no consistent cut", "--latest"]);
        Ok(())
    })
}
