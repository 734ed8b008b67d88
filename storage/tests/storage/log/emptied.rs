//! Consumer reads of logs whose batches were emptied by compaction.

use std::path::Path;

use tidemark_protocol::batch::{Compression, Record, batches};
use tidemark_storage::{Disk, Log, ReadOutcome, Residency, testing::SimDisk};

use super::{
    compaction::{compact, config, contents, keyed, roll},
    model::{Place, flush},
};

/// A consumer gets the next of these records, whatever was removed before it.
pub(crate) fn check_next_records<D: Disk>(log: &Log<D>, records: &[Record]) {
    let (reader, end) = (log.reader(), log.log_end_offset());
    for offset in (log.log_start_offset()..end).step_by(7) {
        let outcome = reader.read_records(offset, end, 1000, Residency::Any).unwrap();
        let ReadOutcome::Batches { bytes, .. } = outcome else { panic!("{outcome:?}") };
        let mut found = batches(bytes).flat_map(|batch| batch.unwrap().records().unwrap());
        let next = records.iter().find(|record| record.offset >= offset);
        assert_eq!(found.find(|record| record.offset >= offset).as_ref(), next, "from {offset}");
    }
}

/// Emptied batches of different leader epochs are not merged.
#[test]
fn a_consumer_skips_batches_without_records() {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (mut log, mut now_ms) = (place.create(&config()), 1000);
    for epoch in 1..=100 {
        let batch = keyed(Compression::None, 1000, &[(Some(1), Some(9))]);
        log.append(&[batch], epoch, now_ms).unwrap();
        roll(&mut log, &mut now_ms);
    }
    log.append(&[keyed(Compression::None, 1000, &[(None, None)])], 100, now_ms).unwrap();
    flush(&mut log).unwrap();
    compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
    let records = contents(&log);
    assert_eq!(records.iter().map(|record| record.offset).collect::<Vec<_>>(), [99, 100]);
    check_next_records(&log, &records);
}
