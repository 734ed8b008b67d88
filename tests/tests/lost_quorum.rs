//! Runs `docs/operations/problems/controllers-lost.md`: forced recovery from one of three controllers,
//! and the return of the other two.

use anyhow::{Result, ensure};
use tidemark_protocol::NodeId;
use tidemark_tests::{
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    workload::verdict::verify,
};

use crate::runbooks::{TOPIC, begin};

const RECOVER: [&str; 2] = ["--recover-quorum", "--yes"];

fn refused(cluster: &mut Cluster, id: NodeId, arguments: &[&str], why: &str) -> Result<()> {
    let (succeeded, output) = cluster.run_offline(id, arguments)?;
    ensure!(!succeeded && output.contains(why), "{arguments:?}: {output}");
    Ok(())
}

fn done(cluster: &mut Cluster, id: NodeId, arguments: &[&str]) -> Result<String> {
    let (succeeded, output) = cluster.run_offline(id, arguments)?;
    ensure!(succeeded, "{arguments:?}: {output}");
    Ok(output)
}

#[test]
fn one_survivor_brings_back_every_acknowledged_record() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, 3)?;
        // The survivor goes last, so it cannot have fallen out of an ISR.
        for id in [3, 2, 1] {
            cluster.kill(id)?;
        }
        cluster.wipe(2)?;
        cluster.wipe(3)?;
        refused(cluster, 1, &RECOVER[..1], "nothing was changed")?;
        let report = done(cluster, 1, &RECOVER)?;
        ensure!(report.contains("partitions are in sync on this node"), "{report}");
        cluster.start_all()?;
        cluster.cli().done(&["cluster", "health", "--wait", "40s"]);
        ensure!(cluster.voters()? == cluster.ids(), "only {:?} vote", cluster.voters()?);
        cluster.kill(1)?;
        cluster.await_controller(Some(1))?;
        workload.await_progress(TIMEOUT)?;
        verify(cluster, workload, TOPIC).map(drop)
    })
}

#[test]
fn controllers_that_return_after_a_recovery_stop_until_they_rejoin() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, 3)?;
        for id in [3, 2, 1] {
            cluster.kill(id)?;
        }
        done(cluster, 1, &RECOVER)?;
        cluster.start_node(1)?;
        for id in [2, 3] {
            refused(cluster, id, &[], "`tidemarkd --rejoin`")?;
        }
        // The fencing survives a restart. Otherwise these two would be a majority of the old
        // quorum.
        cluster.kill(1)?;
        refused(cluster, 2, &[], "`tidemarkd --rejoin`")?;
        for id in [2, 3] {
            done(cluster, id, &["--rejoin"])?;
        }
        cluster.start_all()?;
        cluster.cli().done(&["cluster", "health", "--wait", "40s"]);
        ensure!(cluster.voters()? == cluster.ids(), "only {:?} vote", cluster.voters()?);
        verify(cluster, workload, TOPIC).map(drop)
    })
}

#[test]
fn a_working_quorum_is_neither_recovered_nor_left() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        refused(cluster, 1, &RECOVER, "stop the node first")?;
        cluster.terminate(1)?;
        cluster.await_controller(Some(1))?;
        refused(cluster, 1, &RECOVER, "the quorum is not lost")?;
        refused(cluster, 1, &["--rejoin"], "start it as usual")?;
        cluster.start_all()?;
        cluster.await_caught_up(1)
    })
}
