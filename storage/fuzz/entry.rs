//! The entry points of the fuzz targets. The ordinary tests include this file to replay the corpus.

use std::path::Path;

use bytes::Bytes;
use tidemark_protocol::{
    TopicId, TopicPartition,
    batch::{Batch, BatchBuilder, Compression, batches},
};
use tidemark_storage::{
    DataDirIdentity, Disk, DiskFile, Journal, LockedDataDir, Log, LogConfig, LogIdentity,
    ReadError, ReadOutcome, Residency, SegmentFiles,
    testing::{Faults, SimDisk},
};

/// Opens a log with arbitrary bytes in its directory. This must not panic. The opened log must have
/// only verified batches without gaps, take appends, and be the same when it is opened again.
///
/// The first byte chooses which files exist; the rest is their content.
pub fn recovery(data: &[u8]) {
    let Some((setting, segment)) = data.split_first() else { return };
    let disk = SimDisk::new(1);
    for dir in ["/topics", "/topics/t", "/topics/t/0"] {
        disk.create_dir(Path::new(dir)).expect("an empty disk");
    }
    // The names of the data directory are durable. Those of the log's directory are up to the log.
    disk.sync_dir(Path::new("/")).expect("the disk works");
    write(&disk, "/topics/t/0/00000000000000000000.log", segment);
    if setting & 1 != 0 {
        // A second segment, at an offset where the first one may or may not end.
        write(&disk, "/topics/t/0/00000000000000000003.log", segment);
    }
    if setting & 2 != 0 {
        write(&disk, "/topics/t/0/00000000000000000000.index", segment);
    }
    let mut log = open(&disk);
    let end = check(&log);
    let batch = batch();
    let appended = log.append(std::slice::from_ref(&batch), u32::MAX, 1).expect("it takes appends");
    assert_eq!(appended.base_offset, end);
    while let Some(job) = log.flush_job() {
        let done = job.run().expect("the disk works");
        log.finish_flush(done);
    }
    drop(log);
    disk.power_loss();
    assert_eq!(check(&open(&disk)), end + 1, "what was flushed is there");
}

/// Replays a journal whose only frame has valid checksums and arbitrary entries: those of a real
/// commit, with `data` XOR-ed onto them. This must not panic, and the log must have only verified
/// batches afterwards.
pub fn journal(data: &[u8]) {
    let disk = SimDisk::new(1);
    let data_dir = || {
        let identity =
            DataDirIdentity { cluster_id: "c".into(), node_id: 1, directory_id: [1; 16] };
        let locked = LockedDataDir::lock(disk.clone(), Path::new("/data"), "fuzz");
        locked.and_then(|locked| locked.open(identity)).expect("the disk works")
    };
    let (dir, log_dir) = (data_dir(), Path::new("/data/topics/t/0"));
    dir.recover(1).expect("it is empty");
    let (journal, mut log) = (Journal::new(&dir, 64 << 10, 7), open_at(&disk, log_dir));
    log.append(&[batch()], 0, 1).expect("the disk works");
    let synced = log.flush_job().expect("it has a batch").run().expect("the disk works");
    log.finish_flush(synced);
    log.append(&[batch()], 0, 1).expect("the disk works");
    // The first attempt only shows that a file is needed.
    log.write_to_journal(&journal);
    journal.grow(&dir).expect("the disk works");
    log.write_to_journal(&journal);
    let committed = journal.commit_job().expect("it has an entry").run().expect("the disk works");
    drop((log, journal, dir));

    let file = disk.open(Path::new("/data/journal/0000"), 0).expect("the journal has a file");
    let body_bytes = committed.bytes.max(data.len().min(8 << 10) as u64);
    let mut frame = file.slice(0..32 + body_bytes).to_vec();
    let (header, body) = frame.split_at_mut(32);
    body.iter_mut().zip(data).for_each(|(byte, mask)| *byte ^= mask);
    header[20..24].copy_from_slice(&body_bytes.to_be_bytes()[4..]);
    header[24..28].copy_from_slice(&crc32fast::hash(body).to_be_bytes());
    let header_crc = crc32fast::hash(&header[..28]);
    header[28..].copy_from_slice(&header_crc.to_be_bytes());
    file.write_at(0, &frame).expect("the disk works");
    disk.set_faults(Faults { capacity_bytes: Some(1 << 20), ..Faults::default() });
    let checkpoints = data_dir().recover(1).expect("no entry keeps a broker from starting");
    assert_eq!(checkpoints.replayed().frames, 1);
    // An entry that needs more space than there is keeps its log closed.
    if !disk.exists(&log_dir.join("journal-entries")).expect("the disk works") {
        check(&open_at(&disk, log_dir));
    }
}

fn open(disk: &SimDisk) -> Log<SimDisk> {
    open_at(disk, Path::new("/topics/t/0"))
}

fn open_at(disk: &SimDisk, dir: &Path) -> Log<SimDisk> {
    let identity =
        LogIdentity { partition: TopicPartition { topic_id: TopicId([1; 16]), partition: 0 } };
    let files = SegmentFiles::new(disk.clone(), 8);
    let opened = Log::open(&files, dir, identity, LogConfig::default(), None);
    opened.expect("a log opens with damaged segments").0
}

/// Reads the whole log. Returns the log end.
fn check(log: &Log<SimDisk>) -> u64 {
    let reader = log.reader();
    let (mut offset, end) = (log.log_start_offset(), log.log_end_offset());
    while offset < end {
        match reader.read(offset, end, 1 << 20, Residency::Any) {
            Ok(ReadOutcome::Batches { bytes, next_offset }) => {
                for batch in batches(bytes) {
                    let batch = batch.expect("whole batches");
                    batch.verify_crc().expect("verified batches");
                    assert_eq!(batch.header.base_offset, offset, "no gaps");
                    offset = batch.header.next_offset();
                }
                assert_eq!(next_offset, offset, "progress");
            }
            Err(ReadError::Corrupt { range }) => {
                assert!(range.contains(&offset), "the refused range has the offset");
                offset = range.end;
            }
            other => panic!("a read that may block: {other:?}"),
        }
    }
    assert_eq!(offset, end, "the damage ends where the log ends");
    end
}

fn batch() -> Batch {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(1, None, Some(b"value"), &[]);
    let mut bytes: Bytes = builder.build().expect("a small batch");
    Batch::parse(&mut bytes).expect("it was just built")
}

fn write(disk: &SimDisk, path: &str, bytes: &[u8]) {
    let file = disk.create(Path::new(path), bytes.len() as u64, 0).expect("an empty disk");
    file.write_at(0, bytes).expect("it has the space");
}
