//! The problems of nodes: their membership, readiness, disks, damaged replicas and mirrors.

use tidemark_protocol::{
    NodeId,
    messages::{DescribeDamageResponse, LogDirDescription, MirrorStatus, NodeFacts},
    quantity,
};

use crate::{Members, Rights, quorum::LOST_MAJORITY_CURE};

/// A disk with less free space is a problem.
const FREE_PERCENT_MIN: u64 = 5;
/// Most problems of replicas that are named for all brokers together, so that the verdict fits in a response.
const DAMAGE_NAMED_MAX: usize = 2_000;

pub(crate) fn in_metadata(members: &Members) -> Vec<String> {
    let mut problems = Vec::new();
    if members.controller.is_none() {
        problems.push(format!(
            "no active controller: topics cannot be created or changed; {LOST_MAJORITY_CURE}"
        ));
    }
    if members.brokers.is_empty() {
        problems.push("no broker has registered yet, so no topic can be created".to_owned());
    }
    for broker in members.brokers.iter().filter(|broker| broker.fenced) {
        problems.push(format!("broker {} is fenced and serves no requests", broker.id));
    }
    problems
}

/// `node` is the name by which the problems refer to it. It is one of `node_count` that are judged together.
pub(crate) fn problems(
    node: &str,
    facts: &NodeFacts,
    node_count: usize,
    rights: Rights<'_>,
) -> Vec<String> {
    let mut problems = Vec::new();
    for (reason, detail) in &facts.not_ready {
        // The detail can quote the path of a log.
        problems.push(if rights.sees_all_topics {
            format!("{node} is not ready: {reason}: {detail}")
        } else {
            format!("{node} is not ready: {reason}")
        });
    }
    problems.extend(disk(&facts.disk).map(|problem| format!("{node}: {problem}")));
    if let Some(check) = &facts.check {
        let damage = damage(&check.damage, DAMAGE_NAMED_MAX / node_count, rights).into_iter();
        problems.extend(damage.map(|problem| format!("{node}: {problem}")));
    }
    problems
}

fn disk(dir: &LogDirDescription) -> Option<String> {
    let LogDirDescription { path, state, .. } = dir;
    let free = quantity::bytes(dir.disk_free_bytes);
    if state != "ok" {
        let less = if state == "full" { ", less than disk_reserve_bytes" } else { "" };
        return Some(format!("data directory {path} is {state} ({free} free{less})"));
    }
    let is_short = dir.disk_free_bytes < dir.disk_total_bytes / 100 * FREE_PERCENT_MIN;
    is_short.then(|| format!("only {free} free in {path}"))
}

fn damage(damage: &DescribeDamageResponse, named_max: usize, rights: Rights<'_>) -> Vec<String> {
    let visible = damage.problems.iter().filter(|problem| (rights.may_describe)(&problem.topic));
    let mut lines: Vec<_> = visible
        .take(named_max)
        .map(|problem| format!("{}/{}: {}", problem.topic, problem.partition, problem.message))
        .collect();
    if let unnamed @ 1.. = damage.count.saturating_sub(lines.len() as u64) {
        let noun = if lines.is_empty() { "problem" } else { "more problem" };
        lines.push(format!(
            "{} with damaged replicas; `tidemark cluster health --deep` names each damaged partition \
             that you may describe",
            quantity::counted(unnamed, noun)
        ));
    }
    lines
}

/// The problems that `mirrors` describe, or else the nodes' counts of them.
pub(crate) fn mirror_problems(
    members: &Members,
    facts: &[(NodeId, &NodeFacts)],
    mirrors: &[MirrorStatus],
) -> Vec<String> {
    let mut problems = Vec::new();
    for MirrorStatus { name, problems: described, .. } in mirrors {
        problems.extend(described.iter().map(|problem| format!("mirror {name}: {problem}")));
    }
    if !problems.is_empty() {
        return problems;
    }
    for (id, facts) in facts {
        if let count @ 1.. = facts.check.as_ref().map_or(0, |check| check.mirror_problems) {
            problems.push(format!(
                "{}: {} with mirrors; see `tidemark mirror status`",
                members.name(*id),
                quantity::counted(count, "problem")
            ));
        }
    }
    problems
}

pub(crate) fn mirror_lag(mirror: &MirrorStatus) -> String {
    let topics = &mirror.topics;
    let records = topics.iter().try_fold(0_u64, |sum, topic| sum.checked_add(topic.lag_records?));
    let records = match records {
        Some(count) => quantity::counted(count, "record"),
        None => "an unknown number of records".to_owned(),
    };
    let seconds = topics.iter().map(|topic| topic.lag_ms).max().unwrap_or(0) / 1000;
    let topics = quantity::counted(topics.len() as u64, "topic");
    format!("mirror {}: {topics} read-only, {records} and {seconds} s behind", mirror.name)
}
