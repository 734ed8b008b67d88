//! Which work a combiner does, and which it leaves to the shard's own thread.
//!
//! Every turn of a `Pair` begins with a combining pass, so all its tests also check that combiners touch no file.

use tidemark_protocol::messages::Acks;
use tokio::sync::oneshot;

use super::pair::Pair;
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
fn a_producers_thread_writes_batches_but_leaves_other_commands() {
    let mut pair = replicated();
    let _produced = pair.produce(1, 3, Acks::Leader);
    let (reply, mut listed) = oneshot::channel();
    pair[1].tell(Command::OpenTransactions { reply });
    pair[1].combine();
    assert_eq!(pair.ends(1).log_end_offset, 2);
    pair[1].combine_for_producer();
    assert_eq!(pair.ends(1).log_end_offset, 5);
    assert!(listed.try_recv().is_err());
}
