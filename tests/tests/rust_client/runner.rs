//! What a group's runner commits, retries and gives up.

use std::{
    future::pending,
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use tidemark_client::{
    ConsumeError, GroupError, OnFailure, Position, ProducerRecord, Record, RunError,
};
use tokio::sync::{Barrier, Notify, Semaphore};

use super::{Outcome, committed, create, fill, read, single, until};

#[tokio::test]
async fn a_record_that_keeps_failing_ends_the_run_and_begins_the_next() -> Outcome {
    let (cluster, client, numbers) = single(1).await?;
    fill(&numbers, 0..10).await?;
    client.send(ProducerRecord::to("numbers").value("no number")).await?;
    fill(&numbers, 11..20).await?;
    let seen = Mutex::new(Vec::new());
    let run = async |failing: u32| {
        let running = numbers.group("g").attempts(3).run(pending::<()>(), async |record| {
            seen.lock().unwrap().push(record.value);
            if record.value == failing { Err("the database is down".into()) } else { Ok(()) }
        });
        let error = running.await.unwrap_err();
        let RunError::Record { offset, .. } = error else { panic!("{error}") };
        (offset, committed(&cluster, "g").await, std::mem::take(&mut *seen.lock().unwrap()))
    };
    assert_eq!(run(2).await, (2, vec![Some(2)], vec![0, 1, 2, 2, 2]));
    assert_eq!(run(99).await, (10, vec![Some(10)], (2..10).collect()));
    Ok(())
}

#[tokio::test]
async fn a_failed_record_is_skipped_or_becomes_a_dead_letter_on_request() -> Outcome {
    let (cluster, client, numbers) = single(1).await?;
    create(&client, "failed", 1).await?;
    fill(&numbers, 0..4).await?;
    let dead_letter = |topic: &str| OnFailure::DeadLetter(topic.into());
    let run = async |group, on_failure| {
        let last = Notify::new();
        let group = numbers.group(group).attempts(1).on_failure(on_failure);
        let running = group.run(last.notified(), async |record| match record.value {
            1 => Err("one is odd".into()),
            3 => {
                last.notify_one();
                Ok(())
            }
            _ => Ok(()),
        });
        running.await
    };
    run("skipping", OnFailure::Skip).await?;
    run("saving", dead_letter("failed")).await?;
    for group in ["skipping", "saving"] {
        assert_eq!(committed(&cluster, group).await, [Some(4)]);
    }
    assert_eq!(read(&cluster, "failed").await?, [1]);
    let letter = client.read("failed", Position::Earliest).await?.next().await?;
    assert!(letter.headers.iter().any(|it| it.value.as_deref() == Some(b"one is odd")));

    let lost = run("losing", dead_letter("missing")).await;
    assert!(matches!(lost, Err(RunError::DeadLetter { offset: 1, .. })), "{lost:?}");
    assert!(committed(&cluster, "losing").await.iter().all(|it| *it <= Some(1)));
    Ok(())
}

#[tokio::test]
async fn a_stop_finishes_the_running_handler_and_commits_no_later_record() -> Outcome {
    let (cluster, _, numbers) = single(1).await?;
    fill(&numbers, 0..600).await?;
    let (tenth, finished) = (Notify::new(), AtomicU32::new(0));
    let running = numbers.group("g").run(tenth.notified(), async |record| {
        if record.value == 9 {
            tenth.notify_one();
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        finished.fetch_add(1, Relaxed);
        Ok(())
    });
    running.await?;
    assert_eq!((finished.into_inner(), committed(&cluster, "g").await), (10, vec![Some(10)]));
    Ok(())
}

/// The stuck partition has many times what a lane holds.
#[tokio::test]
async fn a_stuck_partition_delays_no_other_and_loses_nothing() -> Outcome {
    const COUNT: u32 = 20_000;
    let (cluster, _, numbers) = single(2).await?;
    fill(&numbers, 0..COUNT).await?;
    let (gate, next, count) = (Semaphore::new(0), Mutex::new([0, 0]), AtomicU32::new(0));
    let watching = async {
        let has_passed = async || committed(&cluster, "g").await.get(1) > Some(&Some(9_000));
        until("the other partition", has_passed).await;
        assert_eq!(committed(&cluster, "g").await[0], Some(0));
        gate.add_permits(1);
        until("all records", async || count.load(Relaxed) == COUNT).await;
    };
    let group = numbers.group("g").configure(|it| it.consumer.response_bytes = 16 << 10);
    let running = group.run(watching, async |record| {
        if record.partition == 0 {
            drop(gate.acquire().await?);
        }
        let next = &mut next.lock().unwrap()[record.partition as usize];
        assert_eq!(record.offset, std::mem::replace(next, record.offset + 1));
        count.fetch_add(1, Relaxed);
        Ok(())
    });
    running.await?;
    assert_eq!(committed(&cluster, "g").await, next.into_inner()?.map(Some));
    Ok(())
}

#[tokio::test]
async fn members_that_join_and_stop_repeat_no_record() -> Outcome {
    const COUNT: u32 = 3_000;
    let (_cluster, _, numbers) = single(4).await?;
    fill(&numbers, 0..COUNT).await?;
    let (seen, counts) = (Mutex::new(Vec::new()), [AtomicU32::new(0), AtomicU32::new(0)]);
    let member = async |index: usize, stop: &dyn Fn() -> bool| {
        let running = numbers.group("g").run(until("the stop", async || stop()), async |record| {
            // Records are left until the second member has had some.
            if counts[1].load(Relaxed) < 50 {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            seen.lock().unwrap().push(record.value);
            counts[index].fetch_add(1, Relaxed);
            Ok(())
        });
        running.await
    };
    let visitor = async {
        until("the first member", async || counts[0].load(Relaxed) > 0).await;
        member(1, &|| counts[1].load(Relaxed) >= 10).await?;
        counts[1].store(50, Relaxed);
        Ok(())
    };
    let has_all = || seen.lock().unwrap().len() >= COUNT as usize;
    tokio::try_join!(member(0, &has_all), visitor)?;
    let mut seen = seen.into_inner()?;
    seen.sort_unstable();
    assert_eq!(seen, Vec::from_iter(0..COUNT));
    Ok(())
}

#[tokio::test]
async fn a_missing_topic_and_deleted_records_end_the_run() -> Outcome {
    let (cluster, client, numbers) = single(1).await?;
    let run = async |topic: &super::Numbers| match topic
        .group("g")
        .run(pending::<()>(), async |_| Ok(()))
        .await
    {
        Err(RunError::Group(GroupError::Consume(error))) => error,
        other => panic!("{other:?}"),
    };
    assert!(matches!(run(&client.topic("numbrs")).await, ConsumeError::UnknownTopic { .. }));
    fill(&numbers, 0..10).await?;
    cluster.cli(["consume", "numbers", "--group", "g", "-n", "2"]).await?;
    cluster.cli(["topic", "trim", "numbers", "--before", "5", "--yes"]).await?;
    assert!(matches!(run(&numbers).await, ConsumeError::Gap { offsets, .. } if offsets == (2..5)));
    Ok(())
}

#[tokio::test]
async fn a_transform_whose_output_is_refused_commits_nothing_of_it() -> Outcome {
    let (cluster, client, numbers) = single(1).await?;
    let copies = create(&client, "copies", 1).await?;
    fill(&numbers, 0..5).await?;
    let running = numbers.group("g").transform(pending::<()>(), async |record| {
        let copy = copies.record("k", &record.value).await?;
        Ok([copy.clone(), copy.partition(if record.value == 3 { 7 } else { 0 })])
    });
    assert!(matches!(running.await, Err(RunError::Transaction(_))));
    let done = committed(&cluster, "g").await.pop().flatten().unwrap_or(0);
    assert!(done <= 3, "{done}");
    let expected: Vec<_> = (0..u32::try_from(done)?).flat_map(|it| [it, it]).collect();
    assert_eq!(read(&cluster, "copies").await?, expected);
    Ok(())
}

#[tokio::test]
async fn a_refused_output_fails_only_its_input() -> Outcome {
    let (cluster, client, numbers) = single(1).await?;
    let copies = create(&client, "copies", 1).await?;
    fill(&numbers, 0..5).await?;
    let last = Notify::new();
    let copy = async |record: Record<u32>| {
        let padding = vec![0; if record.value == 2 { 2 << 20 } else { 0 }];
        Ok([copies.record("k", &record.value).await?.header("padding", padding)])
    };
    let error = numbers.group("g").transform(pending::<()>(), &copy).await.unwrap_err();
    assert!(matches!(error, RunError::Record { offset: 2, .. }), "{error}");
    assert_eq!(read(&cluster, "copies").await?, [0, 1]);
    let skipping = numbers.group("g").on_failure(OnFailure::Skip).transform(last.notified(), &copy);
    let watching = async {
        until("the commit", async || committed(&cluster, "g").await == [Some(5)]).await;
        last.notify_one();
    };
    tokio::join!(skipping, watching).0?;
    assert_eq!(read(&cluster, "copies").await?, [0, 1, 3, 4]);
    Ok(())
}

#[tokio::test]
async fn handlers_wait_for_the_commit_of_large_outputs() -> Outcome {
    let (cluster, client, numbers) = single(1).await?;
    let copies = create(&client, "copies", 1).await?;
    fill(&numbers, 0..40).await?;
    let last = Notify::new();
    let running = numbers.group("g").transform(last.notified(), async |record| {
        if record.value == 39 {
            // Two limits of 4 MiB hold at most 18 of these outputs.
            assert!(committed(&cluster, "g").await >= vec![Some(20)]);
            last.notify_one();
        }
        Ok([copies.record("k", &record.value).await?.header("padding", vec![0; 512 << 10])])
    });
    running.await?;
    assert_eq!(read(&cluster, "copies").await?, Vec::from_iter(0..40));
    Ok(())
}

#[tokio::test]
async fn outputs_that_are_finished_together_are_committed_in_steps() -> Outcome {
    const PARTITIONS: u32 = 8;
    let (cluster, client, numbers) = single(PARTITIONS).await?;
    let copies = create(&client, "copies", 1).await?;
    for partition in 0..PARTITIONS {
        client.send(numbers.record("k", &partition).await?.partition(partition)).await?;
    }
    let (together, stop) = (Barrier::new(PARTITIONS as usize), Notify::new());
    let running = numbers.group("g").transform(stop.notified(), async |record| {
        let output = copies.record("k", &record.value).await?.header("padding", vec![0; 512 << 10]);
        together.wait().await;
        stop.notify_one();
        Ok([output])
    });
    running.await?;
    assert_eq!(read(&cluster, "copies").await?, Vec::from_iter(0..PARTITIONS));
    assert_eq!(committed(&cluster, "g").await, [Some(1); PARTITIONS as usize]);
    let offsets = cluster.cli(["consume", "copies", "-e", "-f", "%o "]).await?;
    assert_eq!(offsets, "0 2 4 6 8 10 12 14 ", "a marker follows each");
    Ok(())
}

#[tokio::test]
async fn a_stop_after_the_loss_of_the_group_is_no_success() -> Outcome {
    let (mut cluster, _client, numbers) = single(1).await?;
    fill(&numbers, 0..1).await?;
    let (handled, stop) = (Notify::new(), Notify::new());
    let group = numbers.group("g").configure(|config| config.auto_commit = None);
    let running = group.run(stop.notified(), async |_| {
        handled.notify_one();
        Ok(())
    });
    let outage = async {
        handled.notified().await;
        cluster.kill(1).await?;
        // No connection is left, so the clock can skip the session's timeout.
        tokio::time::pause();
        tokio::time::sleep(Duration::from_mins(2)).await;
        stop.notify_one();
        Outcome::Ok(())
    };
    let (outcome, killed) = tokio::join!(running, outage);
    killed?;
    assert!(matches!(outcome, Err(RunError::Unconfirmed)), "{outcome:?}");
    Ok(())
}

#[tokio::test]
async fn a_topic_that_is_deleted_ends_the_run() -> Outcome {
    let (cluster, _client, numbers) = single(1).await?;
    fill(&numbers, 0..1).await?;
    let running = numbers.group("g").run(pending::<()>(), async |_| {
        Ok(cluster.cli(["topic", "delete", "numbers", "--yes"]).await.map(drop)?)
    });
    let error = running.await.unwrap_err();
    assert!(
        matches!(error, RunError::Group(GroupError::Consume(ConsumeError::UnknownTopic { .. }))),
        "{error}"
    );
    Ok(())
}
