//! `tidemark bench produce`: measures how fast records are acknowledged.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use clap::Args;
use tidemark_client::Client;
use tokio::{runtime::Handle, task::JoinSet};

use super::{
    BenchTopic, RECORDS_DEFAULT, Setup, Volume,
    load::{Load, LoadResult, LoadState, StopOnDrop},
    report::{self, BenchReport, LatencyOf, LoadReport},
};
use crate::{exit::CliError, format::progress::Progress, session::Session};

/// How often the progress bar is updated.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);

/// Measure produce throughput and acknowledgement latency
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark bench produce
  tidemark bench produce --record-bytes 100 --records 5M --partitions 8 --producers 2
  tidemark bench produce --rate 10k --duration 30s --durability disk --json produce.json")]
pub(super) struct ProduceArgs {
    #[command(flatten)]
    pub(super) setup: Setup,

    #[command(flatten)]
    volume: Volume,

    /// Records per second, across all producers [default: as fast as possible]
    #[arg(short, long, value_name = "COUNT", value_parser = crate::format::quantity::parse_count)]
    rate: Option<u64>,

    /// Number of producers that share the work
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    producers: u32,
}

pub(super) async fn measure(
    session: &Session,
    client: &Client,
    args: &ProduceArgs,
    subject: &BenchTopic,
) -> Result<BenchReport, CliError> {
    let rate = args.rate.map(rate_of);
    let started = Instant::now();
    let loaded = send(session, client, subject, &args.volume, args.producers, rate).await?;
    let elapsed = started.elapsed();
    let bytes = loaded.records * args.volume.record_bytes;
    Ok(BenchReport::new("produce", subject, loaded.records, bytes, elapsed)
        .with_load(LoadReport::new(args.producers, rate, &args.volume.tuning))
        .with_latency(LatencyOf::DueOrSentToAcknowledged, &loaded.latency))
}

#[expect(clippy::cast_precision_loss, reason = "a rate on a command line")]
pub(super) fn rate_of(records_per_second: u64) -> f64 {
    (records_per_second as f64).max(1e-3)
}

/// Sends the records with `producers` producers at a total rate, and shows the progress.
pub(super) async fn send(
    session: &Session,
    client: &Client,
    subject: &BenchTopic,
    volume: &Volume,
    producers: u32,
    rate: Option<f64>,
) -> Result<LoadResult, CliError> {
    let records = volume.records.or(volume.duration.is_none().then_some(RECORDS_DEFAULT));
    let state = Arc::new(LoadState::default());
    let _stop = StopOnDrop(state.clone());
    let mut loads = JoinSet::new();
    for number in 0..u64::from(producers) {
        let producer = client.producer(volume.tuning.producer_config(session));
        let load = Load {
            topic: subject.name.as_str().into(),
            record_bytes: usize::try_from(volume.record_bytes).unwrap_or(usize::MAX),
            records: records.map(|records| share(records, number, producers)),
            duration: volume.duration,
            rate: rate.map(|rate| rate / f64::from(producers)),
            stamped_since: None,
            state: state.clone(),
        };
        let runtime = Handle::current();
        loads.spawn_blocking(move || load.run(&producer, &runtime));
    }
    let mut progress = Progress::new(records);
    let mut ticks = tokio::time::interval(PROGRESS_EVERY);
    let mut all = LoadResult { records: 0, latency: report::histogram() };
    loop {
        tokio::select! {
            load = loads.join_next() => match load {
                Some(load) => {
                    let load = load.expect("a load does not panic")?;
                    all.records += load.records;
                    all.latency += load.latency;
                }
                None => return Ok(all),
            },
            _ = ticks.tick() => {
                let sent = state.sent.load(Ordering::Relaxed);
                progress.update(sent, sent, sent * volume.record_bytes);
            }
        }
    }
}

/// The part of `records` for producer `number`.
fn share(records: u64, number: u64, producers: u32) -> u64 {
    let producers = u64::from(producers);
    records / producers + u64::from(number < records % producers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producers_share_all_records() {
        assert_eq!((0..3).map(|number| share(10, number, 3)).collect::<Vec<_>>(), [4, 3, 3]);
        assert_eq!((0..4).map(|number| share(2, number, 4)).sum::<u64>(), 2);
    }
}
