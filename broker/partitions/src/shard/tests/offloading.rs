//! Rises of the log start: their reasons, and those that the disk fails to record.

use tidemark_controller::Tiering;
use tidemark_protocol::{Offset, messages::Acks};
use tidemark_storage::testing::Faults;

use super::{Command, ID, PAUSE_MS, Pair};

const END: Offset = 3;

/// Node 1 leads, has offloaded records up to `floor`, and its disk fails one of the next syncs.
fn with_failing_sync(floor: Offset, sound_syncs: u32) -> Pair {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1]);
    pair[1].view.remote.set_has_bucket();
    for _ in 0..END {
        let _acknowledged = pair.produce(1, 1, Acks::All);
        pair.pump();
    }
    let mut tiering = Tiering::default();
    (tiering.floor, tiering.floor_epoch, tiering.is_remote) = (floor, 1, true);
    pair[1].view.remote.set_tiering(1, tiering);
    pair[1].disk.set_faults(Faults { failing_syncs: 1, sound_syncs, ..Faults::default() });
    pair
}

/// The offset below which the bucket is told to delete records.
fn deleted_to(pair: &Pair) -> Offset {
    pair[1]
        .view
        .remote
        .lead(None, |it| it.deletions.pending().last().map_or(0, |last| last.start))
        .expect("it leads")
}

#[test]
fn an_offload_that_retention_completes_deletes_nothing_from_the_bucket() {
    let mut completed = 0;
    for sound_syncs in 0.. {
        let mut pair = with_failing_sync(END, sound_syncs);
        let _outcome = pair[1].ask(|reply| Command::Offload { partition: ID, reply });
        if pair[1].disk.failing_syncs() > 0 {
            break;
        }
        let bytes_before = pair[1].view.reader.size_bytes();
        pair[1].maintain();
        completed += u32::from(pair[1].view.reader.size_bytes() < bytes_before);
        assert_eq!((deleted_to(&pair), pair[1].view.log_start_offset()), (0, 0));
    }
    assert!(completed > 0, "retention has completed nothing");
}

#[test]
fn followers_learn_of_a_completed_offload_that_frees_no_segment() {
    for sound_syncs in 0.. {
        let mut pair = with_failing_sync(1, sound_syncs);
        let _outcome = pair[1].ask(|reply| Command::Offload { partition: ID, reply });
        if pair[1].disk.failing_syncs() > 0 {
            return assert!(sound_syncs > 0);
        }
        pair[1].maintain();
        pair.pump();
        assert_eq!(pair.ends(2).log_start_offset, 1, "after {sound_syncs} syncs");
    }
}

#[test]
fn a_follower_stores_why_its_log_start_has_risen() {
    for starts_over in [false, true] {
        let mut pair = with_failing_sync(END, u32::MAX);
        if starts_over {
            pair.lead(1, 2, &[1]);
            pair.drop_effects();
            let _acknowledged = pair.produce(1, 1, Acks::All);
            pair.drop_effects();
            let mut tiering = pair[1].view.remote.tiering();
            tiering.floor = END + 1;
            pair[1].view.remote.set_tiering(2, tiering);
        }
        pair[1].trim(Some(1)).unwrap();
        pair[1].ask(|reply| Command::Offload { partition: ID, reply }).unwrap();
        let floor = pair[1].view.remote.tiering().floor;
        for deleted_below in [1, 2] {
            pair[1].trim(Some(deleted_below)).unwrap();
            pair.lead(1, u32::try_from(deleted_below).unwrap() + 2, &[1]);
            pair.pump();
            pair.lose_power(2);
            assert_eq!(pair[2].view.remote.boundary().offloaded(), deleted_below..floor);
        }
    }
}

#[test]
fn a_failed_trim_that_is_in_effect_reaches_the_bucket() {
    for sound_syncs in 0.. {
        let mut pair = with_failing_sync(1, sound_syncs);
        let _outcome = pair[1].trim(Some(2));
        if pair[1].disk.failing_syncs() > 0 {
            return assert!(sound_syncs > 0);
        }
        let local_start = pair[1].view.reader.log_start_offset();
        assert_eq!(deleted_to(&pair), local_start, "after {sound_syncs} syncs");
    }
}

#[test]
fn a_follower_reports_only_a_log_start_that_it_has_recorded() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let _acknowledged = pair.produce(1, 3, Acks::All);
    pair.pump();
    pair[2].disk.set_faults(Faults { failing_syncs: u32::MAX, ..Faults::default() });
    pair[1].trim(Some(2)).unwrap();
    pair.pump();
    assert_eq!(pair[2].view.reader.log_start_offset(), 2);
    // New metadata makes the replica read the state of its log again, and report it.
    pair.lead(1, 2, &[1, 2]);
    pair.wait_ms(PAUSE_MS);
    pair.pump();
    assert_eq!(pair[1].view.candidacy.replicated_log_start(), 0);

    pair[2].disk.set_faults(Faults::default());
    pair[2].maintain();
    let _acknowledged = pair.produce(1, 1, Acks::All);
    pair.pump();
    assert_eq!(pair[1].view.candidacy.replicated_log_start(), 2);
    pair.lose_power(2);
    assert_eq!(pair.ends(2).log_start_offset, 2);
}
