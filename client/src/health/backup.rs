//! The backup's share of a cluster's health.

use std::time::Duration;

use crate::{admin::Backup, quantity};

/// The lag is a problem beyond twice its target and this much more, as in the alerting rules.
const LAG_MARGIN: Duration = Duration::from_secs(30);

/// Its problems, and a note with its recovery point.
pub(super) fn describe(backup: Backup) -> (Vec<String>, Option<String>) {
    let mut problems: Vec<_> = backup.problems.iter().map(|it| format!("backup: {it}")).collect();
    let Some(url) = backup.url else { return (problems, None) };
    let (lag, target) = (backup.lag.as_secs_f64().ceil(), backup.target_lag.as_secs_f64());
    if backup.lag > backup.target_lag * 2 + LAG_MARGIN {
        problems.push(format!(
            "the backup is {lag} s behind, and bucket_lag is {target} s; the bucket may be slow, or \
             a transaction open; see `tidemark bucket status` and `tidemark txn list`"
        ));
    }
    let except = match backup.unprotected {
        0 => String::new(),
        count => format!(", except for {}", quantity::counted(count, "partition")),
    };
    (problems, Some(format!("backup in {url}: the recovery point is {lag} s ago{except}")))
}
