//! Collects the evidence on the cluster's health, which [`tidemark_health`] judges. Every node does so
//! from its metadata and from the status of the others.
//!
//! Invariant: no step waits for the quorum, and every wait for another node has a time limit.

mod explain;
mod exposure;
pub mod own;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tidemark_controller::Image;
use tidemark_health::{Evidence, Members, Report, Rights, Topic, advise, judge};
use tidemark_node::coordinators::topics::corrections;
use tidemark_protocol::{
    Failure, TimestampMs,
    messages::{
        DescribeHealthRequest, DescribeHealthResponse, DescribeMirrorsRequest,
        DescribeMirrorsResponse, HealthFinding, NodeStatusRequest, NodeStatusResponse, Operation,
        Verdict,
    },
};
use tidemark_runtime::{clock::OFFSET_MS_MAX, disk::watch::DiskState, long_scan::long_scan};
use tidemark_security::access::CLUSTER;
use tokio::time::timeout;

use crate::{
    Guarded, broker::Broker, cluster::raise_level::schedule_note, metadata::is_listed, topic,
};

/// How long a request waits for the other nodes to check themselves.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// What health needs of the mirrors, which are built on this crate.
pub trait MirrorHealth: Send + Sync {
    /// The problems of all mirrors on this broker.
    fn problem_count(&self) -> usize;

    /// Serves the request for this caller.
    fn describe(
        self: Arc<Self>,
        broker: Guarded,
        request: DescribeMirrorsRequest,
    ) -> BoxFuture<'static, Result<DescribeMirrorsResponse, Failure>>;
}

/// Has all nodes check themselves, and judges the outcome.
pub async fn describe_health(
    mirrors: Arc<dyn MirrorHealth>,
    broker: Guarded,
    _request: DescribeHealthRequest,
) -> Result<DescribeHealthResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    let began_ms = broker.clock.monotonic_ms();
    let ((), (), obstacles, mirrors, balancing) = tokio::join!(
        check_others(&broker),
        own::check(&broker, &*mirrors),
        Box::pin(explain::obstacles(&broker)),
        Box::pin(explain::mirrors(&broker, Arc::clone(&mirrors))),
        Box::pin(explain::balancing(&broker)),
    );
    let defaults = Box::pin(explain::topic_defaults(&broker)).await;
    let image = trusted_image(&broker);
    // The image that is judged may be empty, and so allow everything.
    let rules = broker.image();
    let may_describe = |name: &str| broker.may(&rules, Operation::Describe, topic(name));
    Ok(long_scan(image.partition_count() as usize, || {
        let mut listed = rules.topics().filter(|topic| is_listed(&topic.name));
        let rights = Rights {
            may_describe: &may_describe,
            sees_all_topics: listed.all(|topic| may_describe(&topic.name)),
            may_read_settings: broker.may(&rules, Operation::DescribeConfigs, CLUSTER),
        };
        let evidence = Evidence { obstacles, mirrors, ..evidence(&broker, &image, began_ms) };
        let advice = [advise(&evidence, rights), defaults, balancing].concat();
        DescribeHealthResponse::new(judge(&evidence, rights), advice)
    }))
}

/// All findings about the cluster, from the reports that this node has now. They name no topic.
pub fn findings(broker: &Broker) -> Vec<HealthFinding> {
    let image = trusted_image(broker);
    long_scan(image.partition_count() as usize, || {
        judge(&evidence(broker, &image, 0), Rights::NONE)
    })
}

pub async fn node_status(
    mirrors: Arc<dyn MirrorHealth>,
    broker: Guarded,
    request: NodeStatusRequest,
) -> Result<NodeStatusResponse, Failure> {
    let sender = request.node;
    let clock = &broker.clock;
    if request.checks_now {
        own::check(&broker, &*mirrors).await;
    }
    let image = broker.image();
    let now_ms = clock.monotonic_ms();
    let mut status = NodeStatusResponse::default();
    status.metadata_index = image.metadata_index();
    status.is_sender_fenced = image.broker(sender).is_none_or(|it| it.fenced);
    status.system_time_ms = clock.system_ms();
    status.is_time_confirmed =
        clock.offset_ms().is_some_and(|ms| ms.unsigned_abs() <= OFFSET_MS_MAX);
    status.synced_ago_ms =
        broker.monitor.disk_waits.synced_ms().map(|ms| now_ms.saturating_sub(ms));
    status.is_disk_full = broker.disk_watch.state() == DiskState::Full;
    status.is_reserve_full = broker.disk_watch.state_for_coordinators() == DiskState::Full;
    let report = own::report(&broker, &Members::of(&image, broker.control.leader()));
    status.has_bucket = report.has_bucket;
    status.findings = report.findings;
    status.facts = report.facts;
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

/// Asks the other nodes to check themselves, and waits for those that serve clients.
async fn check_others(broker: &Broker) {
    let monitor = &broker.monitor;
    let mut polled = monitor.polled.subscribe();
    let mut round = 0;
    monitor.round.send_modify(|last| {
        *last += 1;
        round = *last;
    });
    let is_complete = || {
        let serving = Members::of(&trusted_image(broker), broker.control.leader()).serving();
        serving
            .into_iter()
            .all(|id| id == broker.id || monitor.evidence().peers.has_ended(id, round))
    };
    let waiting = async { while !is_complete() && polled.changed().await.is_ok() {} };
    // The verdict names the nodes that are late.
    timeout(ROUND_TIMEOUT, waiting).await.ok();
}

/// The metadata, unless it may be that of the cluster from which this node was copied.
fn trusted_image(broker: &Broker) -> Arc<Image> {
    if broker.may_be_copy() { Arc::default() } else { broker.image() }
}

/// Takes the reports of the last `stall_timeout`. One that was asked for before `since_ms` is late.
fn evidence<'a>(broker: &Broker, image: &'a Image, since_ms: u64) -> Evidence<'a> {
    let mut members = Members::of(image, broker.control.leader());
    let mut reports = BTreeMap::from([(broker.id, own::report(broker, &members))]);
    let now_ms = broker.clock.monotonic_ms();
    let stall_ms = broker.monitor.timing.stall_ms;
    for (id, received) in broker.monitor.evidence().peers.reports(now_ms, stall_ms) {
        let report = Report {
            findings: received.status.findings.clone(),
            facts: received.status.facts.clone(),
            has_bucket: received.status.has_bucket,
            is_late: received.asked_ms < since_ms,
        };
        reports.insert(id, report);
    }
    // A node that is only a broker remembers the last active controller until it learns of another.
    if !broker.monitor.is_connected() {
        members.controller = members.controller.filter(|id| reports.contains_key(id));
    }
    Evidence {
        judge: broker.id,
        members,
        topics: Topic::all_of(image),
        reports,
        other_findings: other_findings(image, broker.clock.wall_ms()),
        obstacles: Vec::new(),
        mirrors: Vec::new(),
    }
}

/// What other subsystems find in the metadata. Every caller gets these, so they name only internal topics.
fn other_findings(image: &Image, now_ms: TimestampMs) -> Vec<HealthFinding> {
    let mut findings = Vec::new();
    findings.extend(corrections(image).into_iter().map(|command| {
        let message = format!("an internal topic has an unsafe setting; run `{command}`");
        HealthFinding::new(Verdict::Bad, message)
    }));
    findings
        .extend(schedule_note(image, now_ms).map(|note| HealthFinding::new(Verdict::Good, note)));
    findings
}
