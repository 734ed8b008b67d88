//! Which work a combiner does, and which it leaves to the shard's own thread.
//!
//! Every turn of a `Pair` begins with a combining pass, so all its tests also check that combiners never fsync.

use tidemark_protocol::messages::Acks;
use tokio::sync::oneshot;

use super::pair::{ID, Pair};
use crate::shard::Command;

/// Both replicas have two records.
fn replicated() -> Pair {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let _produced = pair.produce(1, 2, Acks::All);
    pair.pump();
    pair
}

#[test]
fn a_combiner_appends_what_the_leader_sends() {
    let mut pair = replicated();
    let _produced = pair.produce(1, 3, Acks::All);
    pair.deliver_from(1);
    pair[2].combine();
    assert_eq!(pair.ends(2).log_end_offset, 5);
}

#[test]
fn a_combiner_does_not_truncate() {
    let mut pair = replicated();
    let _lost = pair.produce(1, 5, Acks::All);
    pair.drop_effects();
    pair.lead(2, 2, &[2]);
    pair.deliver_from(1);
    pair.deliver_from(2);
    pair[1].combine();
    assert_eq!(pair.ends(1).log_end_offset, 7);
    pair[1].wake();
    assert_eq!(pair.ends(1).log_end_offset, 2);
}

#[test]
fn a_combiner_does_not_follow_the_leaders_log_start() {
    let mut pair = replicated();
    pair[1].trim(Some(1)).unwrap();
    pair.deliver_from(1);
    pair[2].combine();
    assert_eq!(pair.ends(2).log_start_offset, 0);
    pair[2].wake();
    assert_eq!(pair.ends(2).log_start_offset, 1);
}

#[test]
fn a_combiner_stops_at_a_blocking_command_and_nothing_overtakes_it() {
    let mut pair = replicated();
    let _before = pair.produce(1, 1, Acks::All);
    let (reply, mut trimmed) = oneshot::channel();
    pair[1].tell(Command::Trim { partition: ID, trim: super::super::Trim::before(Some(1)), reply });
    let _behind = pair.produce(1, 1, Acks::All);
    for _ in 0..2 {
        pair[1].combine();
        let ends = pair.ends(1);
        assert_eq!((ends.log_start_offset, ends.log_end_offset), (0, 3));
    }
    pair[1].wake();
    assert_eq!(trimmed.try_recv().unwrap().unwrap(), 1);
    assert_eq!(pair.ends(1).log_end_offset, 4);
}
