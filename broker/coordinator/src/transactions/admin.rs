//! Administrative requests.

use tidemark_protocol::{ErrorCode, Failure};

use super::{
    AbortCause, TransactionCoordinator, TransactionListing, TransactionState, still_ending,
};
use crate::decision::Now;

impl TransactionCoordinator {
    pub(super) fn list(&self) -> Vec<TransactionListing> {
        let listing = |(id, transaction): (&String, &super::Transaction)| TransactionListing {
            id: id.clone(),
            producer: transaction.identity(),
            state: transaction.state,
            started_ms: transaction.started_ms,
        };
        self.transactions.iter().map(listing).collect()
    }

    pub(super) fn abort(&mut self, now: Now, id: &str) -> Result<(), Failure> {
        let transaction = self.require(id)?;
        match transaction.state {
            TransactionState::Ongoing => {
                let owner = transaction.identity();
                self.abort_open(now, id, AbortCause::Operator, Some(owner));
                Ok(())
            }
            TransactionState::PrepareCommit | TransactionState::PrepareAbort => {
                Err(still_ending(id))
            }
            state => {
                let message = format!("{id:?} has no open transaction: it is {}", state.name());
                Err(Failure::new(ErrorCode::InvalidTransactionState, message))
            }
        }
    }
}
