//! The lag that a leader reports for a follower that stops responding.

use tidemark_protocol::messages::Acks;

use super::pair::Pair;

const IDLE_MS: u64 = 500_000;

/// Both replicas have ten records, and nothing has happened for a long time.
fn idle_pair() -> Pair {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    pair.produce(1, 10, Acks::All);
    pair.pump();
    pair.wait_ms(IDLE_MS);
    pair
}

/// The follower's lag in records and milliseconds, five seconds from now.
fn lag_soon(pair: &Pair) -> (u64, u64) {
    let (_, lag) = pair[1].view.follower_lags(pair.now_ms() + 5_000)[0];
    (lag.records, lag.ms)
}

#[test]
fn idle_time_before_an_append_is_not_lag() {
    let mut pair = idle_pair();
    assert_eq!(lag_soon(&pair), (0, 0));
    pair.produce(1, 3, Acks::Leader);
    pair[1].work();
    assert_eq!(lag_soon(&pair), (3, 5_000));
}

#[test]
fn a_new_leader_measures_a_dead_follower_from_its_election() {
    let mut pair = idle_pair();
    pair.assign(1, 1, 2, &[1]);
    assert_eq!(lag_soon(&pair), (0, 5_000));
    pair.wait_ms(1_000);
    pair.produce(1, 3, Acks::Leader);
    pair[1].work();
    assert_eq!(lag_soon(&pair), (3, 6_000));
}

#[test]
fn lag_keeps_growing_when_the_follower_disconnects_and_restarts() {
    let mut pair = idle_pair();
    pair.produce(1, 3, Acks::Leader);
    pair.assign(1, 1, 1, &[1]);
    pair.wait_ms(1_000);
    pair.disconnect(1, 2);
    assert_eq!(lag_soon(&pair), (3, 6_000));
    pair.lose_power(2);
    pair.assign(1, 1, 1, &[1]);
    assert_eq!(lag_soon(&pair), (3, 6_000));
}
