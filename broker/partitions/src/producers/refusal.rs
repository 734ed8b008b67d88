//! Explains why a producer's batches are refused.

use tidemark_protocol::{ErrorCode, Failure, TopicPartition};

/// The error for refused batches. Nothing was appended.
pub(crate) fn refusal(code: ErrorCode, id: TopicPartition) -> Failure {
    let why = match code {
        ErrorCode::OutOfOrderSequence => {
            "out-of-order sequence number: an earlier batch from this producer is missing or \
             failed"
        }
        ErrorCode::InvalidProducerEpoch => "the producer was fenced by a newer epoch",
        ErrorCode::InvalidRequest => {
            "only some of the batches are duplicates, or the duplicates are not contiguous; send \
             them one at a time"
        }
        ErrorCode::InvalidTransactionState => {
            "the producer has an open transaction in this partition, and the batch is not part \
             of it"
        }
        ErrorCode::TransactionCoordinatorFenced => "fenced by a newer coordinator epoch",
        ErrorCode::TransactionUnverified => {
            "the partition has not been verified as part of the batch's transaction"
        }
        _ => "invalid producer id, epoch or sequence number",
    };
    Failure::new(code, format!("{id}: {why}; nothing was appended"))
}
