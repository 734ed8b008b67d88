//! A source that is far away, or has a broker that hangs.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use tidemark_protocol::messages::{DeleteRecordsPartition, DeleteRecordsRequest};
use tidemark_tests::{cli::Cli, raw::Raw, rigs::bucket::produce, wait::eventually};

use super::{await_last, may_write, with_pair};

#[test]
fn verify_compares_a_source_that_is_trimmed_several_times_per_round_trip() -> Result<()> {
    const RECORDS: u64 = 5_000;
    const DELAY: Duration = Duration::from_millis(300);
    const TRIM_INTERVAL: Duration = Duration::from_millis(20);
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        // It bypasses the proxy, so the trims are not delayed.
        let mut trimmer = Raw::open(east.broker(1)?)?;
        let partition = trimmer.create_topic("orders", 1, &[])?[0];
        produce(&old, "orders", 0..RECORDS);
        new.done(&["mirror", "start", "east"]);
        await_last(&new, "orders", RECORDS - 1)?;
        east.network().proxy(1).context("no proxy")?.change(|it| it.from_target.delay = DELAY);

        let (running, stopped) = mpsc::channel::<()>();
        let trimming = thread::spawn(move || {
            let mut start = 0;
            while stopped.recv_timeout(TRIM_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                start += 1;
                let partitions =
                    vec![DeleteRecordsPartition { partition, before_offset: Some(start) }];
                let request =
                    DeleteRecordsRequest { timeout_ms: 10_000, partitions, keeps_offloaded: false };
                trimmer.call(&request, &[])?.0?.partitions.remove(0)?;
            }
            anyhow::Ok(start)
        });
        let verified = new.run(&["mirror", "verify", "east", "-o", "json"]);
        drop(running);
        let start = trimming.join().expect("the trimmer does not panic")?;
        let equal = verified.exits(0).json()["topics"][0]["equal_records"].as_u64();
        ensure!(start > 0, "nothing was trimmed");
        ensure!(equal >= Some(RECORDS - start), "{equal:?} records from offset {start} on");
        Ok(())
    })
}

#[test]
fn settings_and_acls_are_copied_while_a_broker_of_the_source_hangs() -> Result<()> {
    /// Just below the time after which a request to the source fails.
    const DELAY_MAX: Duration = Duration::from_secs(28);
    with_pair(3, |east, west| {
        let controller = east.await_controller(None)?;
        let (old, new) = (Cli::new(east.broker(controller)?), west.cli());
        old.done(&["topic", "create", "orders", "-r", "3"]);
        new.done(&["mirror", "start", "east", "--access", "--allow-open"]);
        east.pause(controller % 3 + 1)?;
        // The rounds ask the brokers in turn, so one of these changes meets the hung one.
        for round in 1..=4 {
            let (user, size) = (format!("user-{round}"), format!("777{round}"));
            let setting = format!("max_batch_bytes={size}777");
            new.done(&["user", "create", &user]);
            old.done(&["topic", "alter", "orders", "--set", &setting, "--yes"]);
            old.done(&["user", "create", &user, "--produce", "orders"]);
            let changed_at = Instant::now();
            eventually("the changes", || {
                let described = new.run(&["topic", "describe", "orders", "-o", "json"]);
                Ok(described.text().contains(&format!("{size}777")) && may_write(&new, &user))
            })?;
            ensure!(changed_at.elapsed() < DELAY_MAX, "round {round}: {:?}", changed_at.elapsed());
        }
        Ok(())
    })
}
