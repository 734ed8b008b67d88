//! Keeps the barriers of promotions from Kafka's consumers. Some of them, such as kafka-go, deliver
//! control records to the application, and are correct on topics without transactions.

use tidemark_protocol::batch::{emptied_barrier, is_barrier_header};
use tidemark_storage::disk::FileSlice;

/// The first version of Kafka's Fetch that neither kafka-go nor kafka-python 2.0 uses.
const FETCH_WITH_EMPTY_BATCHES: i16 = 11;

/// What a consumer gets for a barrier at the end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Barriers {
    /// Barriers are served like other batches, wherever they are.
    Stored,
    /// A batch without records, which moves the consumer to the end of the log.
    Emptied,
    /// Nothing, and a high watermark before it, until there are records after it.
    Omitted,
}

impl Barriers {
    /// After a response with only an empty batch, kafka-go goes back to offset 1, and kafka-python 2.0
    /// raises an `IndexError`. Neither asks for a fetch session.
    pub fn of_kafka_fetch(version: i16, wants_session: bool) -> Self {
        let accepts_empty = version >= FETCH_WITH_EMPTY_BATCHES || wants_session;
        if accepts_empty { Self::Emptied } else { Self::Omitted }
    }

    /// Reduces the batches to the first run without a barrier that has records. Consumers take a
    /// skipped offset for one that compaction has removed. `is_at_end`: no batch follows these yet.
    pub(super) fn hide(self, batches: &mut FileSlice, is_at_end: bool) {
        if self == Self::Stored {
            return;
        }
        loop {
            let (mut before_bytes, mut has_records) = (0, false);
            let found = batches.batch_headers().find(|header| {
                let is_barrier = is_barrier_header(header);
                if !is_barrier {
                    before_bytes += header.batch_bytes;
                    has_records |= header.record_count > 0;
                }
                is_barrier
            });
            let Some(barrier) = found else { return };
            if has_records {
                return batches.truncate(before_bytes);
            }
            batches.advance(before_bytes + barrier.batch_bytes);
            if batches.is_empty() && is_at_end && self == Self::Emptied {
                *batches = emptied_barrier(&barrier).bytes().clone().into();
            }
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
    fn no_barrier_is_served_and_no_record_is_skipped() {
        for (log, emptied, omitted) in [
            ("rer", "r0 e1 r2", "r0 e1 r2"),
            ("rrbr", "r0 r1", "r0 r1"),
            ("brbr", "r1", "r1"),
            ("ebbr", "r3", "r3"),
            ("b", "e0", ""),
            ("ebb", "e2", ""),
        ] {
            assert_eq!(served(log, Barriers::Emptied), emptied, "{log}");
            assert_eq!(served(log, Barriers::Omitted), omitted, "{log}");
        }
        assert_eq!(served("rb", Barriers::Stored), "r0 b1");
    }
}
