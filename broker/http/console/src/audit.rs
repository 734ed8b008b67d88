//! Searches the audit log.

use std::time::{SystemTime, UNIX_EPOCH};

use axum::extract::Query;
use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    TimestampMs,
    messages::{AuditEvent, AuditOutcome, AuditQuery},
};

use crate::{
    failure::{Failure, Outcome, respond},
    paging::Page,
    session::Session,
};

const EVENTS_PER_PAGE: usize = 100;
/// The newest matches that can be listed. Every page uses this limit, so that all have one order.
const EVENTS_MAX: u32 = 500;

/// A misspelled condition is refused, because the result would look like that of the intended search.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Search {
    since_ms: Option<TimestampMs>,
    /// Instead of `since_ms`: this long before now, by the broker's clock.
    last_ms: Option<u32>,
    /// Exclusive.
    until_ms: Option<TimestampMs>,
    user: Option<String>,
    action: Option<String>,
    resource: Option<String>,
    outcome: Option<AuditOutcome>,
    skip: usize,
}

#[derive(Serialize)]
struct Found {
    /// The time range, which later pages repeat so that new events do not shift them.
    since_ms: TimestampMs,
    until_ms: TimestampMs,
    /// Newest first.
    events: Page<AuditEvent>,
    /// Includes those that are too old to be listed.
    matches: u64,
    /// Why events may be missing.
    gaps: Vec<String>,
}

pub(crate) async fn search(session: Session, Query(search): Query<Search>) -> Outcome {
    session.require_login_or_read("Audit events")?;
    #[expect(clippy::disallowed_methods, reason = "the console is never simulated")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = now.as_millis().try_into().unwrap_or(TimestampMs::MAX);
    let mut query = AuditQuery::default();
    query.since_ms = match (search.since_ms, search.last_ms) {
        (Some(since_ms), None) => since_ms,
        (None, Some(last_ms)) => now_ms - i64::from(last_ms),
        _ => return Err(Failure::bad_request("choose a period, or the start of a time range")),
    };
    if search.until_ms.is_some_and(|until_ms| until_ms <= query.since_ms) {
        return Err(Failure::bad_request("the time range must end after it starts"));
    }
    (query.until_ms, query.outcome, query.limit) = (search.until_ms, search.outcome, EVENTS_MAX);
    (query.user, query.action, query.resource) = (search.user, search.action, search.resource);
    let admin = session.admin().await?;
    let _permit = session.console.shared.readers.acquire().await;
    let result = admin.search_audit(&query).await?;
    // Another node's clock may be ahead of this one.
    let newest_ms = result.events.last().map_or(now_ms, |newest| newest.time_ms.max(now_ms));
    respond(&Found {
        since_ms: query.since_ms,
        until_ms: query.until_ms.unwrap_or(newest_ms.saturating_add(1)),
        matches: result.events.len() as u64 + result.omitted,
        events: Page::of(result.events.into_iter().rev(), search.skip, EVENTS_PER_PAGE),
        gaps: result.gaps,
    })
}
