//! The history checker: finds anomalies in a history of client operations and their results.
//!
//! It is pure and deterministic, and shared by real-process tests and the simulator. Anomalies use
//! Jepsen's names where they exist. Each has a file with its definition and a test of a similar but
//! valid history. The checker makes no exceptions of its own: the history states which guarantees
//! apply (see [`crate::history::Send::survives`] and [`crate::history::Retries`]).

mod aborted_read;
mod commit_regression;
mod divergence;
mod double_delivery;
mod duplicate;
mod epoch_regression;
mod inconsistent_offsets;
mod index;
mod invented_value;
mod lost_write;
mod offset_regression;
mod poll_order;
mod realtime_lag;
mod report;
#[cfg(test)]
mod scenario;
mod send_order;
mod transactions;
mod unseen;

pub use realtime_lag::Lag;
pub use report::{Anomaly, Counts, Findings, Kind, Report};

use self::index::Index;
use crate::history::History;

/// Checks a history.
pub fn check(history: &History) -> Report {
    let index = Index::new(history);
    let mut findings = Findings::default();
    let checks: [fn(&Index<'_>, &mut Findings); 15] = [
        inconsistent_offsets::find,
        lost_write::find,
        unseen::find,
        aborted_read::find,
        invented_value::find,
        duplicate::find,
        poll_order::find,
        send_order::find,
        offset_regression::find,
        epoch_regression::find,
        divergence::find,
        commit_regression::find,
        double_delivery::find,
        transactions::find,
        transactions::find_zombies,
    ];
    for rule in checks {
        rule(&index, &mut findings);
    }
    Report { findings, counts: Counts::of(&index), lag: realtime_lag::measure(&index) }
}
