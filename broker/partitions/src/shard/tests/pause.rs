//! The pause of a consistent cut.

use std::time::Duration;

use tidemark_protocol::messages::Acks;

use super::{Command, pair::Pair};
use crate::shard::Pause;

const LIMIT: Duration = Duration::from_millis(100);

fn paused_leader() -> Pair {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    pair[1].ask(|reply| Command::Pause {
        pause: Pause { id: 7, limit: LIMIT, patience: LIMIT },
        reply,
    });
    pair
}

#[test]
fn requests_wait_for_the_end_of_their_pause_and_keep_their_order() {
    let mut pair = paused_leader();
    let produced = [3, 2].map(|records| pair.produce(1, records, Acks::All));
    assert!(!pair[1].ask(|reply| Command::Resume { id: 6, reply }), "that is another pause");
    pair.pump();
    assert_eq!(pair.ends(1).log_end_offset, 0);
    assert!(pair[1].ask(|reply| Command::Resume { id: 7, reply }));
    pair.pump();
    assert_eq!(produced.map(|mut it| it.try_recv().unwrap().unwrap().base_offset), [0, 3]);
}

#[test]
fn a_pause_that_has_ended_by_itself_spoils_the_cut() {
    let mut pair = paused_leader();
    let mut produced = pair.produce(1, 3, Acks::All);
    pair.pump();
    pair.wait_ms(100);
    pair.pump();
    assert_eq!(produced.try_recv().unwrap().unwrap().record_count, 3);
    assert!(!pair[1].ask(|reply| Command::Resume { id: 7, reply }));
}
