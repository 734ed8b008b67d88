//! The client's metrics, which go to the recorder that the program has installed for the `metrics` crate.
//! `docs/guides/rust.md` lists them.

use std::{sync::Arc, time::Duration};

use metrics::{Counter, Histogram, counter, histogram};

pub(crate) fn delivered(topic: &Arc<str>, records: u32, latency: Duration) {
    counter!("tidemark_client_sent_records_total", "topic" => topic.clone())
        .increment(records.into());
    histogram!("tidemark_client_send_seconds", "topic" => topic.clone()).record(latency);
}

pub(crate) fn undelivered(records: u32) {
    counter!("tidemark_client_failed_records_total").increment(records.into());
}

pub(crate) fn received(topic: &Arc<str>, bytes: usize) {
    counter!("tidemark_client_received_bytes_total", "topic" => topic.clone())
        .increment(bytes as u64);
}

pub(crate) fn committed(group: &str, latency: Duration, is_success: bool) {
    histogram!("tidemark_client_commit_seconds", "group" => group.to_owned()).record(latency);
    counter!("tidemark_client_failed_commits_total", "group" => group.to_owned())
        .increment((!is_success).into());
}

pub(crate) fn connection_failed() {
    counter!("tidemark_client_failed_connections_total").increment(1);
}

/// The metrics of a group's handler, which are looked up once.
pub(crate) struct HandlerMetrics {
    pub(crate) seconds: Histogram,
    pub(crate) failures: Counter,
    pub(crate) skipped: Counter,
}

impl HandlerMetrics {
    pub(crate) fn of(group: &str) -> Self {
        let labels = [("group", group.to_owned())];
        Self {
            seconds: histogram!("tidemark_client_handler_seconds", &labels),
            failures: counter!("tidemark_client_handler_failures_total", &labels),
            skipped: counter!("tidemark_client_skipped_records_total", &labels),
        }
    }
}
