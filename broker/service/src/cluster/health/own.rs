//! A node's check of itself: writes commit, coordinators have loaded, the disk responds, and files open.
//! The findings have counts instead of names, so every user who may describe the cluster gets the same.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidemark_node::{bucket::status::Status, monitor::Checked};
use tidemark_protocol::messages::{HealthFinding, Verdict};
use tidemark_runtime::{
    clock::OFFSET_MS_MAX, disk::watch::DiskState, long_scan::long_scan, tasks::Shutdown,
};
use tokio::time::{sleep, timeout};

use crate::broker::Broker;

/// A check is too old after this many intervals.
const INTERVALS_MAX: u64 = 2;
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(1);
/// A disk with less free space is a problem.
const FREE_PERCENT_MIN: u64 = 5;
/// The backup's lag is a problem beyond twice its target and this much more, as in the alerting rules.
const LAG_MARGIN: Duration = Duration::from_secs(30);

/// What health needs of the mirrors, which are built on this crate.
pub trait MirrorHealth: Send + Sync {
    /// The problems of all mirrors on this broker.
    fn problem_count(&self) -> usize;
}

/// Checks once in each `stall_timeout`, until `shutdown`.
pub async fn run(broker: Arc<Broker>, mirrors: Arc<dyn MirrorHealth>, shutdown: Shutdown) {
    let checking = async {
        loop {
            check(&broker, &*mirrors).await;
            sleep(broker.config.stall_timeout).await;
        }
    };
    shutdown.or_stop(checking).await;
}

/// Runs the checks that visit every partition or ask the controller's thread.
pub(super) async fn check(broker: &Broker, mirrors: &dyn MirrorHealth) {
    let quorum = quorum(broker).await;
    let mut findings = long_scan(broker.partitions.count(), || partitions(broker, mirrors));
    findings.extend(quorum.into_iter().chain(coordinators(broker)));
    let at_ms = broker.clock.monotonic_ms();
    broker.monitor.evidence().checked = Some(Checked { at_ms, findings });
}

/// The findings of the last check, and those that are known without one.
pub fn findings(broker: &Broker) -> Vec<HealthFinding> {
    let mut findings = disk(broker);
    let mut add = |verdict, message| findings.push(HealthFinding::new(verdict, message));
    if let Some(withdrawal) = *broker.monitor.withdrawal.borrow() {
        add(Verdict::Bad, withdrawal.reason().to_owned());
    }
    if let Some(ms) = broker.clock.offset_ms().filter(|ms| ms.unsigned_abs() > OFFSET_MS_MAX) {
        let (seconds, side) =
            (ms.unsigned_abs() / 1000, if ms > 0 { "ahead of" } else { "behind" });
        let cure = "it uses their time until you correct it";
        add(Verdict::Good, format!("its clock is {seconds} s {side} those of other nodes; {cure}"));
    }
    if let paused @ 1.. = broker.monitor.retention_paused.load(Relaxed) {
        let why = "other nodes do not confirm its leadership, its metadata or its clock";
        add(Verdict::Good, format!("partitions whose retention is paused: {paused}; {why}"));
    }
    let evidence = broker.monitor.evidence();
    for [one, other] in &evidence.cuts.pairs {
        let message =
            format!("brokers {one} and {other} cannot reach each other; check the network");
        add(Verdict::Bad, message);
    }
    let age_ms_max = INTERVALS_MAX * broker.monitor.timing.stall_ms;
    let is_recent = |it: &&Checked| broker.clock.monotonic_ms() - it.at_ms <= age_ms_max;
    match evidence.checked.as_ref().filter(is_recent) {
        Some(checked) => findings.extend_from_slice(&checked.findings),
        None => add(Verdict::Unknown, "it has not checked its partitions".to_owned()),
    }
    // The details may name a topic.
    let reasons = broker.health.state().reasons.into_keys().filter(|it| it.blocks_readiness());
    findings.extend(reasons.map(|it| HealthFinding::summary(format!("not ready: {}", it.name()))));
    for finding in &mut findings {
        finding.message = format!("node {}: {}", broker.id, finding.message);
    }
    findings
}

fn disk(broker: &Broker) -> Vec<HealthFinding> {
    let (evidence, space) = (broker.monitor.evidence(), broker.disk_watch.space());
    let (wait_ms, denied) = (evidence.disk.wait_ms(), evidence.denied_files);
    let recent_ms = INTERVALS_MAX * broker.monitor.timing.stall_ms;
    let failed_read =
        evidence.read_failed_ms.filter(|ms| broker.clock.monotonic_ms() - ms <= recent_ms);
    let problems = [
        (wait_ms >= broker.monitor.timing.stall_ms)
            .then(|| format!("its disk has not responded for {} s", wait_ms / 1000)),
        evidence.write_error.as_ref().map(|error| format!("a test write has failed: {error}")),
        failed_read.map(|_| "reads of its segments fail; its log has the cause".to_owned()),
        (denied > 0).then(|| {
            format!(
                "files that it may not read and write: {denied}; give its data directory to the \
                 user that runs tidemarkd, with `chown -R`"
            )
        }),
    ];
    let is_short = broker.disk_watch.state() == DiskState::Full
        || space.free_bytes < space.total_bytes / 100 * FREE_PERCENT_MIN;
    let short = is_short.then(|| HealthFinding::summary("its disk is short of space".to_owned()));
    problems.into_iter().flatten().map(problem).chain(short).collect()
}

fn partitions(broker: &Broker, mirrors: &dyn MirrorHealth) -> Vec<HealthFinding> {
    let (views, image) = (broker.partitions.all(), broker.image());
    let uncommitted = views.iter().filter_map(|view| {
        // The end is read first, so that a commit in between cannot look like a stall.
        let (end, committed) = (view.reader.log_end_offset(), view.high_watermark());
        let is_waiting = committed < end && view.leader_epoch(None).is_ok();
        is_waiting.then_some((view.id, committed))
    });
    let (uncommitted, stall_ms) = (uncommitted.collect(), broker.monitor.timing.stall_ms);
    let now_ms = broker.clock.monotonic_ms();
    if views.iter().filter(|view| view.has_failed_read.swap(false, Relaxed)).count() > 0 {
        broker.monitor.evidence().read_failed_ms = Some(now_ms);
    }
    let stalled = broker.monitor.evidence().commits.count(now_ms, stall_ms, uncommitted);
    let stalled = (stalled > 0).then(|| {
        problem(format!(
            "partitions whose writes have not committed within stall_timeout: {stalled}; check \
             the disks of their replicas, and the network between them"
        ))
    });
    let backup = broker.bucket.as_ref().map_or(0, |bucket| {
        let status = Status::of(bucket, &image, &views, &broker.clock);
        status.problems.len() + usize::from(status.lag > 2 * bucket.timing.lag + LAG_MARGIN)
    });
    let counts = [
        ("damaged replicas", broker.damage_among(&views).len()),
        ("the backup", backup),
        ("mirrors", mirrors.problem_count()),
    ];
    let found = counts.into_iter().filter(|(_, count)| *count > 0);
    let summaries = found.map(|(what, count)| format!("problems with {what}: {count}"));
    stalled.into_iter().chain(summaries.map(HealthFinding::summary)).collect()
}

fn coordinators(broker: &Broker) -> Option<HealthFinding> {
    let all = &broker.coordinators;
    let since_ms = broker.clock.monotonic_ms().checked_sub(broker.monitor.timing.stall_ms);
    let counts = [all.groups.counts(), all.transactions.counts(), all.registry.counts()];
    let unavailable: u64 = counts.iter().map(|it| it.unavailable_since(since_ms)).sum();
    (unavailable > 0).then(|| {
        problem(format!(
            "coordinators of groups, transactions or schemas that have not loaded: {unavailable}; \
             the node's log has the cause"
        ))
    })
}

/// Only the active controller hears from all voters.
async fn quorum(broker: &Broker) -> Option<HealthFinding> {
    let local = broker.control.local().filter(|_| broker.control.leader() == Some(broker.id))?;
    let Ok(Ok(status)) = timeout(CONTROLLER_TIMEOUT, local.status()).await else {
        let message = "the active controller does not respond".to_owned();
        return Some(HealthFinding::new(Verdict::Unknown, message));
    };
    let all = status.voters.len().max(broker.config.controllers.len());
    let alive = status.voters.iter().filter(|it| it.is_alive).count();
    (alive < all).then(|| HealthFinding::summary(format!("{alive} of {all} controllers vote")))
}

fn problem(message: String) -> HealthFinding {
    HealthFinding::new(Verdict::Bad, message)
}
