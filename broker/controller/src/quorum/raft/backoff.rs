//! Lengthens the election timeout while elections produce no stable leader, as on nodes that are too
//! slow to complete one in time.
//!
//! It counts terms, not attempts. A term begins only when a majority has granted its pre-vote, so a
//! node that is cut off, or waits for the others to start, keeps its timeout.

/// Terms that keep the configured timeout: a failover, and one split vote.
const FREE_TERMS: u32 = 2;
/// The timeout grows to eight times the configured one.
const DOUBLINGS_MAX: u32 = 3;
/// A leader is stable once it has led for this many of the present timeouts.
const STABLE_TIMEOUTS: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// The term at the last tick.
    term: Option<u64>,
    /// The terms that have begun since the last stable leader.
    unstable_terms: u32,
    /// How long this term has had a leader without interruption.
    led_ticks: usize,
}

impl Backoff {
    /// `timeout_ticks` is the configured election timeout.
    pub(super) fn tick(&mut self, term: u64, has_leader: bool, timeout_ticks: usize) {
        let is_new_term = self.term.replace(term).is_some_and(|before| before != term);
        self.unstable_terms = self.unstable_terms.saturating_add(is_new_term.into());
        self.led_ticks = if has_leader && !is_new_term { self.led_ticks + 1 } else { 0 };
        if self.led_ticks / self.factor() / STABLE_TIMEOUTS >= timeout_ticks {
            self.unstable_terms = 0;
        }
    }

    /// By how much the election timeout is multiplied.
    pub(super) fn factor(&self) -> usize {
        1 << self.unstable_terms.saturating_sub(FREE_TERMS).min(DOUBLINGS_MAX)
    }
}
