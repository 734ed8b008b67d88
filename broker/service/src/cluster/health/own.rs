//! A node's check of itself: writes commit, coordinators have loaded, the disk responds, and files open.
//! Its findings have counts instead of names, because every caller gets them. Names go into its facts.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidemark_cluster::copies::Copies;
use tidemark_health::{Members, Report, judge_own};
use tidemark_node::{bucket::report::BackupReport, damage::Problem, monitor::Checked};
use tidemark_partitions::{problems::ProblemKind, remote::Leadership, view::PartitionView};
use tidemark_protocol::messages::{HealthFinding, NodeCheck, NodeFacts, QuorumMember, Verdict};
use tidemark_runtime::{clock::OFFSET_MS_MAX, long_scan::long_scan, tasks::Shutdown};
use tokio::time::{sleep, timeout};

use super::{MirrorHealth, exposure};
use crate::{
    broker::Broker,
    cluster::{describe, describe::data_directory, quorum},
};

/// A check is too old after this many intervals.
const INTERVALS_MAX: u64 = 2;
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(1);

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
    let voters = voters(broker).await;
    let (findings, facts) = long_scan(broker.partitions.count(), || {
        let views = broker.partitions.all();
        let findings = commits(broker, &views).into_iter().chain(coordinators(broker)).collect();
        let backup = BackupReport::of(broker, &broker.image(), &views, |_, _| {});
        let mut damage = broker.damage_among(&views);
        damage.extend(views.iter().filter_map(|view| unreadable_in_bucket(view)));
        damage.sort_unstable();
        let facts = NodeCheck {
            damage: describe::list(damage, |_| true),
            backup: backup.summary,
            backup_problems: backup.problems,
            mirror_problems: mirrors.problem_count() as u64,
            voters,
        };
        (findings, facts)
    });
    let at_ms = broker.clock.monotonic_ms();
    broker.monitor.evidence().checked = Some(Checked { at_ms, findings, facts });
}

/// A damaged object is more than a problem of the backup if consumers get its records from the bucket.
fn unreadable_in_bucket(view: &PartitionView) -> Option<Problem> {
    let offloaded_end = view.remote_end()?;
    let first_damaged = |led: &mut Leadership| led.damaged.keys().next().copied();
    let base = view.remote.lead(None, first_damaged)?.filter(|base| *base < offloaded_end)?;
    let message = format!(
        "consumers cannot read the offloaded records from offset {} on, because their object is \
         missing or corrupt; `tidemark bucket status` names the object and the cure",
        base.max(view.log_start_offset())
    );
    Some(Problem {
        kind: ProblemKind::NoIntactCopy,
        topic: Arc::clone(&view.topic),
        id: view.id,
        message,
    })
}

/// The outcome of the last check, and what is known without one.
pub(super) fn report(broker: &Broker, members: &Members) -> Report {
    let age_ms_max = INTERVALS_MAX * broker.monitor.timing.stall_ms;
    let checked = broker.monitor.evidence().checked.clone();
    let checked = checked.filter(|it| broker.clock.monotonic_ms() - it.at_ms <= age_ms_max);
    let mut findings = findings(broker, checked.as_ref());
    let reasons = broker.health.state().reasons.into_iter();
    let blocking = reasons.filter(|(reason, _)| reason.blocks_readiness());
    let copies = broker.control.peers().addresses().copies();
    let facts = NodeFacts {
        not_ready: blocking.map(|(reason, detail)| (reason.name().to_owned(), detail)).collect(),
        disk: data_directory(broker),
        controllers: broker.config.controllers.clone().into_iter().collect(),
        copies: copies.map_or_else(Vec::new, Copies::reports),
        check: checked.map(|checked| checked.facts),
    };
    findings.extend(judge_own(members, broker.id, &facts));
    Report { findings, facts: Some(facts), has_bucket: broker.bucket.is_some(), is_late: false }
}

/// What this node finds besides its facts.
fn findings(broker: &Broker, checked: Option<&Checked>) -> Vec<HealthFinding> {
    let mut findings = disk(broker);
    findings.extend(exposure::findings(broker));
    let mut add = |verdict, message| findings.push(HealthFinding::new(verdict, message));
    if let Some(withdrawal) = *broker.monitor.withdrawal.borrow() {
        add(Verdict::Bad, withdrawal.reason().to_owned());
    }
    if let Some(ms) = broker.clock.offset_ms().filter(|ms| ms.unsigned_abs() > OFFSET_MS_MAX) {
        let seconds = ms.unsigned_abs() / 1000;
        let side = if ms > 0 { "ahead of" } else { "behind" };
        let cure = "it uses their time until you correct it";
        add(Verdict::Good, format!("its clock is {seconds} s {side} those of other nodes; {cure}"));
    }
    // Only a note, because the peer has not authenticated. A missing node is a problem of its own.
    if let Some(peer) = broker.tls.as_ref().and_then(|tls| tls.clock_mismatch()) {
        let cause =
            "a certificate has expired or is not valid yet; check the clocks of both machines";
        add(Verdict::Good, format!("a node or administrator at {peer} cannot connect: {cause}"));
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
    match checked {
        Some(checked) => findings.extend_from_slice(&checked.findings),
        None => add(Verdict::Unknown, "it has not checked its partitions".to_owned()),
    }
    for finding in &mut findings {
        finding.message = format!("node {}: {}", broker.id, finding.message);
    }
    findings
}

fn disk(broker: &Broker) -> Vec<HealthFinding> {
    let evidence = broker.monitor.evidence();
    let wait_ms = evidence.disk.wait_ms();
    let denied = evidence.denied_files;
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
    problems.into_iter().flatten().map(problem).collect()
}

/// Finds writes that do not commit. It also notes reads that have failed since the last check.
fn commits(broker: &Broker, views: &[Arc<PartitionView>]) -> Option<HealthFinding> {
    let uncommitted = views.iter().filter_map(|view| {
        // The end is read first, so that a commit in between cannot look like a stall.
        let end = view.reader.log_end_offset();
        let committed = view.high_watermark();
        let is_waiting = committed < end && view.leader_epoch(None).is_ok();
        is_waiting.then_some((view.id, committed))
    });
    let uncommitted = uncommitted.collect();
    let stall_ms = broker.monitor.timing.stall_ms;
    let now_ms = broker.clock.monotonic_ms();
    if views.iter().filter(|view| view.has_failed_read.swap(false, Relaxed)).count() > 0 {
        broker.monitor.evidence().read_failed_ms = Some(now_ms);
    }
    let stalled = broker.monitor.evidence().commits.count(now_ms, stall_ms, uncommitted);
    (stalled > 0).then(|| {
        problem(format!(
            "partitions whose writes have not committed within stall_timeout: {stalled}; check \
             the disks of their replicas, and the network between them"
        ))
    })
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
async fn voters(broker: &Broker) -> Option<Vec<QuorumMember>> {
    let local = broker.control.local().filter(|_| broker.control.leader() == Some(broker.id))?;
    let status = timeout(CONTROLLER_TIMEOUT, local.status()).await.ok()?.ok()?;
    let members = status.is_leader.then(|| quorum::members(broker, &status))?;
    Some(members.into_iter().filter(|member| member.is_voter).collect())
}

fn problem(message: String) -> HealthFinding {
    HealthFinding::new(Verdict::Bad, message)
}
