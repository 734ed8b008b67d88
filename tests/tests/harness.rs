//! Tests of the harness itself, as far as a single broker can exercise it.

mod environment;

use std::time::Duration;

use anyhow::Result;
use tidemark_client::NewTopic;
use tidemark_tests::{
    cluster::{self, ClusterConfig},
    network::{End, Kind},
    rigs::single_node,
    workload::{Workload, WorkloadConfig, replicas, verdict},
};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn clients_work_through_kills_pauses_and_cuts_and_the_history_is_clean() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        cluster.create_topic(NewTopic::new("ledger").partitions(2))?;
        let workload = Workload::start(cluster.client_config(), WorkloadConfig::new("ledger", 2))?;
        workload.await_progress(TIMEOUT)?;
        cluster.kill(1)?;
        cluster.heal()?;
        workload.await_progress(TIMEOUT)?;
        cluster.pause(1)?;
        cluster.heal()?;
        workload.await_progress(TIMEOUT)?;
        cluster.network().cut(End::Node(1), End::Clients)?;
        cluster.heal()?;
        workload.await_progress(TIMEOUT)?;
        let mut history = workload.finish(cluster.client_config(), TIMEOUT)?;
        history.replicas = replicas::collect(cluster, "ledger")?;
        let report = verdict::require_clean(&history)?;
        assert!(report.counts.values_acknowledged > 0 && report.lag.polls > 0, "{report}");
        assert_eq!(report.counts.replica_logs, 2);
        Ok(())
    })
}

#[test]
fn a_node_is_killed_paused_cut_off_wiped_and_is_back_each_time() -> Result<()> {
    single_node::survive_each_fault(Kind::Proxies)
}

#[test]
fn a_single_node_loses_nothing_to_random_faults() -> Result<()> {
    single_node::survive_random_faults(Kind::Proxies, 2)
}
