//! Faults of a single node, which test the harness itself on either kind of network.

use anyhow::Result;
use tidemark_client::NewTopic;

use crate::{
    cluster::{self, ClusterConfig, TIMEOUT},
    effort,
    faults::Faults,
    network::{End, Kind},
    workload::{Workload, WorkloadConfig, replicas, verdict},
};

/// The number of faults on each kind of network.
const FAULTS: u64 = 5;

/// Kills, pauses, cuts off and wipes the node, and checks that it is back each time.
pub fn survive_each_fault(network: Kind) -> Result<()> {
    cluster::with(ClusterConfig::nodes(1).network(network), |cluster| {
        cluster.create_topic(NewTopic::new("kept").partitions(2))?;
        assert_eq!(cluster.await_leader("kept", 1, None)?, 1);
        cluster.kill(1)?;
        assert!(cluster.metadata().is_err(), "no broker runs");
        cluster.heal()?;
        cluster.await_in_sync("kept")?;
        cluster.pause(1)?;
        assert!(cluster.metadata_of(1).is_err(), "it says nothing");
        cluster.heal()?;
        cluster.network().cut(End::Clients, End::Node(1))?;
        let listed = cluster.cli().run(&["topic", "list", "--timeout", "300ms"]);
        listed.exits(5);
        cluster.heal()?;
        assert!(cluster.cli().done(&["topic", "list"]).text().contains("kept"));
        cluster.terminate(1)?;
        cluster.wipe(1)?;
        cluster.heal()?;
        assert!(cluster.metadata()?.topics.is_empty(), "a new disk");
        cluster.check_processes()
    })
}

pub fn survive_random_faults(network: Kind, seed: u64) -> Result<()> {
    let wanted = effort::faults(FAULTS)?;
    cluster::with(ClusterConfig::nodes(1).network(network), |cluster| {
        cluster.create_topic(NewTopic::new("ledger").partitions(2))?;
        let config = WorkloadConfig::new("ledger", 2);
        let workload = Workload::start(cluster.client_config(), config)?;
        let mut faults = Faults::new(effort::seed(seed)?, "ledger");
        while faults.total() < wanted {
            faults.inject_round(cluster, |fault| workload.note(fault))?;
            workload.note("healed");
            cluster.heal()?;
            workload.await_progress(TIMEOUT)?;
        }
        let mut history = workload.finish(cluster.client_config(), TIMEOUT)?;
        history.replicas = replicas::collect(cluster, "ledger")?;
        let report = verdict::require_clean(&history)?;
        println!("{:?}\n{report}", faults.injected);
        Ok(())
    })
}
