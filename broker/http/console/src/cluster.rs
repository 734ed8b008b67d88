//! The overview: cluster health and brokers.

use axum::http::{HeaderMap, header};
use futures_util::future::join_all;
use serde::Serialize;
use tidemark_client::{
    Admin, AdminError, Health,
    protocol::messages::{BrokerMetadata, Operation, ResourceKind},
};

use crate::{
    Level,
    failure::{Outcome, respond},
    session::{CLUSTER, Session},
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
    offers: Offers,
    /// `None`: the user may not describe the cluster.
    is_healthy: Option<bool>,
    verdict: Option<&'static str>,
    problems: Vec<String>,
    notes: Vec<String>,
    topics: usize,
    partitions: usize,
    brokers: Vec<Broker>,
}

/// The actions that the page offers.
#[derive(Serialize)]
struct Offers {
    create_topic: bool,
    /// To at least one topic.
    resend: bool,
    /// A browser can be made to forget a password, but not a certificate.
    log_out: bool,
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

pub(crate) async fn show(session: Session, headers: HeaderMap) -> Outcome {
    let admin = session.admin().await?;
    let may_describe = session.may_describe_cluster();
    let health = async { if may_describe { admin.health().await } else { counts(&admin).await } };
    let brokers = async {
        let metadata = admin.metadata(Some(Vec::new())).await?;
        let admin = may_describe.then_some(&admin);
        let brokers = metadata.brokers.iter().map(|it| describe(admin, it, metadata.controller_id));
        let brokers = join_all(brokers).await;
        Ok((metadata.cluster_id, brokers))
    };
    // Both wait for a broker that hangs.
    let (health, (id, brokers)) = tokio::try_join!(Box::pin(health), Box::pin(brokers))?;
    let offers = Offers {
        create_topic: session.offers(Level::Admin, Operation::Create, ResourceKind::Topic, None)
            || session.offers(
                Level::Admin,
                Operation::Create,
                ResourceKind::Cluster,
                Some(CLUSTER),
            ),
        resend: session.offers(Level::Write, Operation::Write, ResourceKind::Topic, None),
        log_out: session.user.is_some() && headers.contains_key(header::AUTHORIZATION),
    };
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
        offers,
        brokers,
        id,
    })
}

/// The topics and partitions that the user can see, without a verdict.
async fn counts(admin: &Admin) -> Result<Health, AdminError> {
    let topics = admin.metadata(None).await?.topics;
    let mut counts = Health::default();
    counts.topics = topics.len();
    counts.partitions = topics.iter().map(|topic| topic.partitions.len()).sum();
    Ok(counts)
}

/// Without `admin` the broker is not asked.
async fn describe(
    admin: Option<&Admin>,
    broker: &BrokerMetadata,
    controller: Option<u32>,
) -> Broker {
    let dirs = match admin.filter(|_| !broker.fenced) {
        Some(admin) => Some(admin.describe_disks(Some(broker.id)).await),
        None => None,
    };
    let has_responded = dirs.as_ref().map(Result::is_ok);
    let disk = dirs.iter().flatten().next().and_then(|response| response.dirs.first());
    let host = &broker.host;
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    Broker {
        id: broker.id,
        address: format!("{host}:{}", broker.port),
        rack: broker.rack.clone(),
        is_controller: controller == Some(broker.id),
        state: state(broker, has_responded),
        disk_free_bytes: disk.map(|disk| disk.disk_free_bytes),
        disk_total_bytes: disk.map(|disk| disk.disk_total_bytes),
    }
}

/// The metadata alone never shows that a broker works: without a quorum, nobody fences a dead one.
fn state(broker: &BrokerMetadata, has_responded: Option<bool>) -> &'static str {
    match broker {
        BrokerMetadata { fenced: true, .. } => "fenced",
        _ if has_responded == Some(false) => "not responding",
        BrokerMetadata { shutting_down: true, .. } => "stopping",
        BrokerMetadata { read_only: true, .. } => "read-only",
        BrokerMetadata { draining: true, .. } => "draining",
        _ if has_responded.is_none() => "unknown",
        _ => "ok",
    }
}
