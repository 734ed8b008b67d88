//! Random faults under load, on either kind of network.

use std::cell::RefCell;

use anyhow::{Context, Result};

use super::ledger::begin;
use crate::{
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    effort,
    faults::Faults,
    network::Kind,
    workload::{Workload, verdict::verify},
};

/// The default number of faults, which `TIDEMARK_TEST_FAULTS` overrides.
const FAULTS: u64 = 6;
/// The number of faults between two checks, which bounds the size of a history.
const ROUND_FAULTS: u64 = 25;

/// Injects the requested number of faults, in rounds that each have a new topic and a check of the
/// history.
pub fn survive_faults(network: Kind, seed: u64) -> Result<()> {
    let wanted = effort::faults(FAULTS)?;
    let seed = effort::seed(seed)?;
    let config = ClusterConfig::nodes(3).network(network);
    let survived = cluster::with(config, |cluster| {
        let (mut done, mut round) = (0, 0);
        while done < wanted {
            let topic = format!("round-{round}");
            let faults = (wanted - done).min(ROUND_FAULTS);
            done += survive_round(cluster, &topic, (seed + round, faults))?;
            // The check has killed the processes to read their files.
            cluster.heal()?;
            cluster.cli().done(&["topic", "delete", &topic, "--yes"]);
            round += 1;
        }
        Ok(())
    });
    survived.with_context(|| format!("TIDEMARK_TEST_SEED={seed}"))
}

fn survive_round(cluster: &mut Cluster, topic: &str, (seed, wanted): (u64, u64)) -> Result<u64> {
    let workload = begin(cluster, topic)?;
    let mut faults = Faults::new(seed, topic);
    let struck = RefCell::default();
    let survived = survive(cluster, workload, (&mut faults, wanted), &struck);
    survived.with_context(|| format!("{topic}, seed {seed}, after {:?}", struck.take()))?;
    Ok(faults.total())
}

fn survive(
    cluster: &mut Cluster,
    workload: Workload,
    (faults, wanted): (&mut Faults, u64),
    struck: &RefCell<Vec<String>>,
) -> Result<()> {
    let topic = faults.topic().to_owned();
    while faults.total() < wanted {
        faults.inject_round(cluster, |fault| {
            workload.note(&fault);
            struck.borrow_mut().push(fault);
        })?;
        cluster.check_processes()?;
        workload.note("faults cleared");
        cluster.clear_faults()?;
        if faults.grants_recovery() {
            cluster.heal()?;
            cluster.await_in_sync(&topic)?;
            workload.await_progress(TIMEOUT)?;
        }
    }
    let report = verify(cluster, workload, &topic)?;
    println!("{topic}: {:?}\n{report}", faults.injected);
    Ok(())
}
