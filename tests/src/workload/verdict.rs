//! Checks a history for a test: an anomaly becomes an error with the evidence, and the history is
//! kept in a file.

use std::{fs, io::Write as _, path::PathBuf};

use anyhow::{Context as _, Result, bail};

use super::{Workload, replicas};
use crate::{
    checker::{Report, check},
    cluster::{Cluster, TIMEOUT},
    history::History,
    process::failure_dir,
};

/// Waits until the cluster has recovered, reads everything, compares the replicas, and fails on any
/// anomaly. Kills all nodes.
pub fn verify(cluster: &mut Cluster, workload: Workload, topic: &str) -> Result<Report> {
    cluster.heal()?;
    cluster.await_in_sync(topic)?;
    workload.await_progress(TIMEOUT).context("no progress after all faults were healed")?;
    let mut history = workload.finish(cluster.client_config(), TIMEOUT)?;
    cluster.await_in_sync(topic)?;
    cluster.check_processes()?;
    history.replicas = replicas::collect(cluster, topic)?;
    require_clean(&history)
}

/// Checks a history. If it has anomalies, saves it and returns an error with the report and the
/// file's path.
pub fn require_clean(history: &History) -> Result<Report> {
    let report = check(history);
    if report.is_clean() {
        return Ok(report);
    }
    match keep(history) {
        Ok(path) => bail!("{report}\nthe history is in {}", path.display()),
        Err(error) => bail!("{report}\nthe history could not be written: {error}"),
    }
}

/// Saves the history in a file, with the operation numbers that the report refers to.
fn keep(history: &History) -> Result<PathBuf> {
    let path = failure_dir()?.join("history.txt");
    let mut file = std::io::BufWriter::new(fs::File::create(&path)?);
    for line in history.lines() {
        writeln!(file, "{line}")?;
    }
    file.flush()?;
    Ok(path)
}
