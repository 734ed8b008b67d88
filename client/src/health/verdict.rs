//! Joins the brokers' findings with the details that the client has collected.
//!
//! Invariant: the verdict is never better than that of the brokers, and is good only without problems.

use tidemark_protocol::{
    ErrorCode,
    messages::{HealthFinding, Verdict},
};

use super::Health;
use crate::error::AdminError;

/// A cluster's health, with its verdict. See [`Admin::health_report`](crate::Admin::health_report).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealthReport {
    pub verdict: Verdict,
    pub health: Health,
}

impl HealthReport {
    /// `unknown` says which brokers have not responded to the client.
    pub(super) fn new(
        mut health: Health,
        unknown: Vec<String>,
        findings: Result<Vec<HealthFinding>, AdminError>,
    ) -> Self {
        let missing = |message| HealthFinding::new(Verdict::Unknown, message);
        let mut findings = findings.unwrap_or_else(|error| match error.code() {
            Some(ErrorCode::UnsupportedApi) => Vec::new(),
            _ => vec![missing(format!("no broker has given its verdict: {error}"))],
        });
        findings.extend(unknown.into_iter().map(missing));
        let has_details = !health.problems.is_empty();
        let verdict = if has_details { Verdict::Bad } else { Verdict::of(&findings) };
        for finding in findings.into_iter().filter(|it| !(it.is_summary && has_details)) {
            let is_note = finding.verdict == Verdict::Good;
            let list = if is_note { &mut health.notes } else { &mut health.problems };
            list.push(finding.message);
        }
        assert_eq!(verdict == Verdict::Good, health.problems.is_empty(), "{health:?}");
        Self { verdict, health }
    }
}
