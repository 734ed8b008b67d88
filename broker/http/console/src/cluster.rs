//! The overview: cluster health and brokers.

use futures_util::future::join_all;
use serde::Serialize;
use tidemark_client::{Admin, Health, protocol::messages::BrokerMetadata};

use crate::{
    failure::{Outcome, respond},
    session::Session,
};

#[derive(Serialize)]
struct Cluster {
    id: String,
    version: &'static str,
    /// The broker that serves the page.
    broker_id: u32,
    /// Where programs connect to it.
    address: String,
    access: &'static str,
    /// Who is logged in.
    user: Option<String>,
    /// `None`: the user may not describe the cluster.
    is_healthy: Option<bool>,
    verdict: Option<&'static str>,
    problems: Vec<String>,
    notes: Vec<String>,
    topics: usize,
    partitions: usize,
    brokers: Vec<Broker>,
}

#[derive(Serialize)]
struct Broker {
    id: u32,
    address: String,
    rack: Option<String>,
    is_controller: bool,
    state: &'static str,
    disk_free_bytes: Option<u64>,
    disk_total_bytes: Option<u64>,
}

pub(crate) async fn show(session: Session) -> Outcome {
    let admin = session.admin().await?;
    let may_describe = session.may_describe_cluster();
    let (metadata, health) = if may_describe {
        let health = admin.health().await?;
        (admin.metadata(Some(Vec::new())).await?, health)
    } else {
        let metadata = admin.metadata(None).await?;
        let mut counts = Health::default();
        counts.topics = metadata.topics.len();
        counts.partitions = metadata.topics.iter().map(|topic| topic.partitions.len()).sum();
        (metadata, counts)
    };
    let brokers = metadata.brokers.iter();
    let admin = may_describe.then_some(&admin);
    let brokers = brokers.map(|broker| describe(admin, broker, metadata.controller_id));
    respond(&Cluster {
        version: tidemark_protocol::release::VERSION,
        // Any broker may have responded.
        broker_id: session.console.shared.broker_id,
        address: session.console.address()?,
        access: session.console.level().name(),
        user: session.user_name().map(str::to_owned),
        is_healthy: may_describe.then_some(health.problems.is_empty()),
        verdict: may_describe.then_some(health.verdict.name()),
        problems: health.problems,
        notes: health.notes,
        topics: health.topics,
        partitions: health.partitions,
        brokers: join_all(brokers).await,
        id: metadata.cluster_id,
    })
}

/// Without `admin` the disk is left out.
async fn describe(
    admin: Option<&Admin>,
    broker: &BrokerMetadata,
    controller: Option<u32>,
) -> Broker {
    // The row of a broker that does not respond has no disk.
    let dirs = match admin.filter(|_| !broker.fenced) {
        Some(admin) => admin.describe_disks(Some(broker.id)).await.ok(),
        None => None,
    };
    let disk = dirs.as_ref().and_then(|response| response.dirs.first());
    let host = &broker.host;
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    Broker {
        id: broker.id,
        address: format!("{host}:{}", broker.port),
        rack: broker.rack.clone(),
        is_controller: controller == Some(broker.id),
        state: state(broker),
        disk_free_bytes: disk.map(|disk| disk.disk_free_bytes),
        disk_total_bytes: disk.map(|disk| disk.disk_total_bytes),
    }
}

fn state(broker: &BrokerMetadata) -> &'static str {
    match broker {
        BrokerMetadata { fenced: true, .. } => "fenced",
        BrokerMetadata { shutting_down: true, .. } => "stopping",
        BrokerMetadata { read_only: true, .. } => "read-only",
        BrokerMetadata { draining: true, .. } => "draining",
        _ => "ok",
    }
}
