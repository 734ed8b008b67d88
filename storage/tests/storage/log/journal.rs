//! The journal: its cost, its format version, and what a replay does with corrupt or missing files.
//! `random` covers crashes.

mod damage;
mod node;
mod random;
mod write_cache;

use tidemark_storage::{
    Disk, Journaled, LogConfig, OpenError, ReadOutcome, Residency,
    testing::{Faults, SimDisk},
};

use self::node::{JOURNAL_BYTES, Node, data_dir, path, records};
use super::model::flush;

fn version(disk: &SimDisk) -> u8 {
    disk.read_file(&path("format"), 4096).unwrap().unwrap()[5]
}

/// A disk that has lost power after each of three frames gave both logs a record.
fn crashed(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    let mut node = Node::warm(&disk, 2);
    node.write_checkpoints().unwrap();
    (1..=3).for_each(|number| node.commit(0..2, number));
    drop(node);
    disk.power_loss();
    disk
}

fn numbers(node: &Node, partition: usize) -> Vec<u32> {
    records(&node.logs[partition]).into_iter().map(|(_, (_, number))| number).collect()
}

/// Commits until the journal has no room, without a sync.
fn fill(node: &mut Node) {
    while node.journal.usage().used_bytes < JOURNAL_BYTES {
        node.commit(0..2, 1);
        node.maintain().unwrap();
    }
    node.append(0, (0, 2), 10).unwrap();
    assert_eq!(node.logs[0].write_to_journal(&node.journal), Journaled::NoRoom);
}

#[test]
fn a_commit_is_two_writes_and_one_sync_for_any_number_of_logs() {
    for count in [1, 40] {
        let disk = SimDisk::new(1);
        let mut node = Node::warm(&disk, count);
        let before = disk.operations();
        node.commit(0..count, 1);
        // Two writes for each append: header and records. The commit mark is not synced.
        assert_eq!(disk.operations() - before, 2 * count as u64 + 3);
        assert!(node.logs.iter().all(|log| log.flushed_offset() == log.log_end_offset()));
    }
}

#[test]
fn a_frame_that_is_written_in_pieces_is_replayed_whole() {
    let disk = SimDisk::new(1);
    let mut node = Node::warm_with(&disk, 2, 512 << 20);
    let log = &mut node.logs[0];
    log.set_config(LogConfig {
        segment_bytes: 1 << 20,
        max_batch_bytes: 1 << 20,
        ..node::config(0)
    });
    for number in 1..=20 {
        node.append(0, (0, number), 8_000).unwrap();
        let outcome = node.logs[0].write_to_journal(&node.journal);
        assert!(matches!(outcome, Journaled::Queued(_)), "{outcome:?}");
    }
    assert!(node.journal.commit_job().unwrap().run().unwrap().bytes > 512 << 10);
    drop(node);
    disk.power_loss();
    assert_eq!(numbers(&Node::start(&disk, 2).unwrap(), 0)[2..], (1..=20).collect::<Vec<_>>());
}

#[test]
fn space_is_reused_only_after_every_log_is_synced() {
    let mut node = Node::warm(&SimDisk::new(1), 2);
    fill(&mut node);
    flush(&mut node.logs[0]).unwrap();
    assert!(!node.journal.needs_maintenance(), "the other log has entries in every file");
    flush(&mut node.logs[1]).unwrap();
    node.maintain().unwrap();
    assert_eq!(node.journal.usage().used_bytes, JOURNAL_BYTES / 4);
    node.commit(0..2, 3);
}

#[test]
fn a_full_journal_on_a_full_disk_permits_deletion_and_a_restart() {
    let disk = SimDisk::new(1);
    let mut node = Node::warm(&disk, 2);
    fill(&mut node);
    disk.set_faults(Faults { capacity_bytes: Some(0), ..Faults::default() });
    let end = node.logs[0].flushed_offset();
    node.logs.pop().unwrap().delete().unwrap();
    drop(node);
    disk.power_loss();
    let node = Node::start(&disk, 2).unwrap();
    assert!(node.logs[0].log_end_offset() >= end);
    assert_eq!(node.logs[1].log_end_offset(), 0);
}

#[test]
fn a_failed_commit_is_final() {
    let disk = SimDisk::new(1);
    let mut node = Node::warm(&disk, 1);
    node.append(0, (0, 1), 10).unwrap();
    let written = node.logs[0].write_to_journal(&node.journal);
    let Journaled::Queued(receipt) = written else { panic!("{written:?}") };
    disk.set_faults(Faults { failing_syncs: 1, ..Faults::default() });
    node.journal.commit_job().unwrap().run().unwrap_err();
    assert!(node.journal.has_failed() && node.journal.commit_job().is_none());
    assert!(!node.journal.is_committed(receipt.sequence()));
}

#[test]
fn older_releases_are_kept_out_once_there_is_a_journal() {
    let disk = crashed(1);
    assert_eq!(version(&disk), 5);
    drop(Node::start(&disk, 2).unwrap());
    assert_eq!(version(&disk), 5);

    let mut node = Node::warm(&disk, 2);
    node.commit(0..2, 4);
    node.journal.close(&node.dir).unwrap();
    assert!(disk.exists(&path("journal")).unwrap(), "the entries are not synced");
    node.logs.iter_mut().for_each(|log| flush(log).unwrap());
    node.journal.close(&node.dir).unwrap();
    assert_eq!(version(&disk), 5);
    assert!(!disk.exists(&path("journal")).unwrap());

    node.dir.raise_version(6).unwrap();
    drop(node);
    let node = Node::warm(&disk, 2);
    node.journal.close(&node.dir).unwrap();
    assert_eq!(version(&disk), 6, "the feature level stays");
}

#[test]
fn a_corrupt_frame_is_reported_and_what_the_segments_lack_is_quarantined() {
    let mut holes = 0;
    for seed in 0..20 {
        let disk = crashed(seed);
        disk.bit_rot(&path("journal/0000"), 4096 + 50, 0);
        let node = Node::start(&disk, 2).unwrap();
        assert_eq!((node.replayed.frames, node.replayed.corrupt_frames), (2, 1));
        assert!(disk.exists(&path("journal-corrupt/0000")).unwrap());
        assert_eq!(node.logs[1].log_end_offset(), 4, "the hole is not taken for the end");
        match node.logs[1].damaged_from() {
            Some(offset) => holes += u32::from(offset == 2),
            None => assert_eq!(numbers(&node, 1), [0, 1, 2, 3]),
        }
    }
    assert!(holes > 0, "some power losses take the segment's copy too");
}

#[test]
fn a_replay_lifts_the_quarantine_of_what_it_restores_and_of_nothing_else() {
    let disk = SimDisk::new(1);
    let mut node = Node::warm(&disk, 1);
    node.write_checkpoints().unwrap();
    node.commit(0..1, 1);
    let read = |node: &Node, offset| node.logs[0].reader().read(offset, 3, 1, Residency::Any);
    let Ok(ReadOutcome::Batches { bytes, .. }) = read(&node, 0) else { panic!("no batch") };
    // The last bytes of offset 1, which is synced, and of offset 2, which is in the journal.
    for end in [2 * bytes.len() as u64, 3 * bytes.len() as u64] {
        disk.bit_rot(&path("topics/orders/0/00000000000000000000.log"), end - 2, 0);
    }
    disk.evict();
    assert!(read(&node, 1).is_err() && read(&node, 2).is_err());
    drop(node);
    disk.crash();
    let node = Node::start(&disk, 1).unwrap();
    assert_eq!(*node.logs[0].reader().quarantined(), vec![1..2; 1]);
    assert!(matches!(read(&node, 2), Ok(ReadOutcome::Batches { next_offset: 3, .. })));
}

#[test]
fn a_journal_that_cannot_be_read_stops_the_start_and_names_the_cure() {
    let harms: [fn(&SimDisk); 4] = [
        |disk| disk.delete(&path("journal")),
        |disk| disk.unlink(&path("journal/0000")).unwrap(),
        |disk| disk.shrink(&path("journal/0000"), 4096).unwrap(),
        |disk| disk.bit_rot(&path("journal-state"), 14, 0),
    ];
    for harm in harms {
        let disk = crashed(1);
        harm(&disk);
        let error = data_dir(&disk).unwrap().recover(1).unwrap_err();
        assert!(error.to_string().contains("empty file `accept-journal-loss`"), "{error}");

        // The cure of earlier releases still works.
        let copy = disk.fork(1);
        copy.unlink(&path("journal-state")).unwrap();
        assert!(numbers(&Node::start(&copy, 2).unwrap(), 1).starts_with(&[0]));

        drop(disk.create(&path("accept-journal-loss"), 0, 0).unwrap());
        let node = Node::start(&disk, 2).unwrap();
        assert!(node.logs.iter().all(|log| log.reader().is_incomplete()), "the loss is reported");
        assert!(!disk.exists(&path("accept-journal-loss")).unwrap());
    }
}

#[test]
fn a_journal_that_was_deleted_with_its_state_file_is_reported() {
    let disk = crashed(1);
    disk.delete(&path("journal"));
    disk.delete(&path("journal-state"));
    let node = Node::start(&disk, 2).unwrap();
    assert!(node.logs.iter().all(|log| log.reader().is_incomplete()));
    drop(node);
    assert!(!Node::start(&disk, 2).unwrap().replayed.is_damaged(), "it is found only once");
}

#[test]
fn a_journal_that_an_earlier_release_has_replayed_is_not_reported_as_deleted() {
    let disk = crashed(1);
    let node = Node::start(&disk, 2).unwrap();
    // That release does not know the marker, and leaves it behind.
    disk.write_file(&path("needs-replay"), b"").unwrap();
    node.dir.close(&[], None, 0).unwrap();
    for _ in 0..2 {
        assert!(!Node::start(&disk, 2).unwrap().replayed.is_damaged());
    }
}

#[test]
fn a_log_that_cannot_be_replayed_keeps_its_entries_and_stops_no_other() {
    for seed in 0..10 {
        let disk = crashed(seed);
        let unreadable = vec![path("topics/orders/1/partition.meta")];
        disk.set_faults(Faults { unreadable, ..Faults::default() });
        assert_eq!(numbers(&Node::start(&disk, 1).unwrap(), 0), [0, 0, 1, 2, 3]);
        assert!(matches!(Node::start(&disk, 2), Err(OpenError::Disk(_))));
        disk.set_faults(Faults::default());
        disk.power_loss();
        assert_eq!(numbers(&Node::start(&disk, 2).unwrap(), 1), [0, 1, 2, 3]);
        assert!(!disk.exists(&path("topics/orders/1/journal-entries")).unwrap());
    }
}

#[test]
fn several_threads_replay_every_log() {
    let disk = SimDisk::new(1);
    Node::warm(&disk, 9).commit(0..9, 1);
    disk.power_loss();
    assert_eq!(data_dir(&disk).unwrap().recover(4).unwrap().replayed().log_count(), 9);
    let node = Node::start(&disk, 9).unwrap();
    assert!((0..9).all(|partition| numbers(&node, partition).last() == Some(&1)));
}

#[test]
fn batches_that_the_page_cache_has_lost_are_not_journaled() {
    let disk = SimDisk::new(1);
    let mut node = Node::warm(&disk, 1);
    node.append(0, (0, 1), 10).unwrap();
    let segment = node.log_dir(0).join(format!("{:020}.log", 0));
    disk.bit_rot(&segment, node.logs[0].size_bytes() - 5, 0);
    assert_eq!(node.logs[0].write_to_journal(&node.journal), Journaled::Bypassed);
}

#[test]
fn a_power_loss_during_a_deletion_leaves_the_whole_log_or_none_of_it() {
    for (seed, operations) in (0..16).flat_map(|seed| (0..8).map(move |count| (seed, count))) {
        let disk = SimDisk::new(seed);
        let mut node = Node::warm(&disk, 1);
        let (dir, written) = (node.log_dir(0), records(&node.logs[0]));
        disk.stop_at(disk.operations() + operations);
        drop(node.logs.remove(0).delete());
        drop(node);
        disk.power_loss();
        if !tidemark_storage::is_unowned_log_dir(&disk, &dir).unwrap() {
            let owner = tidemark_storage::log_dir_owner(&disk, &dir).unwrap();
            assert_eq!(owner, Some(node::id(0)), "seed {seed}, after {operations} operations");
            assert_eq!(records(&Node::start(&disk, 1).unwrap().logs[0]), written);
        }
    }
}

#[test]
fn the_journal_proves_nothing_of_a_log_whose_deletion_has_begun() {
    for operations in 0..8 {
        let disk = SimDisk::new(1);
        let mut node = Node::warm(&disk, 1);
        node.commit([0], 1);
        // The journal then has an entry for a missing segment, as it does after a loss.
        while node.logs[0].segment_count() == 1 {
            node.append(0, (0, 2), 1000).unwrap();
        }
        flush(&mut node.logs[0]).unwrap();
        let end = node.logs[0].log_end_offset();
        node.logs[0].trim(end).unwrap();
        disk.stop_at(disk.operations() + operations);
        drop(node.logs.remove(0).delete());
        drop(node);
        disk.crash();
        let log = &Node::start(&disk, 1).unwrap().logs[0];
        assert_eq!(*log.reader().quarantined(), [], "after {operations} operations");
        assert_eq!(log.log_start_offset(), log.log_end_offset());
    }
}
