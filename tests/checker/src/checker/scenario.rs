//! Short histories for the tests of the checker.

use super::{Kind, check};
use crate::history::{
    Action, History, Outcome, Partition, Poll, ProcessId, Read, Retries, Send, Value,
};

/// A history in which every operation completes before the next one begins.
#[derive(Default)]
pub(super) struct Scenario {
    pub(super) history: History,
    now_ns: u64,
}

pub(super) fn partition() -> Partition {
    Partition::new("t", 0)
}

pub(super) fn sent(value: Value) -> Send {
    Send::durable(partition(), value, Retries::Never)
}

impl Scenario {
    /// Adds an operation with any action and outcome.
    pub(super) fn did(mut self, process: ProcessId, action: Action, outcome: Outcome) -> Self {
        self.now_ns += 10;
        self.history.record(process, (self.now_ns, self.now_ns + 5), action, outcome);
        self
    }

    /// Adds a send that was acknowledged at this offset in epoch 1.
    pub(super) fn ok(self, process: ProcessId, value: Value, offset: u64) -> Self {
        self.acknowledged(process, sent(value), offset)
    }

    pub(super) fn acknowledged(self, process: ProcessId, mut send: Send, offset: u64) -> Self {
        send.acknowledged = Some((offset, 1));
        self.did(process, Action::Send(send), Outcome::Ok)
    }

    pub(super) fn fail(self, process: ProcessId, value: Value) -> Self {
        self.did(process, Action::Send(sent(value)), Outcome::Fail)
    }

    pub(super) fn info(self, process: ProcessId, value: Value) -> Self {
        self.did(process, Action::Send(sent(value)), Outcome::Info)
    }

    /// Adds a poll that returns these offsets and values, all written in epoch 1.
    pub(super) fn poll(self, process: ProcessId, records: &[(u64, Value)]) -> Self {
        let poll = Poll { records: vec![(partition(), reads(records))], ..Poll::default() };
        self.did(process, Action::Poll(poll), Outcome::Ok)
    }

    pub(super) fn assign(self, process: ProcessId, offset: u64) -> Self {
        self.did(process, Action::Assign(vec![(partition(), offset)]), Outcome::Ok)
    }

    /// Marks the end of the faults.
    pub(super) fn healed(mut self) -> Self {
        self.history.healed_ns = Some(self.now_ns + 7);
        self
    }

    /// Asserts that the checker finds exactly these kinds of anomalies.
    #[track_caller]
    pub(super) fn finds(&self, kinds: &[Kind]) {
        let report = check(&self.history);
        let found: Vec<_> = report.findings.anomalies.keys().copied().collect();
        assert_eq!(found, kinds, "{report}");
    }

    /// Asserts that the checker finds this kind of anomaly, and possibly others.
    #[track_caller]
    pub(super) fn finds_among_others(&self, kind: Kind) {
        let report = check(&self.history);
        assert!(report.count(kind) > 0, "no {kind:?}: {report}");
    }

    #[track_caller]
    pub(super) fn is_clean(&self) {
        self.finds(&[]);
    }
}

pub(super) fn reads(records: &[(u64, Value)]) -> Vec<Read> {
    records
        .iter()
        .map(|(offset, value)| Read { offset: *offset, value: *value, epoch: 1 })
        .collect()
}
