//! End-to-end latency at a fixed rate: from a batch's scheduled send time until a reader has
//! received its last byte.
//!
//! Latency is measured from the scheduled time instead of the actual send, so a stall counts
//! against every batch that it delays (no coordinated omission).

use std::{
    io, thread,
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;

use crate::load::{Load, ReadLane, StoreLane, batch, store_lane};

/// The quantiles that are reported, with their names.
pub const QUANTILES: [(&str, f64); 3] = [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)];

/// About so many bytes in batches of 10 KiB, whose sender never waits for an acknowledgement.
pub fn load(bytes: u64) -> Load {
    let batch = batch(1024, 10 << 10);
    let batches = bytes / batch.len() as u64;
    Load { batch, batches, window: batches }
}

/// The [`QUANTILES`] in microseconds.
pub fn micros(latencies: &Histogram<u64>) -> [f64; 3] {
    let at = |quantile| Duration::from_nanos(latencies.value_at_quantile(quantile));
    QUANTILES.map(|(_, quantile)| at(quantile).as_secs_f64() * 1e6)
}

/// Sends the load at `bytes_per_second` through one lane while another reads it. Returns latencies
/// in nanoseconds.
///
/// # Errors
/// If a connection fails.
pub fn end_to_end(
    store: StoreLane,
    mut read: ReadLane,
    load: &Load,
    bytes_per_second: u64,
) -> io::Result<Histogram<u64>> {
    let batch_bytes = load.batch.len() as u64;
    let interval = Duration::from_nanos(batch_bytes * 1_000_000_000 / bytes_per_second);
    let start = Instant::now() + Duration::from_millis(50);
    let due = move |number: u64| start + interval * u32::try_from(number).expect("short runs");
    let reading = {
        let batches = load.batches;
        thread::spawn(move || -> io::Result<Histogram<u64>> {
            let mut latencies = Histogram::new(3).expect("three digits are allowed");
            let (mut received, mut seen) = (0, 0);
            while seen < batches {
                received += (read.received)(&mut read.stream)?;
                let now = Instant::now();
                while seen < batches && (seen + 1) * batch_bytes <= received {
                    let nanos = now.saturating_duration_since(due(seen)).as_nanos();
                    latencies
                        .record(u64::try_from(nanos).expect("short runs"))
                        .expect("the histogram resizes itself");
                    seen += 1;
                }
            }
            Ok(latencies)
        })
    };
    store_lane(store, load, |number| {
        thread::sleep(due(number).saturating_duration_since(Instant::now()));
    })?;
    reading.join().expect("the reader does not panic")
}
