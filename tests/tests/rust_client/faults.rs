//! A runner and a transform on a secured cluster, through kills of brokers and workers and a rotated password.

use std::{
    collections::BTreeSet,
    future::pending,
    path::Path,
    sync::{Arc, Mutex},
};

use tidemark_client::{ClientConfig, LoginFile, RunError};
use tokio::task::JoinSet;

use super::{Numbers, Outcome, fill, nodes, read, until};

const STEPS: u32 = 5;
const RECORDS_PER_STEP: u32 = 20_000;

type Seen = Arc<Mutex<BTreeSet<u32>>>;

/// Dropping it ends the runs at whatever they are awaiting, and closes their connections.
async fn worker(login: &Path, name: &str, seen: &Seen) -> Outcome<JoinSet<Result<(), RunError>>> {
    let client = LoginFile::read(login)?.connect(ClientConfig::default()).await?;
    let (numbers, copies): (Numbers, Numbers) = (client.topic("numbers"), client.topic("copies"));
    let (mut runs, seen) = (JoinSet::new(), Arc::clone(seen));
    runs.spawn(numbers.group("shop-seeing").run(pending::<()>(), async move |record| {
        seen.lock().unwrap().insert(record.value);
        Ok(())
    }));
    // A successor of this name ends the open transaction at once.
    let copying = numbers.group("shop-copying").configure(|it| it.instance = Some(name.to_owned()));
    runs.spawn(copying.transform(pending::<()>(), async move |record| {
        Ok([copies.record((record.value % 7).to_string(), &record.value).await?])
    }));
    Ok(runs)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_record_is_skipped_and_each_output_is_written_once() -> Outcome {
    let options = nodes(3).secure().setting("group_session_timeout", "6s");
    let (mut cluster, dir) = (options.start().await?, tempfile::tempdir()?);
    let (saved, login) = (dir.path().to_str().unwrap(), dir.path().join("tidemark.toml"));
    cluster.cli(["topic", "create", "numbers", "copies", "--partitions", "6"]).await?;
    let rights = ["--produce", "numbers", "--produce", "copies", "--consume", "numbers"];
    cluster.cli([&["user", "create", "shop", "--save", saved], &rights[..]].concat()).await?;
    let client = LoginFile::read(&login)?.connect(ClientConfig::default()).await?;
    let (numbers, seen) = (client.topic("numbers"), Seen::default());
    let mut workers = [worker(&login, "a", &seen).await?, worker(&login, "b", &seen).await?];
    for step in 0..STEPS {
        let first = step * RECORDS_PER_STEP;
        let fault = async {
            until("the step to begin", async || seen.lock().unwrap().last() >= Some(&first)).await;
            match step {
                0 | 3 => {
                    let killed = cluster.kill_leader("copies", step).await?;
                    cluster.restart(killed).await?;
                }
                1 => workers[0] = worker(&login, "a", &seen).await?,
                2 => drop(cluster.cli(["user", "password", "shop", "--save", saved]).await?),
                _ => workers[1] = worker(&login, "c", &seen).await?,
            }
            Ok(())
        };
        tokio::try_join!(fill(&numbers, first..first + RECORDS_PER_STEP), fault)?;
    }
    let all = Vec::from_iter(0..STEPS * RECORDS_PER_STEP);
    until("all records", async || {
        let ended = workers.iter_mut().find_map(JoinSet::try_join_next);
        assert!(ended.is_none(), "{ended:?}");
        let has_seen_all = seen.lock().unwrap().len() == all.len();
        has_seen_all && cluster.cli(["group", "lag", "shop-copying", "--wait", "2s"]).await.is_ok()
    })
    .await;
    // The worker without a successor may have left a transaction, which hides later outputs until it times out.
    until("the end of all transactions", async || {
        let listed = cluster.cli(["txn", "list"]).await;
        listed.is_ok_and(|it| {
            ["ongoing", "committing", "aborting"].iter().all(|open| !it.contains(open))
        })
    })
    .await;
    assert!(read(&cluster, "numbers").await? == all, "an input is missing or repeated");
    assert!(read(&cluster, "copies").await? == all, "an output is missing or repeated");
    Ok(())
}
