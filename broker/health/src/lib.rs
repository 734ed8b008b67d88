//! Judges a cluster's health, without I/O or clocks. The commands, the console, the metrics and the
//! simulator all show what [`judge`] returns. See `docs/design/health.md`.
//!
//! Invariants:
//!
//! - The verdict is good only if the judge, every unfenced broker and the active controller have
//!   reported in time.
//! - The verdict is never better than what one of those nodes has found about itself.
//! - Missing evidence makes the verdict unknown. Only a known problem makes it bad.
//! - The caller's [`Rights`] change the words of a finding, and never its verdict.

#![forbid(unsafe_code)]

mod backup;
mod evidence;
mod nodes;
mod partitions;
mod quorum;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use tidemark_protocol::{
    NodeId,
    messages::{HealthFinding, MirrorStatus, NodeFacts, Verdict},
};

pub use self::evidence::{ElectionObstacle, Evidence, Members, Report, Rights, Topic};

/// The problems, the missing evidence and the nodes' own notes. The worst finding is the verdict.
pub fn judge(evidence: &Evidence<'_>, rights: Rights<'_>) -> Vec<HealthFinding> {
    let members = &evidence.members;
    let mut problems = nodes::in_metadata(members);
    problems.extend(partitions::problems(evidence, rights));
    problems.extend(backup::disagreement(evidence));
    let mut findings: Vec<_> = problems.into_iter().map(HealthFinding::derivable).collect();
    let facts = evidence.facts();
    let from_facts = judge_facts(members, &facts, &evidence.mirrors, rights);
    let verdict_of_facts = Verdict::of(&from_facts);
    findings.extend(from_facts);
    findings.extend_from_slice(&evidence.other_findings);

    let witnesses = evidence.witnesses();
    for (id, report) in &evidence.reports {
        let is_kept = |finding: &&HealthFinding| {
            if !witnesses.contains(id) {
                // The metadata and the active controller say the rest about such a node.
                return !finding.is_derivable && finding.verdict != Verdict::Unknown;
            }
            // A later release may judge facts that this one cannot decode.
            !finding.is_derivable || report.facts.is_none() || finding.verdict > verdict_of_facts
        };
        findings.extend(report.findings.iter().filter(is_kept).cloned());
    }
    for id in witnesses {
        if evidence.reports.get(&id).is_none_or(|report| report.is_late) {
            let message =
                format!("node {id} has not reported its status to node {}", evidence.judge);
            findings.push(HealthFinding::new(Verdict::Unknown, message));
        }
    }
    findings
}

/// What a node's facts amount to, without the name of any topic. A judge of release 0.5.0 cannot decode
/// the facts, and shows these findings to every caller.
pub fn judge_own(members: &Members, id: NodeId, facts: &NodeFacts) -> Vec<HealthFinding> {
    judge_facts(members, &[(id, facts)], &[], Rights::NONE)
}

/// Moves, drains, the state of the backup and of mirrors, and advice. None of it changes the verdict.
pub fn advise(evidence: &Evidence<'_>, rights: Rights<'_>) -> Vec<String> {
    let facts = evidence.facts();
    let mut notes = partitions::advice(evidence, rights);
    notes.extend(backup::advice(evidence, &facts));
    notes.extend(evidence.mirrors.iter().map(nodes::mirror_lag));
    let copies: BTreeSet<_> = facts.iter().flat_map(|(_, facts)| &facts.copies).collect();
    notes.extend(copies.into_iter().cloned());
    for (id, _) in evidence.witness_reports().filter(|(_, report)| report.facts.is_none()) {
        notes.push(format!(
            "node {id} runs release 0.5.0: it counts its problems without naming them, and its \
             bucket_url was not compared"
        ));
    }
    notes
}

fn judge_facts(
    members: &Members,
    facts: &[(NodeId, &NodeFacts)],
    mirrors: &[MirrorStatus],
    rights: Rights<'_>,
) -> Vec<HealthFinding> {
    let mut problems = Vec::new();
    for (id, own) in facts {
        problems.extend(nodes::problems(&members.name(*id), own, facts.len(), rights));
    }
    problems.extend(backup::problems(members, facts, rights));
    problems.extend(nodes::mirror_problems(members, facts, mirrors));
    let problems = problems.into_iter().map(HealthFinding::derivable);
    problems.chain(quorum::findings(members, facts, rights)).collect()
}
