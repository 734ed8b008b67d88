//! Decides how long group offsets wait for the records that the source had when they were read. Nothing
//! tells whose output an open transaction is, so all groups wait for it.
//!
//! Invariants:
//!
//! 1. A wait that ends before those records are copied and decided leaves a warning.
//! 2. One transaction delays the offsets only once.

use std::{collections::BTreeMap, time::Duration};

use tidemark_protocol::{Offset, TopicPartition, messages::CopyProgress};

use crate::some_of;

/// How long offsets wait for the records that the source had when they were read.
const RECORDS_TIMEOUT: Duration = Duration::from_mins(1);
/// A longer wait for a transaction is reported.
const REPORTED_WAIT: Duration = Duration::from_secs(5);

/// What the copy lacks up to the source's ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Backlog {
    is_behind: bool,
    /// The first offsets of transactions that are copied, but not decided.
    open: BTreeMap<TopicPartition, Offset>,
}

impl Backlog {
    pub(super) fn of<'a>(
        ends: impl Iterator<Item = (&'a TopicPartition, &'a Offset)>,
        progress: &BTreeMap<TopicPartition, CopyProgress>,
    ) -> Self {
        let mut backlog = Self::default();
        for (id, end) in ends {
            match progress.get(id) {
                Some(it) if it.last_stable_offset >= *end => {}
                Some(it) if it.high_watermark >= *end => {
                    backlog.open.insert(*id, it.last_stable_offset);
                }
                _ => backlog.is_behind = true,
            }
        }
        backlog
    }
}

/// How group offsets wait for records.
#[derive(Debug, Default)]
pub(crate) struct Wait {
    /// The duration of the last wait.
    pub(crate) took: Duration,
    pub(crate) warning: Option<String>,
    /// The first offsets of transactions that have outlasted a wait, and are not waited for again.
    overdue: BTreeMap<TopicPartition, Offset>,
}

impl Wait {
    /// Whether the wait is over after this long. `name` gives a partition's name.
    pub(super) fn is_over(
        &mut self,
        backlog: Backlog,
        elapsed: Duration,
        name: impl Fn(&TopicPartition) -> Option<String>,
    ) -> bool {
        let Backlog { is_behind, open } = backlog;
        let places = some_of(open.keys().filter_map(name));
        let has_new = open.iter().any(|(id, first)| self.overdue.get(id) != Some(first));
        self.took = elapsed;
        if (is_behind || has_new) && elapsed < RECORDS_TIMEOUT {
            if has_new && elapsed >= REPORTED_WAIT {
                self.warning = Some(format!(
                    "the offsets of all groups wait up to a minute for a transaction in {places}"
                ));
            }
            return false;
        }
        let ahead = "so group offsets may be ahead of their applications' output";
        self.warning = match (is_behind, open.is_empty()) {
            (true, _) => Some(format!("the copy is over a minute behind, {ahead}")),
            (false, false) => {
                Some(format!("a transaction in {places} has been open for over a minute, {ahead}"))
            }
            (false, true) => None,
        };
        self.overdue = open;
        true
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::TopicId;

    use super::*;

    const ID: TopicPartition = TopicPartition { topic_id: TopicId([1; 16]), partition: 0 };

    /// Of a copy whose source ends at 10.
    fn backlog(last_stable_offset: Offset, high_watermark: Offset) -> Backlog {
        let mut progress = CopyProgress::default();
        progress.last_stable_offset = last_stable_offset;
        progress.high_watermark = high_watermark;
        Backlog::of([(&ID, &10)].into_iter(), &[(ID, progress)].into())
    }

    /// Whether the wait is over, and whether it has a warning.
    fn after(wait: &mut Wait, backlog: Backlog, elapsed: Duration) -> (bool, bool) {
        (wait.is_over(backlog, elapsed, |_| None), wait.warning.is_some())
    }

    #[test]
    fn offsets_wait_for_missing_records_and_for_a_silent_leader() {
        let silent = Backlog::of([(&ID, &10)].into_iter(), &BTreeMap::new());
        for behind in [backlog(9, 9), silent] {
            let wait = &mut Wait::default();
            assert_eq!(after(wait, behind.clone(), REPORTED_WAIT), (false, false));
            assert_eq!(after(wait, behind.clone(), RECORDS_TIMEOUT), (true, true));
            assert_eq!(after(wait, behind, Duration::ZERO), (false, true));
            assert_eq!(after(wait, backlog(10, 10), Duration::ZERO), (true, false));
        }
    }

    #[test]
    fn a_transaction_delays_offsets_once() {
        let wait = &mut Wait::default();
        assert_eq!(after(wait, backlog(4, 10), Duration::ZERO), (false, false));
        assert_eq!(after(wait, backlog(4, 10), REPORTED_WAIT), (false, true));
        assert_eq!(after(wait, backlog(4, 10), RECORDS_TIMEOUT), (true, true));
        assert_eq!(after(wait, backlog(4, 10), Duration::ZERO), (true, true));
        assert_eq!(after(wait, backlog(8, 10), Duration::ZERO), (false, true));
    }
}
