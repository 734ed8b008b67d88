//! Searches the audit log.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;
use tidemark_protocol::{
    NodeId, TimestampMs,
    ids::AUDIT_TOPIC,
    messages::{AuditEvent, AuditQuery, SearchAuditRequest, SearchAuditResponse, TopicMetadata},
};
use tokio::time::{Instant, sleep};

use super::Admin;
use crate::error::AdminError;

/// The limit of a query that has none.
const DEFAULT_LIMIT: usize = 10_000;
/// Most reasons that a result gives for being incomplete.
const GAPS_MAX: usize = 100;

/// What a search of the audit log has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AuditResult {
    /// Oldest first.
    pub events: Vec<AuditEvent>,
    /// The number of older matches that the query's limit leaves out.
    pub omitted: u64,
    /// Why events may be missing, as sentences for people.
    pub gaps: Vec<String>,
}

impl AuditResult {
    /// Whether these are all the matching events.
    pub fn is_complete(&self) -> bool {
        self.omitted == 0 && self.gaps.is_empty()
    }
}

impl Admin {
    /// The audit topic, which lists of all topics leave out. `None` if there is none yet, or the user
    /// may not see it.
    pub async fn audit_topic(&self) -> Result<Option<TopicMetadata>, AdminError> {
        Ok(self.metadata(Some(vec![AUDIT_TOPIC.to_owned()])).await?.topics.pop())
    }

    /// Finds the newest events that match the query. The timeout applies to each page of the log.
    ///
    /// # Errors
    /// When the user may not alter the cluster, or the audit topic cannot be read.
    /// A node that does not respond is one of the result's gaps.
    pub async fn search_audit(&self, query: &AuditQuery) -> Result<AuditResult, AdminError> {
        let mut matches = Matches::new(query.limit);
        let mut request = SearchAuditRequest::new(query.clone(), None);
        loop {
            let page = self.audit_page(&request).await?;
            request.from = page.next;
            matches.add(page);
            if request.from.is_none() {
                return Ok(matches.finish());
            }
        }
    }

    async fn audit_page(
        &self,
        request: &SearchAuditRequest,
    ) -> Result<SearchAuditResponse, AdminError> {
        let (deadline, mut backoff) = (self.deadline(), self.cluster.backoff());
        loop {
            let wait = deadline.saturating_duration_since(Instant::now());
            let error = match self.cluster.ask_once(request, wait).await {
                Ok(page) => return Ok(page),
                Err(error) => error,
            };
            let pause = backoff.after_failure();
            if !error.is_retriable() || Instant::now() + pause >= deadline {
                return Err(error.into());
            }
            sleep(pause).await;
            self.cluster.prefer_next_broker();
        }
    }
}

/// The newest matches so far.
struct Matches {
    limit: usize,
    events: VecDeque<AuditEvent>,
    /// The last sequence number of each run of a node. A node that retries a write repeats numbers.
    sequences: BTreeMap<(NodeId, TimestampMs), u64>,
    result: AuditResult,
}

impl Matches {
    fn new(limit: u32) -> Self {
        let limit = if limit == 0 { DEFAULT_LIMIT } else { limit as usize };
        let (events, sequences, result) = Default::default();
        Self { limit, events, sequences, result }
    }

    fn add(&mut self, page: SearchAuditResponse) {
        for event in page.events {
            let last = self.sequences.entry((event.node, event.run)).or_default();
            if event.sequence <= *last {
                continue;
            }
            *last = event.sequence;
            self.events.push_back(event);
            if self.events.len() > self.limit {
                self.events.pop_front();
                self.result.omitted += 1;
            }
        }
        let gaps = &mut self.result.gaps;
        for gap in page.gaps {
            if gaps.len() < GAPS_MAX && !gaps.contains(&gap) {
                gaps.push(gap);
            }
        }
    }

    fn finish(self) -> AuditResult {
        let mut events = Vec::from(self.events);
        events.sort_by_key(|event| event.time_ms);
        AuditResult { events, ..self.result }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::{AuditActor, AuditOutcome};

    use super::*;

    fn page(events: &[(NodeId, u64)]) -> SearchAuditResponse {
        let mut page = SearchAuditResponse::default();
        for (node, sequence) in events {
            let actor = AuditActor::new("shop", "user", None, "native");
            let mut event = AuditEvent::new(actor, "topic.create", "orders", AuditOutcome::Success);
            (event.node, event.sequence) = (*node, *sequence);
            page.events.push(event);
        }
        page
    }

    #[test]
    fn a_repeated_write_counts_once_and_the_limit_is_reported() {
        let mut matches = Matches::new(3);
        matches.add(page(&[(1, 1), (1, 2), (2, 1)]));
        matches.add(page(&[(1, 1), (1, 2), (1, 3)]));
        let result = matches.finish();
        let found: Vec<_> = result.events.iter().map(|it| (it.node, it.sequence)).collect();
        assert_eq!(found, [(1, 2), (2, 1), (1, 3)]);
        assert_eq!((result.omitted, result.is_complete()), (1, false));
    }
}
