//! Decides whether the leader appends a producer's batch. Duplicates are detected first, and are
//! reported as duplicates even if they would now fail another check.

use tidemark_protocol::{ErrorCode, Offset, TimestampMs, batch::BatchHeader};

use super::{
    Guard, Producer, ProducerStates, find_duplicate, is_sequence_before, last_sequence,
    next_sequence, verification::Verifications,
};

/// What the leader does with an accepted batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Append,
    /// The batch is in the log already. Answer with these offsets once they are committed.
    Duplicate {
        base_offset: Offset,
        last_offset: Offset,
        timestamp_ms: TimestampMs,
    },
}

impl ProducerStates {
    /// Checks a batch from a client. `guard` is from [`ProducerStates::begin_verification`], after
    /// the transaction coordinator has confirmed the transaction.
    pub fn check(
        &self,
        header: &BatchHeader,
        guard: Option<Guard>,
    ) -> Result<Admission, ErrorCode> {
        if header.producer_id < 0 {
            return Ok(Admission::Append);
        }
        if header.producer_epoch < 0 || header.base_sequence < 0 {
            return Err(ErrorCode::InvalidBatch);
        }
        let known = self.log.producers.get(&header.producer_id);
        if let Some(producer) = known {
            if let Some(batch) = find_duplicate(producer, header) {
                return Ok(Admission::Duplicate {
                    base_offset: batch.base_offset,
                    last_offset: batch.last_offset,
                    timestamp_ms: batch.timestamp_ms,
                });
            }
            check_sequence(producer, header)?;
        }
        if header.is_transactional() {
            check_transaction(known, &self.verifications, header, guard)?;
        }
        Ok(Admission::Append)
    }
}

impl ProducerStates {
    /// Checks batches that are appended together or not at all. There is one response for all of
    /// them, so they must be all new, or all duplicates that follow each other in the log. `guard`
    /// returns the guard of each batch.
    ///
    /// # Panics If `headers` is empty.
    pub fn check_all<'a>(
        &self,
        headers: impl IntoIterator<Item = &'a BatchHeader>,
        guard: impl Fn(&BatchHeader) -> Option<Guard>,
    ) -> Result<Admission, ErrorCode> {
        let mut all: Option<Admission> = None;
        // The last new batch of each producer so far. One request has few producers.
        let mut new: Vec<&BatchHeader> = Vec::new();
        for header in headers {
            let before = new.iter_mut().find(|before| before.producer_id == header.producer_id);
            let one = if let Some(before) = before {
                check_follows(before, header)?;
                *before = header;
                Admission::Append
            } else {
                let one = self.check(header, guard(header))?;
                if one == Admission::Append && header.producer_id >= 0 {
                    new.push(header);
                }
                one
            };
            all = Some(match all {
                None => one,
                Some(before) => combined(before, one).ok_or(ErrorCode::InvalidRequest)?,
            });
        }
        Ok(all.expect("nothing is appended without a batch"))
    }
}

/// Whether the batch may follow directly after another one of its producer.
fn check_follows(before: &BatchHeader, header: &BatchHeader) -> Result<(), ErrorCode> {
    if header.producer_epoch != before.producer_epoch
        || header.base_sequence != next_sequence(last_sequence(before))
    {
        return Err(ErrorCode::OutOfOrderSequence);
    }
    if header.is_transactional() != before.is_transactional() {
        return Err(ErrorCode::InvalidTransactionState);
    }
    Ok(())
}

/// Combines two results, if one response fits both.
fn combined(before: Admission, next: Admission) -> Option<Admission> {
    match (before, next) {
        (Admission::Append, Admission::Append) => Some(Admission::Append),
        (
            Admission::Duplicate { base_offset, last_offset: end, .. },
            Admission::Duplicate { base_offset: start, last_offset, timestamp_ms },
        ) if end + 1 == start => {
            Some(Admission::Duplicate { base_offset, last_offset, timestamp_ms })
        }
        _ => None,
    }
}

/// An unknown producer may start with any sequence number: its state may have been removed.
fn check_sequence(producer: &Producer, header: &BatchHeader) -> Result<(), ErrorCode> {
    if header.producer_epoch < producer.epoch {
        return Err(ErrorCode::InvalidProducerEpoch);
    }
    let last = producer.batches.back().filter(|_| header.producer_epoch == producer.epoch);
    let expected = last.map_or(0, |batch| next_sequence(batch.last_sequence));
    // Only a barrier raises the last offset of a producer without transactions.
    let is_carried_over = producer.coordinator_epoch < 0
        && !header.is_transactional()
        && last.is_some_and(|batch| batch.last_offset < producer.last_offset);
    if header.base_sequence != expected && !is_carried_over {
        return Err(ErrorCode::OutOfOrderSequence);
    }
    // An open transaction takes only its own batches. Its marker must come before anything else.
    let is_within = header.is_transactional() && header.producer_epoch == producer.epoch;
    if producer.transaction_start.is_some() && !is_within {
        return Err(ErrorCode::InvalidTransactionState);
    }
    Ok(())
}

/// The first batch of a transaction in this partition must have been verified since the last
/// marker.
fn check_transaction(
    known: Option<&Producer>,
    verifications: &Verifications,
    header: &BatchHeader,
    guard: Option<Guard>,
) -> Result<(), ErrorCode> {
    let is_open = known.is_some_and(|producer| {
        producer.transaction_start.is_some() && producer.epoch == header.producer_epoch
    });
    if is_open {
        return Ok(());
    }
    let lowest = verifications.lowest_sequence(header.producer_id, header.producer_epoch);
    if lowest.is_some_and(|lowest| is_sequence_before(lowest, header.base_sequence)) {
        return Err(ErrorCode::OutOfOrderSequence);
    }
    let is_verified = verifications.is_current(header.producer_id, header.producer_epoch, guard);
    if is_verified {
        return Ok(());
    }
    Err(ErrorCode::TransactionUnverified)
}
