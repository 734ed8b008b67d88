//! Copies some records of a batch, for a reader that must not be sent all of a large one.

use bytes::BytesMut;

use super::{
    Batch, BatchError, BatchHeader,
    header::COMPRESSION_BITS,
    records::{Fields, decompressed},
};
use crate::{Offset, limits::BATCH_BYTES_MAX};

impl Batch {
    /// An uncompressed batch that covers the same offsets, with only the records that `keeps` selects.
    /// It is what compaction would leave. `keeps` is asked in the order of the offsets. Fails if the
    /// records decompress to more than `limit_bytes`.
    pub fn subset(
        &self,
        limit_bytes: usize,
        mut keeps: impl FnMut(Offset) -> bool,
    ) -> Result<Self, BatchError> {
        // The copy gets a new CRC, which must not vouch for damaged bytes.
        self.verify_crc()?;
        let records = decompressed(self, limit_bytes)?;
        let mut bytes = BytesMut::zeroed(BatchHeader::BYTES);
        let (mut rest, mut record_count) = (&records[..], 0);
        for index in 0..self.header.record_count {
            let record = rest;
            let fields =
                Fields::read(&mut rest).map_err(|reason| BatchError::Record { index, reason })?;
            if keeps(self.header.base_offset + u64::from(fields.offset_delta)) {
                bytes.extend_from_slice(&record[..record.len() - rest.len()]);
                record_count += 1;
            }
        }
        let batch_bytes = bytes.len();
        if batch_bytes > BATCH_BYTES_MAX {
            return Err(BatchError::TooLarge { batch_bytes, limit_bytes: BATCH_BYTES_MAX });
        }
        let attributes = self.header.attributes & !COMPRESSION_BITS;
        let mut header = BatchHeader { attributes, record_count, ..self.header };
        header.seal(&mut bytes);
        Ok(Self { header, bytes: bytes.freeze() })
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        Compression,
        batch::{Batch, BatchBuilder},
    };

    #[test]
    fn a_subset_keeps_offsets_timestamps_and_contents() {
        for compression in Compression::ALL {
            let mut builder = BatchBuilder::new(compression);
            for index in 0..10_u8 {
                builder.push(1_000 + i64::from(index), Some(&[index]), Some(b"value"), &[]);
            }
            let batch = Batch::parse(&mut builder.build().unwrap()).unwrap();
            let subset = batch.subset(1 << 20, |offset| offset % 4 == 1).unwrap();
            let subset = Batch::parse(&mut subset.bytes().clone()).unwrap();
            subset.verify_crc().unwrap();
            let mut expected = batch.records().unwrap();
            expected.retain(|record| record.offset % 4 == 1);
            assert_eq!(subset.records().unwrap(), expected);
            assert_eq!(subset.header.next_offset(), 10);
        }
    }
}
