//! Futures that are dropped at an await, which a seeded generator chooses.

use std::{
    collections::BTreeSet,
    future::{pending, poll_fn},
    pin::pin,
    sync::Mutex,
    task::Poll,
    time::Duration,
};

use tidemark_client::{GroupConfig, testing::Cluster};
use tidemark_protocol::random::Random;

use super::{Outcome, committed, create, fill, read, single};

const SEED: u64 = 1;

/// Drops the future when it is pending for the `limit`th time.
async fn drop_at<T>(limit: u64, future: impl Future<Output = T>) -> Option<T> {
    let (mut future, mut polls) = (pin!(future), 0);
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending if polls == limit => Poll::Ready(None),
        Poll::Pending => {
            polls += 1;
            Poll::Pending
        }
    })
    .await
}

async fn offset_of(cluster: &Cluster, group: &str) -> u32 {
    committed(cluster, group).await.pop().flatten().unwrap_or(0).try_into().unwrap()
}

#[tokio::test]
async fn a_dropped_send_is_whole_or_absent() -> Outcome {
    let (cluster, _, numbers) = single(1).await?;
    let (mut random, mut acknowledged) = (Random::new(SEED), Vec::new());
    for number in 1_000_000..1_000_300 {
        let sent = drop_at(random.below(3), numbers.send("k", &number)).await.transpose()?;
        acknowledged.extend(sent.map(|_| number));
    }
    numbers.send("k", &1_000_300).await?;
    let written = read(&cluster, "numbers").await?;
    assert!(written.is_sorted_by(|a, b| a < b) && written[0] >= 1_000_000, "{written:?}");
    assert!(acknowledged.iter().all(|it| written.contains(it)));
    assert!((1..300).contains(&acknowledged.len()), "some are dropped, and some are not");
    Ok(())
}

#[tokio::test]
async fn dropped_polls_and_commits_skip_nothing() -> Outcome {
    let (cluster, client, numbers) = single(1).await?;
    let (mut random, mut next) = (Random::new(SEED), 0);
    let mut config = GroupConfig::new("g").topic("numbers");
    (config.auto_commit, config.consumer.poll_records_max) = (Some(Duration::ZERO), 3);
    let mut member = client.group_consumer(config);
    for round in 1..=20 {
        fill(&numbers, next..10 * round).await?;
        while next < 10 * round {
            let polled = drop_at(random.below(3), member.poll(Duration::from_secs(1))).await;
            for record in polled.transpose()?.into_iter().flatten() {
                assert_eq!(numbers.decode(&record).await?.value, next);
                next += 1;
            }
            drop_at(random.below(2), member.commit()).await.transpose()?;
            assert!(offset_of(&cluster, "g").await <= next);
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_dropped_run_commits_nothing_early_and_a_dropped_transform_repeats_nothing() -> Outcome {
    const COUNT: u32 = 400;
    let (cluster, client, numbers) = single(1).await?;
    let copies = create(&client, "copies", 1).await?;
    fill(&numbers, 0..COUNT).await?;
    let (mut random, finished) = (Random::new(SEED), Mutex::new(BTreeSet::new()));
    let work = async |number: u32| {
        tokio::time::sleep(Duration::from_millis(5)).await;
        number
    };
    // A dropped member keeps its partitions until its session ends, unless it is removed.
    let group = async |name: &str| {
        drop(cluster.cli(["group", "kick", name, "only", "--yes"]).await);
        numbers.group(name).configure(|config| {
            config.auto_commit = Some(Duration::ZERO);
            config.instance = Some("only".to_owned());
        })
    };
    while offset_of(&cluster, "running").await < COUNT {
        let running = group("running").await.run(pending::<()>(), async |record| {
            let number = work(record.value).await;
            finished.lock().unwrap().insert(number);
            Ok(())
        });
        assert!(drop_at(random.below(80), running).await.transpose()?.is_none());
        let offset = offset_of(&cluster, "running").await;
        assert_eq!(finished.lock().unwrap().range(..offset).count(), offset as usize);
    }
    while offset_of(&cluster, "copying").await < COUNT {
        let copying = group("copying").await.transform(pending::<()>(), async |record| {
            Ok([copies.record("k", &work(record.value).await).await?])
        });
        assert!(drop_at(random.below(80), copying).await.transpose()?.is_none());
    }
    assert_eq!(read(&cluster, "copies").await?, Vec::from_iter(0..COUNT));
    Ok(())
}
