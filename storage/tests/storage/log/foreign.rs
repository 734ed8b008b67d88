//! Compaction of batches that this project's client would not write.

use std::{io::Write, path::Path};

use bytes::Bytes;
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use tidemark_protocol::batch::{Batch, BatchBuilder, BatchHeader, Compression, crc32c};
use tidemark_storage::{Cleanup, Log, LogConfig, testing::SimDisk};

use super::{
    compaction::{History, compact, config, keyed},
    model::{Place, flush, parse},
};

/// The batch in LZ4 with one large block, as Go clients write it. This project writes blocks of 64
/// KiB.
fn in_one_block(batch: &Batch) -> Batch {
    let info = FrameInfo::new().block_size(BlockSize::Max4MB).block_mode(BlockMode::Independent);
    let mut bytes = batch.bytes()[..BatchHeader::BYTES].to_vec();
    let mut encoder = FrameEncoder::with_frame_info(info, &mut bytes);
    encoder.write_all(&batch.bytes()[BatchHeader::BYTES..]).unwrap();
    encoder.finish().unwrap();
    let length = u32::try_from(bytes.len() - 12).unwrap();
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[22] = Compression::Lz4.code();
    let crc = crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    parse(Bytes::from(bytes))
}

/// Appends a record to a segment of its own, so that the segments before it may be compacted.
fn seal(log: &mut Log<SimDisk>, history: &mut History, now_ms: u64) {
    log.roll_if_due(now_ms);
    history.append(log, &keyed(Compression::None, 1000, &[(None, None)]), now_ms).unwrap();
    flush(log).unwrap();
}

#[test]
fn a_batch_with_better_compression_than_ours_may_grow() {
    // Random bytes compress only where they are repeated.
    let noise = (0..40_000_u32).map(|at| crc32c(&at.to_be_bytes()).to_be_bytes()[0]);
    let noise: Vec<u8> = noise.collect();
    let mut builder = BatchBuilder::new(Compression::None);
    for key in 0..200_u8 {
        // The last record has the same key as the first, so that one record is removed.
        builder.push(1000, Some(&[key % 199]), Some(&noise), &[]);
    }
    let batch = in_one_block(&parse(builder.build().unwrap()));
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (mut log, mut history) = (place.create(&config()), History::default());
    history.append(&mut log, &batch, 1000).unwrap();
    seal(&mut log, &mut history, 20_000);
    let before = log.size_bytes();
    compact(&mut log, 20_000, 1000).unwrap().expect("a pass is due");
    assert!(log.size_bytes() > before + (1 << 20), "{} of {before}", log.size_bytes());
    history.check(&log);
}

#[test]
fn a_timestamp_in_the_future_prevents_neither_compaction_nor_retention() {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let settings = LogConfig { cleanup: Cleanup { delete: true, compact: true }, ..config() };
    let (mut log, mut history) = (place.create(&settings), History::default());
    for _ in 0..5 {
        let in_microseconds =
            keyed(Compression::None, 1_700_000_000_000_000, &[(Some(1), Some(9))]);
        history.append(&mut log, &in_microseconds, 1000).unwrap();
    }
    history.append(&mut log, &keyed(Compression::None, 1000, &[(Some(1), Some(9))]), 1000).unwrap();
    seal(&mut log, &mut history, 20_000);
    assert!(compact(&mut log, 20_000, 1000).unwrap().is_some());
    history.check(&log);
    log.apply_retention(log.log_end_offset(), 70_001).unwrap();
    assert!(log.log_start_offset() > 0);
}
