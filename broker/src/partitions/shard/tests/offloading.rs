//! A rise of the log start that the disk fails to record is completed by the next retention pass.

use tidemark_controller::Tiering;
use tidemark_protocol::{Offset, messages::Acks};
use tidemark_storage::testing::Faults;

use super::{Command, ID, Pair};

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
    pair[1].view.remote.lead(None, |it| it.deleted_to).expect("it leads")
}

/// Fails each sync of `raise` in turn, and returns the pairs in which retention has completed it.
fn completed_by_retention(floor: Offset, raise: impl Fn(&mut Pair) -> bool) -> Vec<Pair> {
    let mut completed = Vec::new();
    for sound_syncs in 0.. {
        let mut pair = with_failing_sync(floor, sound_syncs);
        let has_succeeded = raise(&mut pair);
        if pair[1].disk.failing_syncs() > 0 {
            break;
        }
        let bytes_before = pair[1].view.reader.size_bytes();
        pair[1].maintain();
        if !has_succeeded && pair[1].view.reader.size_bytes() < bytes_before {
            completed.push(pair);
        }
    }
    assert!(!completed.is_empty(), "retention has completed nothing");
    completed
}

#[test]
fn an_offload_that_retention_completes_deletes_nothing_from_the_bucket() {
    let offload =
        |pair: &mut Pair| pair[1].ask(|reply| Command::Offload { partition: ID, reply }).is_ok();
    for pair in completed_by_retention(END, offload) {
        assert_eq!((deleted_to(&pair), pair[1].view.log_start_offset()), (0, 0));
    }
}

#[test]
fn a_trim_above_the_floor_that_retention_completes_reaches_the_bucket() {
    for pair in completed_by_retention(1, |pair| pair[1].trim(Some(END)).is_ok()) {
        assert_eq!((deleted_to(&pair), pair[1].view.log_start_offset()), (END, END));
    }
}
