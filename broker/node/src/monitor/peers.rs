//! What the other nodes have reported, and for how long each has been silent or present.
//!
//! Invariant: the time during which this process did not run counts as neither.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{
    NodeId, TimestampMs,
    messages::{NodeStatusRequest, NodeStatusResponse},
};

use super::Timing;

/// The response of a node. It describes a moment between its two times.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub status: NodeStatusResponse,
    pub asked_ms: u64,
    pub(crate) received_ms: u64,
}

impl Report {
    /// The node's clock was read before the report was received, so it shows at least this by now.
    pub fn time_ms(&self, now_ms: u64) -> TimestampMs {
        let age_ms = now_ms.saturating_sub(self.received_ms);
        self.status.system_time_ms.saturating_add_unsigned(age_ms)
    }
}

/// A node that this one asks.
#[derive(Debug, Default)]
struct Polled {
    report: Option<Report>,
    /// When the first request since the last response was sent.
    silent_since_ms: Option<u64>,
    /// The same for the padded requests, as long as the node responds to the others.
    drops_large_since_ms: Option<u64>,
    /// The round of the last request that has ended.
    round: u64,
}

/// A node that asks this one.
#[derive(Debug)]
struct Caller {
    /// Since when its requests have come without a gap.
    since_ms: u64,
    last_ms: u64,
    unreachable: Vec<NodeId>,
}

#[derive(Debug, Default)]
pub struct PeerTable {
    polled: BTreeMap<NodeId, Polled>,
    callers: BTreeMap<NodeId, Caller>,
    /// Since when this process has run without a pause.
    running_since_ms: u64,
    last_tick_ms: u64,
}

impl PeerTable {
    /// Returns since when this process has run without a pause.
    pub fn tick(&mut self, now_ms: u64, timing: Timing) -> u64 {
        if now_ms - std::mem::replace(&mut self.last_tick_ms, now_ms) > timing.silence_ms() {
            self.running_since_ms = now_ms;
        }
        self.callers.retain(|_, it| now_ms.saturating_sub(it.last_ms) <= timing.silence_ms());
        self.running_since_ms
    }

    pub fn forget(&mut self, node: NodeId) {
        self.polled.remove(&node);
    }

    pub fn asked(&mut self, node: NodeId, now_ms: u64) {
        self.polled.entry(node).or_default().silent_since_ms.get_or_insert(now_ms);
    }

    /// Ends a request. Without a report, it has failed.
    pub(crate) fn answered(&mut self, node: NodeId, round: u64, report: Option<Report>) {
        let polled = self.polled.entry(node).or_default();
        polled.round = round;
        if report.is_some() {
            (polled.report, polled.silent_since_ms) = (report, None);
        } else {
            polled.drops_large_since_ms = None;
        }
    }

    pub(crate) fn asked_padded(&mut self, node: NodeId, now_ms: u64) {
        self.polled.entry(node).or_default().drops_large_since_ms.get_or_insert(now_ms);
    }

    pub(crate) fn answered_padded(&mut self, node: NodeId) {
        self.polled.entry(node).or_default().drops_large_since_ms = None;
    }

    pub fn has_ended(&self, node: NodeId, round: u64) -> bool {
        self.polled.get(&node).is_some_and(|it| it.round >= round)
    }

    pub fn called(&mut self, request: NodeStatusRequest, now_ms: u64) {
        let since_ms = self.callers.get(&request.node).map_or(now_ms, |it| it.since_ms);
        let caller = Caller { since_ms, last_ms: now_ms, unreachable: request.unreachable };
        self.callers.insert(request.node, caller);
    }

    pub(crate) fn is_calling(&self, node: NodeId) -> bool {
        self.callers.contains_key(&node)
    }

    /// The last report of a node, if it was asked for within `age_ms`.
    pub fn report(&self, node: NodeId, now_ms: u64, age_ms: u64) -> Option<&Report> {
        let report = self.polled.get(&node)?.report.as_ref();
        report.filter(|it| now_ms.saturating_sub(it.asked_ms) <= age_ms)
    }

    /// The same for all nodes.
    pub fn reports(&self, now_ms: u64, age_ms: u64) -> impl Iterator<Item = (NodeId, &Report)> {
        self.polled.keys().filter_map(move |id| Some((*id, self.report(*id, now_ms, age_ms)?)))
    }

    /// The nodes that had not responded for `stall_timeout` at the last tick, or only to small requests.
    pub(crate) fn unreachable(&self, timing: Timing) -> Vec<NodeId> {
        let is_silent = |polled: &Polled| {
            let waits = [polled.silent_since_ms, polled.drops_large_since_ms];
            waits.into_iter().flatten().any(|since_ms| self.lasts(since_ms, timing))
        };
        self.polled.iter().filter(|(_, it)| is_silent(it)).map(|(id, _)| *id).collect()
    }

    /// The pairs of nodes of which one has not reached the other for `stall_timeout`, although both
    /// have been running. The lower id comes first.
    pub fn cuts(&self, me: NodeId, timing: Timing) -> BTreeSet<[NodeId; 2]> {
        let callers = self.callers.iter().filter(|(_, it)| self.lasts(it.since_ms, timing));
        let mut running: BTreeMap<_, _> =
            callers.map(|(id, it)| (*id, it.unreachable.clone())).collect();
        running.insert(me, self.unreachable(timing));
        let pairs = running.iter().flat_map(|(from, unreachable)| {
            let ends = unreachable.iter().filter(|to| running.contains_key(to));
            ends.map(move |to| [*from.min(to), *from.max(to)])
        });
        pairs.collect()
    }

    /// How many brokers reach this node, but not that one.
    pub fn cut_from(&self, node: NodeId) -> u64 {
        self.callers.values().filter(|it| it.unreachable.contains(&node)).count() as u64
    }

    /// One of `nodes` that at least two more brokers reach than this one. A single cut costs one
    /// broker wherever the active controller is.
    pub(crate) fn better_reached(
        &self,
        nodes: impl Iterator<Item = NodeId>,
        now_ms: u64,
        timing: Timing,
    ) -> Option<NodeId> {
        let gain = |id: &NodeId| {
            let report = self.report(*id, now_ms, timing.silence_ms());
            report.map_or(0, |it| it.status.cut_from_sender.saturating_sub(self.cut_from(*id)))
        };
        nodes.max_by_key(gain).filter(|id| gain(id) >= 2)
    }

    fn lasts(&self, since_ms: u64, timing: Timing) -> bool {
        self.last_tick_ms.saturating_sub(since_ms.max(self.running_since_ms)) >= timing.stall_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: Timing = Timing { stall_ms: 5_000, session_ms: 900 };

    /// Node 2 has never reached node 3, which runs from `start_ms` on.
    fn cuts_at(end_ms: u64, start_ms: u64) -> Vec<[NodeId; 2]> {
        let mut table = PeerTable::default();
        for now_ms in (0..=end_ms).step_by(1_000) {
            let mut request = NodeStatusRequest::default();
            if now_ms >= start_ms {
                request.node = 3;
                table.called(request.clone(), now_ms);
            }
            (request.node, request.unreachable) = (2, vec![3]);
            table.called(request, now_ms);
            table.tick(now_ms, TIMING);
        }
        table.cuts(1, TIMING).into_iter().collect()
    }

    #[test]
    fn a_node_that_is_down_or_has_just_returned_is_not_cut() {
        assert!(cuts_at(20_000, u64::MAX).is_empty());
        assert!(cuts_at(20_000, 16_000).is_empty());
        assert_eq!(cuts_at(20_000, 15_000), [[2, 3]]);
    }

    #[test]
    fn lost_large_packets_count_only_while_small_ones_arrive() {
        let mut table = PeerTable::default();
        for now_ms in (0..=5_000).step_by(1_000) {
            table.asked_padded(2, now_ms);
            table.answered(2, 0, Some(Report::default()));
            // Node 3 has been down until now.
            table.asked_padded(3, now_ms);
            table.answered(3, 0, (now_ms == 5_000).then(Report::default));
            table.tick(now_ms, TIMING);
        }
        assert_eq!(table.unreachable(TIMING), [2]);
        table.answered_padded(2);
        assert!(table.unreachable(TIMING).is_empty());
    }

    #[test]
    fn a_pause_of_this_process_is_not_the_silence_of_another() {
        let mut table = PeerTable::default();
        table.asked(2, 0);
        for now_ms in [60_000, 62_000, 64_000] {
            table.tick(now_ms, TIMING);
            assert!(table.unreachable(TIMING).is_empty());
        }
        table.tick(65_000, TIMING);
        assert_eq!(table.unreachable(TIMING), [2]);
    }
}
