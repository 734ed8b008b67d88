//! Raft's `ReadIndex`: finds an index that covers all metadata that was committed before the call.
//!
//! A controller that has been replaced may not know it yet. So its log end counts only if a majority of
//! the voters are still in its term afterwards.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId,
    messages::{DescribeQuorumRequest, FetchMetadataRequest},
};
use tokio::time::timeout;

use crate::controller_client::ControllerClient;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The metadata log of the controller that seems to be active. Both indexes are exclusive.
pub struct ActiveLog {
    pub committed_index: u64,
    end_index: u64,
    term: u64,
    voters: Vec<NodeId>,
}

impl ControllerClient {
    pub async fn active_log(&self) -> Result<ActiveLog, Failure> {
        let leader = self.leader().ok_or_else(no_majority)?;
        if let Some(local) = self.local().filter(|_| leader == self.me) {
            let status = local.status().await?;
            let log = ActiveLog {
                committed_index: status.committed_index,
                end_index: status.log_end_index,
                term: status.term,
                voters: status.voters.iter().map(|it| it.id.node).collect(),
            };
            return status.is_leader.then_some(log).ok_or_else(no_majority);
        }
        let quorum =
            self.peers().ask(leader, &DescribeQuorumRequest::default(), ANSWER_TIMEOUT).await?.0;
        Ok(ActiveLog {
            committed_index: quorum.committed_index,
            end_index: quorum.log_end_index,
            term: quorum.term,
            voters: quorum.members.iter().filter(|it| it.is_voter).map(|it| it.id.node).collect(),
        })
    }

    /// The index is that of the log's end, because a new leader may not know yet how much is committed.
    pub async fn read_index(&self) -> Result<u64, Failure> {
        let log = self.active_log().await?;
        let mut terms = FuturesUnordered::new();
        for voter in &log.voters {
            terms.push(timeout(ANSWER_TIMEOUT, self.term_of(*voter)));
        }
        let mut confirmed = 0;
        while let Some(term) = terms.next().await {
            confirmed += usize::from(term == Ok(Some(log.term)));
            if 2 * confirmed > log.voters.len() {
                return Ok(log.end_index);
            }
        }
        Err(no_majority())
    }

    async fn term_of(&self, voter: NodeId) -> Option<u64> {
        if voter == self.me {
            return Some(self.local()?.status().await.ok()?.term);
        }
        // A fetch beyond the end of the log returns only the term and the leader.
        let (node, from_index) = (self.me, u64::MAX);
        let request = FetchMetadataRequest {
            node,
            from_index,
            previous_term: 0,
            max_wait_ms: 0,
            snapshot_position: None,
        };
        Some(self.peers().ask(voter, &request, ANSWER_TIMEOUT).await.ok()?.0.term)
    }
}

fn no_majority() -> Failure {
    let message = "no active controller: no majority of controllers is reachable";
    Failure::new(ErrorCode::NotController, message)
}
