//! Replication and quorum metrics: inter-broker traffic, leader and ISR changes, and elections.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use metrics::Counter;

use super::{histogram::Histogram, registry::Registry, scrape::Scrape, table};

/// Handles of the metrics between brokers.
pub struct ClusterMetrics {
    received_bytes: Counter,
    sent_bytes: Counter,
    /// By whether this broker leads, and whether the consumer is in its rack.
    rack_bytes: [[Counter; 2]; 2],
    isr_shrinks: Counter,
    isr_expands: Counter,
    leader_changes: Counter,
    unclean_elections: Counter,
    quorum_elections: Counter,
    quorum_commits: Arc<Histogram>,
    /// Committed produce requests, and how many microseconds they waited for the commit in total.
    produces: AtomicU64,
    waited_micros: AtomicU64,
    /// The quorum, if this node is a controller.
    quorum: QuorumGauges,
}

/// The quorum as this controller sees it. Its thread sets the values, and scrapes read them.
#[derive(Debug, Default)]
struct QuorumGauges {
    is_controller: AtomicU64,
    term: AtomicU64,
    /// 0: none.
    leader_id: AtomicU64,
    is_leader: AtomicU64,
    committed_index: AtomicU64,
    log_end_index: AtomicU64,
    /// `None`: there is no snapshot.
    snapshot_age: Mutex<Option<Duration>>,
    /// Each voter's node id, and whether it responds. Only the leader knows.
    voters: Mutex<Vec<(u32, bool)>>,
}

/// The state of the quorum.
#[derive(Clone, Copy, Debug)]
pub struct QuorumState {
    pub term: u64,
    pub leader: Option<u32>,
    pub is_leader: bool,
    pub committed_index: u64,
    pub log_end_index: u64,
    /// `None`: there is no snapshot.
    pub snapshot_age: Option<Duration>,
}

impl QuorumGauges {
    fn voters(&self) -> MutexGuard<'_, Vec<(u32, bool)>> {
        self.voters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn snapshot_age(&self) -> MutexGuard<'_, Option<Duration>> {
        self.snapshot_age.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for ClusterMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ClusterMetrics").finish_non_exhaustive()
    }
}

impl ClusterMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let counter = |metric| registry.counter(metric, &[]);
        let bytes = |direction| registry.counter(&table::REPLICATION_BYTES, &[direction]);
        let rack_bytes = |role| {
            ["remote", "local"]
                .map(|locality| registry.counter(&table::RACK_BYTES_OUT, &[role, locality]))
        };
        Self {
            received_bytes: bytes("in"),
            sent_bytes: bytes("out"),
            rack_bytes: ["follower", "leader"].map(rack_bytes),
            isr_shrinks: counter(&table::ISR_SHRINKS),
            isr_expands: counter(&table::ISR_EXPANDS),
            leader_changes: counter(&table::LEADER_CHANGES),
            unclean_elections: counter(&table::UNCLEAN_ELECTIONS),
            quorum_elections: counter(&table::QUORUM_ELECTIONS),
            quorum_commits: registry.histogram(&table::QUORUM_COMMIT_SECONDS, &[]),
            produces: AtomicU64::new(0),
            waited_micros: AtomicU64::new(0),
            quorum: QuorumGauges::default(),
        }
    }

    /// Counts a produce request that became as durable as requested, `waited` after its append.
    pub fn produce_committed(&self, waited: Duration) {
        let micros = u64::try_from(waited.as_micros()).unwrap_or(u64::MAX);
        self.waited_micros.fetch_add(micros, Ordering::Relaxed);
        self.produces.fetch_add(1, Ordering::Relaxed);
    }

    /// Their number, and the microseconds that they waited in total.
    pub fn produces_committed(&self) -> (u64, u64) {
        (self.produces.load(Ordering::Relaxed), self.waited_micros.load(Ordering::Relaxed))
    }

    /// Counts bytes of batches from a leader.
    pub fn received(&self, bytes: u64) {
        self.received_bytes.increment(bytes);
    }

    /// Counts bytes of batches to a follower.
    pub fn sent(&self, bytes: u64) {
        self.sent_bytes.increment(bytes);
    }

    /// Counts bytes of batches to a consumer that names its rack.
    pub fn sent_to_rack(&self, is_leader: bool, is_local: bool, bytes: u64) {
        self.rack_bytes[usize::from(is_leader)][usize::from(is_local)].increment(bytes);
    }

    /// Counts a change in the size of an in-sync set of a partition led here.
    pub fn isr_changed(&self, before: usize, after: usize) {
        match after.cmp(&before) {
            std::cmp::Ordering::Less => self.isr_shrinks.increment(1),
            std::cmp::Ordering::Greater => self.isr_expands.increment(1),
            std::cmp::Ordering::Equal => {}
        }
    }

    /// Counts a partition that this broker begins to lead.
    pub fn leader_changed(&self) {
        self.leader_changes.increment(1);
    }

    /// Counts an election of a replica that was not in sync.
    pub fn unclean_election(&self) {
        self.unclean_elections.increment(1);
    }

    /// Counts a change of the active controller.
    pub fn quorum_elected(&self) {
        self.quorum_elections.increment(1);
    }

    /// Records how long the quorum took to commit a change.
    pub fn quorum_committed(&self, waited: Duration) {
        self.quorum_commits.record(waited);
    }

    /// Sets the state of the quorum.
    pub fn set_quorum(&self, state: &QuorumState) {
        let set = |gauge: &AtomicU64, value| gauge.store(value, Ordering::Relaxed);
        set(&self.quorum.is_controller, 1);
        set(&self.quorum.term, state.term);
        set(&self.quorum.leader_id, state.leader.map_or(0, u64::from));
        set(&self.quorum.is_leader, state.is_leader.into());
        set(&self.quorum.committed_index, state.committed_index);
        set(&self.quorum.log_end_index, state.log_end_index);
        *self.quorum.snapshot_age() = state.snapshot_age;
    }

    /// Sets each voter's node id, and whether it responds.
    pub fn set_voters(&self, voters: impl Iterator<Item = (u32, bool)>) {
        let mut known = self.quorum.voters();
        known.clear();
        known.extend(voters);
    }

    /// On the active controller, compares the voters with the `configured` controllers.
    pub fn scrape_voters(&self, scrape: &Scrape, configured: impl Iterator<Item = u32>) {
        if self.quorum.is_leader.load(Ordering::Relaxed) == 0 {
            return;
        }
        let voters = self.quorum.voters().clone();
        let voting: BTreeSet<_> = voters.iter().map(|(node, _)| *node).collect();
        for node in &voting {
            let is_silent = voters.contains(&(*node, false));
            scrape.gauge(&table::QUORUM_VOTER_SILENT, &[&node.to_string()], is_silent.into());
        }
        for node in configured.chain(voting.iter().copied()) {
            let is_missing = !voting.contains(&node);
            scrape.gauge(&table::QUORUM_VOTER_MISSING, &[&node.to_string()], is_missing.into());
        }
    }

    pub(super) fn scrape(&self, scrape: &Scrape) {
        let get = |gauge: &AtomicU64| gauge.load(Ordering::Relaxed);
        let quorum = &self.quorum;
        if get(&quorum.is_controller) == 0 {
            return;
        }
        scrape.gauge(&table::CONTROLLER_IS_LEADER, &[], get(&quorum.is_leader));
        scrape.gauge(&table::QUORUM_TERM, &[], get(&quorum.term));
        scrape.gauge(&table::QUORUM_LEADER_ID, &[], get(&quorum.leader_id));
        scrape.gauge(&table::QUORUM_COMMITTED_INDEX, &[], get(&quorum.committed_index));
        scrape.gauge(&table::QUORUM_LOG_END_INDEX, &[], get(&quorum.log_end_index));
        if let Some(age) = *quorum.snapshot_age() {
            scrape.gauge_f64(&table::QUORUM_SNAPSHOT_AGE, &[], age.as_secs_f64());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::ScrapeDetail;

    #[test]
    fn only_the_active_controller_reports_silent_and_missing_voters() {
        let metrics = ClusterMetrics::new(&Registry::new());
        metrics.set_voters([(1, true), (2, false)].into_iter());
        let series = |is_leader: bool| {
            metrics.quorum.is_leader.store(is_leader.into(), Ordering::Relaxed);
            let scrape = Scrape::new(ScrapeDetail::default());
            metrics.scrape_voters(&scrape, 1..=3);
            let text = scrape.render();
            let lines = text.lines().filter_map(|line| line.strip_prefix("tidemark_quorum_voter_"));
            lines.map(str::to_owned).collect::<BTreeSet<_>>()
        };
        let expected = [
            r#"missing{voter="1"} 0"#,
            r#"missing{voter="2"} 0"#,
            r#"missing{voter="3"} 1"#,
            r#"silent{voter="1"} 0"#,
            r#"silent{voter="2"} 1"#,
        ];
        assert_eq!(series(true), expected.map(str::to_owned).into());
        assert!(series(false).is_empty());
    }
}
