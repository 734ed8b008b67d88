//! The verdict on the cluster's health. Every node computes it from its metadata and from the status
//! of the others, and the commands, the console and the metrics all show it.
//!
//! Invariant: the verdict is good only if every unfenced broker and the active controller have
//! reported within `stall_timeout`, each from a recent [check of itself](own).

pub mod own;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tidemark_controller::Image;
use tidemark_node::coordinators::topics::corrections;
use tidemark_protocol::{
    Failure, NodeId,
    messages::{
        DescribeHealthRequest, DescribeHealthResponse, HealthFinding, NodeStatusRequest,
        NodeStatusResponse, Operation, Verdict,
    },
};
use tidemark_runtime::{clock::OFFSET_MS_MAX, long_scan::long_scan};
use tidemark_security::access::CLUSTER;
use tokio::time::timeout;

use crate::{Guarded, broker::Broker, metadata::is_listed};

/// How long a request waits for the other nodes to check themselves.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn describe_health(
    mirrors: Arc<dyn own::MirrorHealth>,
    broker: Guarded,
    _request: DescribeHealthRequest,
) -> Result<DescribeHealthResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    let monitor = &broker.monitor;
    let (mut polled, mut round) = (monitor.polled.subscribe(), 0);
    monitor.round.send_modify(|last| (*last, round) = (*last + 1, *last + 1));
    own::check(&broker, &*mirrors).await;
    let is_complete = || {
        let mut nodes = witnesses(&broker, &broker.image()).into_iter();
        nodes.all(|id| monitor.evidence().peers.has_ended(id, round))
    };
    let waiting = async { while !is_complete() && polled.changed().await.is_ok() {} };
    // A node that is late is judged by its last report, if that is recent.
    timeout(ROUND_TIMEOUT, waiting).await.ok();
    let mut response = DescribeHealthResponse::default();
    response.findings = findings(&broker);
    Ok(response)
}

pub async fn node_status(
    mirrors: Arc<dyn own::MirrorHealth>,
    broker: Guarded,
    request: NodeStatusRequest,
) -> Result<NodeStatusResponse, Failure> {
    let (sender, clock) = (request.node, &broker.clock);
    if request.checks_now {
        own::check(&broker, &*mirrors).await;
    }
    let (image, now_ms) = (broker.image(), clock.monotonic_ms());
    let mut status = NodeStatusResponse::default();
    status.metadata_index = image.metadata_index();
    status.is_sender_fenced = image.broker(sender).is_none_or(|it| it.fenced);
    status.system_time_ms = clock.system_ms();
    status.is_time_confirmed =
        clock.offset_ms().is_some_and(|ms| ms.unsigned_abs() <= OFFSET_MS_MAX);
    status.synced_ago_ms =
        broker.monitor.disk_waits.synced_ms().map(|ms| now_ms.saturating_sub(ms));
    status.has_bucket = broker.bucket.is_some();
    status.findings = own::findings(&broker);
    let mut evidence = broker.monitor.evidence();
    status.disk_wait_ms = evidence.disk.longest_wait_ms();
    status.cut_from_sender = evidence.peers.cut_from(sender);
    status.is_sender_cut = evidence.cuts.involves(sender);
    status.is_sender_excluded = evidence.cuts.excluded.contains(&sender);
    if image.broker(sender).is_some() {
        evidence.peers.called(request, now_ms);
    }
    Ok(status)
}

/// The other nodes without whose reports the verdict is unknown.
fn witnesses(broker: &Broker, image: &Image) -> BTreeSet<NodeId> {
    let serving = image.brokers().filter(|it| !it.fenced).map(|it| it.id);
    serving.chain(broker.control.leader()).filter(|id| *id != broker.id).collect()
}

/// All findings about the cluster, from the evidence that this node has now.
pub fn findings(broker: &Broker) -> Vec<HealthFinding> {
    let (image, now_ms) = (broker.image(), broker.clock.monotonic_ms());
    let mut findings = long_scan(image.partition_count() as usize, || in_metadata(&image));
    findings.extend(corrections(&image).into_iter().map(|command| {
        let message = format!("an internal topic has an unsafe setting; run `{command}`");
        HealthFinding::new(Verdict::Bad, message)
    }));
    let controller = broker.control.leader();
    if controller.is_none() {
        findings.push(HealthFinding::summary("no controller is active".to_owned()));
    }
    findings.extend(own::findings(broker));
    let mut silent = witnesses(broker, &image);
    // The nodes that take part in the backup, without and with a bucket.
    let mut by_bucket = [Vec::new(), Vec::new()];
    if broker.config.roles.is_broker() || controller == Some(broker.id) {
        by_bucket[usize::from(broker.bucket.is_some())].push(broker.id);
    }
    let evidence = broker.monitor.evidence();
    for (id, report) in evidence.peers.reports(now_ms, broker.monitor.timing.stall_ms) {
        let (is_witness, found) = (silent.remove(&id), report.status.findings.iter());
        findings.extend(found.filter(|it| is_witness || is_telling(it)).cloned());
        if report.is_earlier_release {
            let note = format!("node {id} runs an earlier release, which reports no stalls");
            findings.push(HealthFinding::new(Verdict::Good, note));
        } else if is_witness {
            by_bucket[usize::from(report.status.has_bucket)].push(id);
        }
    }
    if let [Some(without), Some(with)] = by_bucket.each_ref().map(|nodes| nodes.first()) {
        let problem =
            format!("backup: node {with} has a `bucket_url`, but node {without} has none");
        findings.push(HealthFinding::summary(problem));
    }
    findings.extend(silent.into_iter().map(|id| {
        let message = format!("node {id} has not reported its status to node {}", broker.id);
        HealthFinding::new(Verdict::Unknown, message)
    }));
    findings
}

/// Whether the finding of a fenced broker or an inactive controller adds to what the metadata and the
/// active controller say about that node.
fn is_telling(finding: &HealthFinding) -> bool {
    !finding.is_summary && finding.verdict != Verdict::Unknown
}

fn in_metadata(image: &Image) -> Vec<HealthFinding> {
    let (mut offline, mut below_min, mut under_replicated) = (0, 0, 0);
    for topic in image.topics() {
        for partition in &topic.partitions {
            let is_missing = |id| !partition.isr.contains(id) && !partition.adding.contains(id);
            if !image.has_writable_leader(partition) {
                offline += 1;
            } else if partition.isr.len() < partition.min_insync_replicas(&topic.config) {
                below_min += 1;
            } else if is_listed(&topic.name) && partition.replicas.iter().any(is_missing) {
                under_replicated += 1;
            }
        }
    }
    let counts = [
        ("fenced brokers", image.brokers().filter(|it| it.fenced).count()),
        ("partitions without a leader that accepts writes", offline),
        ("partitions below min_insync_replicas", below_min),
        ("under-replicated partitions", under_replicated),
    ];
    let found = counts.into_iter().filter(|(_, count)| *count > 0);
    let empty = (image.brokers().len() == 0).then(|| "no broker has registered".to_owned());
    let messages = found.map(|(what, count)| format!("{what}: {count}")).chain(empty);
    messages.map(HealthFinding::summary).collect()
}
