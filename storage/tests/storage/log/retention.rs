//! Time-based retention of records with wrong or missing timestamps.

use std::path::Path;

use tidemark_protocol::{batch::Compression, ids::NO_TIMESTAMP};
use tidemark_storage::testing::SimDisk;

use super::model::{Place, batch, flush, small_config};

#[test]
fn a_record_without_a_valid_date_is_as_old_as_its_file() {
    let microseconds = 1_700_000_000_000_000;
    for timestamp in [microseconds, NO_TIMESTAMP] {
        let disk = SimDisk::new(1);
        disk.set_time(1000);
        let place = Place::prepare(disk.clone(), Path::new("/"));
        let mut log = place.create(&small_config());
        log.append(&[batch(Compression::None, timestamp, &[vec![1]])], 1, 1000).unwrap();
        flush(&mut log).unwrap();
        disk.set_time(20_000);
        log.roll_if_due(20_000);
        log.append(&[batch(Compression::None, 20_000, &[vec![2]])], 1, 20_000).unwrap();
        flush(&mut log).unwrap();
        let end = log.log_end_offset();
        assert_eq!(log.apply_retention(end, 51_000).unwrap().log_start, 0, "it is too young");
        assert_eq!(log.apply_retention(end, 51_001).unwrap().log_start, 1, "{timestamp}");
        assert_eq!(log.apply_retention(end, 70_001).unwrap().log_start, 2, "{timestamp}");
    }
}
