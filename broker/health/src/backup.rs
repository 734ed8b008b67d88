//! The backup's share of a cluster's health.

use std::{collections::BTreeSet, time::Duration};

use tidemark_protocol::{
    NodeId,
    messages::{DescribeBucketResponse, NodeFacts},
    quantity,
};

use crate::{Evidence, Members, Report, Rights};

/// The lag is a problem beyond twice its target and this much more, as in the alerting rules.
const LAG_MARGIN_MS: u64 = 30_000;

/// The backups of the nodes that have a bucket.
fn backups<'a>(
    facts: &[(NodeId, &'a NodeFacts)],
) -> impl Iterator<Item = &'a DescribeBucketResponse> + Clone {
    let checks = facts.iter().filter_map(|(_, facts)| facts.check.as_ref());
    checks.map(|check| &check.backup).filter(|backup| backup.url.is_some())
}

pub(crate) fn problems(
    members: &Members,
    facts: &[(NodeId, &NodeFacts)],
    rights: Rights<'_>,
) -> Vec<String> {
    let mut problems = Vec::new();
    for (id, facts) in facts {
        for problem in facts.check.iter().flat_map(|check| &check.backup_problems) {
            let message = problem.message_for(rights.may_describe);
            problems.push(format!("backup: {}: {message}", members.name(*id)));
        }
    }
    let is_behind = |backup: &&DescribeBucketResponse| {
        backup.lag_ms > backup.target_lag_ms.saturating_mul(2).saturating_add(LAG_MARGIN_MS)
    };
    if let Some(backup) = backups(facts).filter(is_behind).max_by_key(|backup| backup.lag_ms) {
        problems.push(format!(
            "the backup is {} s behind, and bucket_lag is {} s; the bucket may be slow, or a \
             transaction open; see `tidemark bucket status` and `tidemark txn list`",
            backup.lag_ms.div_ceil(1000),
            Duration::from_millis(backup.target_lag_ms).as_secs_f64()
        ));
    }
    if let (damaged @ 1.., Some(url)) = (damaged_objects(facts), url(facts)) {
        problems.push(format!(
            "backup verification: {} missing or corrupt; `tidemark bucket verify {url}` lists the \
             damage",
            quantity::counted(damaged, "object")
        ));
    }
    problems
}

fn url<'a>(facts: &[(NodeId, &'a NodeFacts)]) -> Option<&'a str> {
    backups(facts).find_map(|backup| backup.url.as_deref())
}

fn damaged_objects(facts: &[(NodeId, &NodeFacts)]) -> u64 {
    backups(facts).map(|backup| backup.damaged_objects).sum()
}

/// Whether the nodes that take part in the backup have different buckets.
pub(crate) fn disagreement(evidence: &Evidence<'_>) -> Option<String> {
    fn url_of(report: &Report) -> Option<&str> {
        report.facts.as_ref()?.check.as_ref()?.backup.url.as_deref()
    }
    let serving = evidence.members.serving();
    let reports = || evidence.witness_reports().filter(|(id, _)| serving.contains(id));
    let presence: BTreeSet<_> = reports().map(|(_, report)| report.has_bucket).collect();
    let urls: BTreeSet<_> = reports().filter_map(|(_, report)| url_of(report)).collect();
    (presence.len() > 1 || urls.len() > 1).then(|| {
        let describe = |(id, report): (NodeId, &Report)| {
            let url = url_of(report).unwrap_or(if report.has_bucket { "one" } else { "none" });
            format!("{} has {url}", evidence.members.name(id))
        };
        let nodes: Vec<_> = reports().map(describe).collect();
        format!("backup: all nodes need the same bucket_url, but {}", nodes.join(", "))
    })
}

/// The recovery point, the state of the verification, and the nodes' warnings.
pub(crate) fn advice(evidence: &Evidence<'_>, facts: &[(NodeId, &NodeFacts)]) -> Vec<String> {
    let Some(url) = url(facts) else { return Vec::new() };
    let backups = backups(facts);
    let reported = backups.clone().map(|backup| backup.partitions.min(backup.led_partitions));
    let copied = evidence.topics.iter().filter(|topic| topic.is_copied);
    let copied: u64 = copied.map(|topic| topic.partitions.len() as u64).sum();
    let unreported = copied.saturating_sub(reported.map(u64::from).sum());
    let unprotected: u64 = backups.clone().map(|backup| u64::from(backup.unprotected)).sum();
    let except = match unprotected + unreported {
        0 => String::new(),
        count => format!(", except for {}", quantity::counted(count, "partition")),
    };
    let lag = backups.clone().map(|backup| backup.lag_ms).max().unwrap_or(0).div_ceil(1000);
    let mut notes = vec![format!("backup in {url}: the recovery point is {lag} s ago{except}")];
    if let Some(lag) = backups.clone().filter_map(|backup| backup.consistent_lag_ms).max().map(span)
    {
        notes.push(format!("backup: a restore gives the consistent cut of {lag} ago"));
    }
    let copying = backups.clone().filter(|backup| backup.partitions > 0);
    let ages: Option<Vec<_>> = copying.map(|backup| backup.verified_age_ms).collect();
    if let Some(age) = ages.filter(|_| unreported == 0).into_iter().flatten().max().map(span) {
        let outcome = if damaged_objects(facts) == 0 { "no damage found; " } else { "" };
        notes.push(format!(
            "backup verification: {outcome}every object was uploaded or read back within the last \
             {age}"
        ));
    }
    let warnings: BTreeSet<_> = backups.flat_map(|backup| &backup.warnings).collect();
    notes.extend(warnings.into_iter().map(|warning| format!("backup: {warning}")));
    notes
}

/// Formats a duration in the largest unit of which it has at least two, rounded up.
fn span(ms: u64) -> String {
    let seconds = ms.div_ceil(1000);
    let mut units = [(86_400, "days"), (3600, "h"), (60, "min")].into_iter();
    let (length, unit) = units.find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "s"));
    format!("{} {unit}", seconds.div_ceil(length))
}
