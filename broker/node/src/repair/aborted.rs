//! Keeps a repair from bringing back aborted records as committed ones.
//!
//! A replica forgets an aborted transaction once compaction has emptied its batches, and never learns of one
//! that was emptied before the replica copied it. A source that has compacted less still has those records.
//!
//! Invariant: a transactional batch that this replica would serve as committed enters its log only if the source
//! shows that no compaction can have emptied it as aborted. If the source lists it as aborted, it is emptied
//! again. If the source cannot tell, it is refused.

use bytes::Bytes;
use tidemark_partitions::producers::KnownTransactions;
use tidemark_protocol::{
    TimestampMs,
    batch::{BatchHeader, batches},
    messages::{AbortedRecords, ReadReplicaResponse},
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

/// Another replica that has sent batches.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) response: &'a ReadReplicaResponse,
    pub(super) is_electable: bool,
}

impl Source<'_> {
    /// Compaction empties a batch only after its marker is committed. An electable replica has every committed
    /// marker, whereas any other one may just be behind.
    fn may_lack_abort(self, header: &BatchHeader) -> bool {
        header.base_offset >= self.response.outcomes_end
            || !self.is_electable && is_listed(&self.response.open, header)
    }
}

/// The source's batches up to the first one that is refused. `None`: that is the very first.
pub(super) fn without_forgotten(
    bytes: &Bytes,
    source: Source<'_>,
    known: &KnownTransactions,
    now_ms: TimestampMs,
) -> Option<Bytes> {
    let mut kept = Vec::with_capacity(bytes.len());
    let mut parsed_bytes = 0;
    for batch in batches(bytes.clone()).map_while(Result::ok) {
        let header = &batch.header;
        parsed_bytes += batch.bytes().len();
        let may_be_forgotten =
            header.is_transactional() && !header.is_control() && counts_as_committed(known, header);
        if may_be_forgotten && is_listed(&source.response.aborted, header) {
            kept.extend_from_slice(&emptied(header, now_ms));
        } else if may_be_forgotten && source.may_lack_abort(header) {
            return (!kept.is_empty()).then(|| kept.into());
        } else {
            kept.extend_from_slice(batch.bytes());
        }
    }
    // The repair job reports an invalid batch.
    kept.extend_from_slice(&bytes[parsed_bytes..]);
    Some(kept.into())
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

    #[derive(Debug, PartialEq, Eq)]
    enum Fate {
        Kept,
        Emptied,
        Refused,
    }

    fn listed() -> Vec<AbortedRecords> {
        vec![AbortedRecords { producer_id: 7, first_offset: 5, last_offset: 6 }]
    }

    /// The response of a source that knows the batch as committed.
    fn response() -> ReadReplicaResponse {
        let mut response = ReadReplicaResponse::default();
        response.outcomes_end = 7;
        response
    }

    fn fate(source: Source<'_>, known: &KnownTransactions) -> Fate {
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
        match without_forgotten(&Bytes::copy_from_slice(&batch), source, known, 0) {
            None => Fate::Refused,
            Some(bytes) if BatchHeader::parse(&bytes).unwrap().is_transactional() => Fate::Kept,
            Some(_) => Fate::Emptied,
        }
    }

    #[test]
    fn an_aborted_batch_is_emptied_unless_this_replica_lists_it_or_will() {
        let (mut response, nothing) = (response(), KnownTransactions::default);
        let source = Source { response: &response, is_electable: true };
        assert_eq!(fate(source, &nothing()), Fate::Kept);
        response.aborted = listed();
        let source = Source { response: &response, is_electable: true };
        assert_eq!(fate(source, &nothing()), Fate::Emptied);
        for known in [
            KnownTransactions { aborted: listed(), ..nothing() },
            KnownTransactions { open: listed(), ..nothing() },
            KnownTransactions { gaps: vec![0..1, 4..6], ..nothing() },
        ] {
            assert_eq!(fate(source, &known), Fate::Kept, "{known:?}");
        }
    }

    #[test]
    fn a_batch_is_refused_if_its_source_may_not_know_of_an_abort() {
        let nothing = KnownTransactions::default();
        // Release 0.5.0 sends neither list.
        let silent = Source { response: &ReadReplicaResponse::default(), is_electable: true };
        assert_eq!(fate(silent, &nothing), Fate::Refused);
        let known = KnownTransactions { aborted: listed(), ..nothing.clone() };
        assert_eq!(fate(silent, &known), Fate::Kept);

        let mut response = response();
        response.open = listed();
        let behind = Source { response: &response, is_electable: false };
        assert_eq!(fate(behind, &nothing), Fate::Refused);
        assert_eq!(fate(Source { is_electable: true, ..behind }, &nothing), Fate::Kept);
    }
}
