//! Every form of a restore from a lost cluster, whose backup ends within transactions.

use std::fs;

use anyhow::Result;
use tidemark_client::{Client, ProducerRecord, TransactionalConfig};
use tidemark_tests::{
    cli::Cli,
    cluster,
    rigs::bucket::{Store, cluster_id, done, files, moment, produce, records, run, sync},
    wait::eventually,
};
use tokio::runtime::Runtime;

fn committed(cli: &Cli, topic: &str) -> String {
    done(cli, &format!("consume {topic} -e --read-committed")).text().replace('\n', " ")
}

#[test]
fn each_form_gives_the_committed_records_of_its_state_and_ends_every_transaction() -> Result<()> {
    let (store, runtime) = (Store::new()?, Runtime::new()?);
    let (source, at_ms) = cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create payments refunds");
        let client = runtime.block_on(Client::connect(cluster.client_config()))?;
        let write = |id: &str, topic: &'static str, value: &'static str| {
            runtime.block_on(async {
                let mut producer =
                    client.transactional_producer(TransactionalConfig::new(id)).await?;
                producer.begin()?;
                producer.send(ProducerRecord::to(topic).value(value)).await?.await?;
                anyhow::Ok(producer)
            })
        };
        runtime.block_on(write("first", "payments", "early")?.commit())?;
        let at_ms = moment(&cli)?;
        runtime.block_on(write("first", "payments", "later")?.commit())?;
        sync(&cli);
        // The open transactions end the uploads before the markers of the others, and hold back the next cut.
        let mut aborting = write("aborting", "payments", "aborted")?;
        let mut committing = write("committing", "refunds", "committed")?;
        let _open = [write("one", "payments", "open")?, write("two", "refunds", "open")?];
        runtime.block_on(aborting.abort())?;
        runtime.block_on(committing.commit())?;
        eventually("the uploads", || {
            run(&cli, "bucket status --sync --timeout 1s");
            let copy = |topic| {
                run(&cli, &format!("consume {topic} -e --from {} --read-uncommitted", store.url))
            };
            Ok(copy("refunds").text() == "committed\n"
                && copy("payments").text().contains("aborted"))
        })?;
        let source = cluster_id(&cli)?;
        cluster.kill(1)?;
        Ok((source, at_ms))
    })?;
    // With its marker, each transaction has two offsets.
    let forms = [
        (String::new(), [("early later ", 4), ("", 0)]),
        ("--consistent".to_owned(), [("early later ", 4), ("", 0)]),
        ("--latest".to_owned(), [("early later ", 6), ("committed ", 2)]),
        (format!("--at {at_ms}"), [("early ", 2), ("", 0)]),
        (format!("--at {at_ms} --latest"), [("early ", 2), ("", 0)]),
    ];
    for (flags, expected) in forms {
        store.with(1, |cluster| {
            let cli = cluster.cli();
            done(&cli, format!("cluster restore {source} --yes {flags}").trim_end());
            for (topic, (values, end)) in ["payments", "refunds"].into_iter().zip(expected) {
                let copy = format!("{topic}-copy");
                done(
                    &cli,
                    format!("topic restore {topic} --from {source} --as {copy} {flags}").trim_end(),
                );
                for name in [topic, &copy] {
                    assert_eq!(committed(&cli, name), values, "{name} with {flags:?}");
                    cli.pipe(&["produce", name], b"next\n").exits(0);
                    let offsets = done(&cli, &format!("consume {name} -e -f %o\n"));
                    assert_eq!(
                        offsets.text().lines().last(),
                        Some(&*end.to_string()),
                        "{name} with {flags:?}"
                    );
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn an_old_consistent_cut_is_restored_only_on_request() -> Result<()> {
    let store = Store::new()?;
    let source = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..5);
        done(&cli, "consume orders --group billing -n 2");
        sync(&cli);
        let source = cluster_id(&cli)?;
        let dir = store.dir.path().join(&source).join("consistent-cuts");
        let kept = files(&dir, Some("json"))?.len();
        // The tolerance is 1.25 times `bucket_lag`, and 10 s.
        let due_ms = moment(&cli)? + 11_000;
        eventually("the tolerance to pass", || {
            Ok(std::time::UNIX_EPOCH.elapsed()?.as_millis() > due_ms)
        })?;
        produce(&cli, "orders", 5..9);
        sync(&cli);
        cluster.kill(1)?;
        files(&dir, Some("json"))?[kept..].iter().try_for_each(fs::remove_file)?;
        Ok(source)
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        for command in
            ["cluster restore --yes".to_owned(), format!("topic restore orders --from {source}")]
        {
            run(&cli, &command).exits(4).says(&[
                "--consistent",
                "--latest",
                "nothing was restored",
            ]);
        }
        assert_eq!(done(&cli, "topic list -o name").text(), "");
        let restored = done(&cli, "cluster restore --consistent --yes");
        assert!(restored.text().contains("leaves out 4 later records"), "{}", restored.describe());
        assert_eq!(done(&cli, "consume orders --group billing -e").text(), records(2..5));
        Ok(())
    })
}
