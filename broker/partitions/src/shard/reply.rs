//! Carries the outcomes of appends back to their callers.
//!
//! The partitions of a produce request share one channel, so its connection is woken once.

use std::sync::{Arc, Mutex, PoisonError};

use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::ProduceOutcome;

/// One for each partition of a request. `None`: its [`Reply`] was never made, or was dropped.
pub type Outcomes = SmallVec<Option<ProduceOutcome>, 1>;

/// Where the outcome of one partition goes.
#[derive(Debug)]
pub enum Reply {
    Alone(oneshot::Sender<ProduceOutcome>),
    Part { request: Arc<Replies>, index: usize },
}

impl Reply {
    /// The caller may have given up, and the outcome is then dropped.
    pub(super) fn send(self, outcome: ProduceOutcome) {
        match self {
            Self::Alone(sender) => drop(sender.send(outcome)),
            Self::Part { request, index } => {
                request.outcomes.lock().unwrap_or_else(PoisonError::into_inner)[index] =
                    Some(outcome);
            }
        }
    }

    /// Whether the caller has given up.
    pub(super) fn is_closed(&self) -> bool {
        match self {
            Self::Alone(sender) => sender.is_closed(),
            Self::Part { request, .. } => {
                request.sender.as_ref().is_none_or(oneshot::Sender::is_closed)
            }
        }
    }
}

/// Collects the outcomes of a request, and sends them when its last [`Reply`] is gone.
#[derive(Debug)]
pub struct Replies {
    outcomes: Mutex<Outcomes>,
    /// The channel to the caller. `Drop` takes it to send the outcomes.
    sender: Option<oneshot::Sender<Outcomes>>,
}

impl Replies {
    pub fn new(partitions: usize) -> (Arc<Self>, oneshot::Receiver<Outcomes>) {
        let (sender, receiver) = oneshot::channel();
        let outcomes = Mutex::new(smallvec::from_elem(None, partitions));
        (Arc::new(Self { outcomes, sender: Some(sender) }), receiver)
    }
}

impl Drop for Replies {
    fn drop(&mut self) {
        let outcomes = self.outcomes.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(sender) = self.sender.take() {
            drop(sender.send(std::mem::take(outcomes)));
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{ErrorCode, Failure};

    use super::*;

    #[test]
    fn the_outcomes_arrive_together_when_each_reply_is_sent_or_dropped() {
        let (request, mut outcomes) = Replies::new(3);
        let [first, last] = [0, 2].map(|index| Reply::Part { request: request.clone(), index });
        drop(request);
        last.send(Err(Failure::new(ErrorCode::NotLeader, "moved")));
        assert!(outcomes.try_recv().is_err() && !first.is_closed());
        drop(first);
        let outcomes = outcomes.try_recv().unwrap().into_iter();
        let codes: Vec<_> = outcomes.map(|outcome| Some(outcome?.unwrap_err().code)).collect();
        assert_eq!(codes, [None, None, Some(ErrorCode::NotLeader)]);
    }
}
