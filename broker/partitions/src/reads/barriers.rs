//! Keeps the artefacts of storage from Kafka's consumers: the barriers of promotions, and runs of batches
//! that compaction has emptied. kafka-go would deliver a barrier to the application, and panics at two
//! adjacent empty batches.

use tidemark_protocol::batch::{BatchHeader, emptied_barrier, is_barrier_header};
use tidemark_storage::disk::FileSlice;

/// The first version of Kafka's Fetch that neither kafka-go nor kafka-python 2.0 uses.
const FETCH_WITH_EMPTY_BATCHES: i16 = 11;

/// What a consumer gets if the log ends with barriers or empty batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Barriers {
    /// All batches are served as they are, wherever they are.
    Stored,
    /// A batch without records, which moves the consumer to the end of the log.
    Emptied,
    /// No batch. The reported high watermark stays before these batches until records follow them.
    Omitted,
}

impl Barriers {
    /// After a response with only an empty batch, kafka-go goes back to offset 1, and kafka-python 2.0
    /// raises an `IndexError`. Neither asks for a fetch session.
    pub fn of_kafka_fetch(version: i16, wants_session: bool) -> Self {
        let accepts_empty = version >= FETCH_WITH_EMPTY_BATCHES || wants_session;
        if accepts_empty { Self::Emptied } else { Self::Omitted }
    }

    /// Reduces the batches to their first run that begins with a record, and has neither a barrier nor two
    /// adjacent empty batches. Consumers take a skipped offset for one that compaction has removed.
    /// `is_at_end`: no batch follows these yet.
    pub(super) fn hide(self, batches: &mut FileSlice, is_at_end: bool) {
        if self == Self::Stored {
            return;
        }
        let is_empty = |header: &BatchHeader| header.record_count == 0;
        let leading = batches
            .batch_headers()
            .take_while(|header| is_empty(header) || is_barrier_header(header));
        let (leading_bytes, last) = leading
            .fold((0, None), |(bytes, _), header| (bytes + header.batch_bytes, Some(header)));
        match last.filter(|_| leading_bytes == batches.len() && is_at_end && self == Self::Emptied)
        {
            Some(empty) if is_empty(&empty) => batches.advance(leading_bytes - empty.batch_bytes),
            Some(barrier) => *batches = emptied_barrier(&barrier).bytes().clone().into(),
            None => batches.advance(leading_bytes),
        }
        let mut run_bytes = 0;
        let mut follows_empty = false;
        let is_cut = batches.batch_headers().any(|header| {
            let is_second_empty =
                std::mem::replace(&mut follows_empty, is_empty(&header)) && follows_empty;
            let ends_run = is_second_empty || is_barrier_header(&header);
            run_bytes += if ends_run { 0 } else { header.batch_bytes };
            ends_run
        });
        if is_cut {
            batches.truncate(run_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tidemark_protocol::batch::{Batch, BatchBuilder, Compression, barrier, batches, fillers};

    use super::*;

    /// A log has one letter for each batch: a record, a barrier, or an empty batch.
    fn served(log: &str, barriers: Barriers) -> String {
        let stored = log.chars().zip(0..).flat_map(|(kind, base_offset)| {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.push(1, None, Some(b"v"), &[]);
            let batch = match kind {
                'r' => Batch::parse(&mut builder.build().unwrap()).unwrap(),
                'b' => barrier(1),
                _ => fillers(0..1).next().unwrap(),
            };
            [&u64::to_be_bytes(base_offset), &batch.bytes()[8..]].concat()
        });
        let mut slice = FileSlice::from(stored.collect::<Bytes>());
        barriers.hide(&mut slice, true);
        let shown = batches(slice.into()).map(Result::unwrap).map(|batch| {
            batch.verify_crc().unwrap();
            let kind = if batch.header.is_control() { 'b' } else { 'r' };
            let kind = if batch.header.record_count == 0 { 'e' } else { kind };
            format!("{kind}{}", batch.header.base_offset)
        });
        shown.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn no_artefact_is_served_and_no_record_is_skipped() {
        for (log, emptied, omitted) in [
            ("rer", "r0 e1 r2", "r0 e1 r2"),
            ("rrbr", "r0 r1", "r0 r1"),
            ("brbr", "r1", "r1"),
            ("ebbr", "r3", "r3"),
            ("b", "e0", ""),
            ("ebb", "e2", ""),
            ("reer", "r0 e1", "r0 e1"),
            ("eerer", "r2 e3 r4", "r2 e3 r4"),
            ("eee", "e2", ""),
        ] {
            assert_eq!(served(log, Barriers::Emptied), emptied, "{log}");
            assert_eq!(served(log, Barriers::Omitted), omitted, "{log}");
        }
        assert_eq!(served("rb", Barriers::Stored), "r0 b1");
    }
}
