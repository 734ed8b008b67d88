//! Keeps a repair from bringing back aborted records as committed ones.
//!
//! A replica forgets an aborted transaction once compaction has emptied its batches, and never learns of one
//! that was emptied before the replica copied it. A source that has compacted less still has those records.
//!
//! Invariant: a batch that its source lists as aborted enters the log only if this replica lists it too, or
//! will when it has read the batch and its marker. Any other such batch is emptied, as compaction did.

use bytes::Bytes;
use tidemark_partitions::producers::KnownTransactions;
use tidemark_protocol::{
    TimestampMs,
    batch::{BatchHeader, batches},
    messages::AbortedRecords,
};

pub(super) fn is_listed(aborted: &[AbortedRecords], header: &BatchHeader) -> bool {
    let has_batch = |records: &AbortedRecords| {
        records.producer_id == header.producer_id
            && (records.first_offset..=records.last_offset).contains(&header.base_offset)
    };
    header.is_transactional() && !header.is_control() && aborted.iter().any(has_batch)
}

/// Whether this replica would serve a transactional batch as committed.
pub(super) fn counts_as_committed(known: &KnownTransactions, header: &BatchHeader) -> bool {
    !is_listed(&known.aborted, header)
        && !is_listed(&known.open, header)
        && !known.gaps.iter().any(|gap| gap.contains(&header.base_offset))
}

/// Another replica's batches, in which those that it lists as `aborted` cannot count as committed here.
pub(super) fn without_forgotten(
    bytes: &Bytes,
    aborted: &[AbortedRecords],
    known: &KnownTransactions,
    now_ms: TimestampMs,
) -> Bytes {
    let mut kept = Vec::with_capacity(bytes.len());
    let mut parsed_bytes = 0;
    for batch in batches(bytes.clone()).map_while(Result::ok) {
        parsed_bytes += batch.bytes().len();
        if is_listed(aborted, &batch.header) && counts_as_committed(known, &batch.header) {
            kept.extend_from_slice(&emptied(&batch.header, now_ms));
        } else {
            kept.extend_from_slice(batch.bytes());
        }
    }
    // The repair job reports an invalid batch.
    kept.extend_from_slice(&bytes[parsed_bytes..]);
    kept.into()
}

/// An aborted batch as compaction leaves it: with its producer and sequences, but in no transaction.
pub(super) fn emptied(header: &BatchHeader, now_ms: TimestampMs) -> [u8; BatchHeader::BYTES] {
    let mut bytes = [0; BatchHeader::BYTES];
    // A timestamp in the future must not keep it from retention.
    let max_timestamp = header.max_timestamp.min(now_ms);
    BatchHeader { attributes: 0, record_count: 0, max_timestamp, ..*header }.seal(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRANSACTIONAL: u16 = 0x10;

    #[test]
    fn an_aborted_batch_is_emptied_unless_this_replica_lists_it_or_will() {
        let mut header = BatchHeader {
            base_offset: 5,
            batch_bytes: 0,
            leader_epoch: 0,
            crc: 0,
            attributes: TRANSACTIONAL,
            last_offset_delta: 0,
            base_timestamp: 0,
            max_timestamp: 0,
            producer_id: 7,
            producer_epoch: 0,
            base_sequence: 0,
            record_count: 0,
        };
        let mut batch = [0; BatchHeader::BYTES];
        header.seal(&mut batch);
        let batch = Bytes::copy_from_slice(&batch);
        let listed = vec![AbortedRecords { producer_id: 7, first_offset: 5, last_offset: 6 }];
        let stays = |aborted: &[AbortedRecords], known: KnownTransactions| {
            let repaired = without_forgotten(&batch, aborted, &known, 0);
            BatchHeader::parse(&repaired).unwrap().is_transactional()
        };
        let nothing = KnownTransactions::default;
        assert!(stays(&[], nothing()), "it is committed");
        assert!(!stays(&listed, nothing()));
        assert!(stays(&listed, KnownTransactions { aborted: listed.clone(), ..nothing() }));
        assert!(stays(&listed, KnownTransactions { open: listed.clone(), ..nothing() }));
        assert!(stays(&listed, KnownTransactions { gaps: vec![0..1, 4..6], ..nothing() }));
    }
}
