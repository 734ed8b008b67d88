//! The bounded queue of events for the audit topic. It counts repeats instead of keeping them, and
//! replaces what it has no room for by a gap event. It uses no clock and does no I/O.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hash, Hasher as _},
};

use tidemark_protocol::{
    NodeId, TimestampMs,
    messages::{AuditActor, AuditEvent, AuditOutcome},
};

use super::{Action, node_actor};

/// Most bytes of pending events. Rejected requests get half, so that they cannot displace changes.
const QUEUE_BYTES_MAX: usize = 8 << 20;
/// With one more event of the largest size, and with all text escaped, a batch stays below 1 MiB.
const BATCH_BYTES_MAX: usize = 128 << 10;
/// What an event and a change count for, besides their text.
const EVENT_BYTES: usize = 400;
const CHANGE_BYTES: usize = 80;
/// Longer text is cut.
const TEXT_BYTES_MAX: usize = 1_024;
/// A success with more changes is split into several events. Other outcomes keep only these.
const CHANGES_MAX: usize = 64;
/// Repeats are counted for this long.
const INTERVAL_MS: u64 = 60_000;
/// Most distinct rejected requests in an interval, in all and from one address.
const KINDS_MAX: usize = 1_000;
const KINDS_OF_ADDRESS_MAX: usize = 200;
/// The period of a user's budget for each action on groups, and the most budgets that are kept apart.
const BUDGET_INTERVAL_MS: u64 = 60 * 60 * 1000;
const BUDGETS_MAX: usize = 1_000;

#[derive(Debug)]
pub(super) struct Queue {
    node: NodeId,
    run: TimestampMs,
    /// `None`: there is no topic, and events are only returned for the log.
    budget_bytes: Option<usize>,
    /// When the budgets' period began, and what is spent by the hash of a user and an action.
    budget_ms: u64,
    spent_bytes: BTreeMap<u64, usize>,
    sequence: u64,
    events: VecDeque<AuditEvent>,
    bytes: usize,
    /// The number of events that have ever been queued.
    queued: u64,
    /// The number of requests whose events were dropped, and the gap event for the latest of them.
    dropped: u64,
    overflow: Option<AuditEvent>,
    /// When the interval began, in monotonic milliseconds.
    interval_ms: u64,
    /// By the hash of an event: the summary of its repeats. A count of 0 means none so far.
    repeats: BTreeMap<u64, AuditEvent>,
    kinds_of_address: BTreeMap<Option<String>, usize>,
}

impl Queue {
    pub(super) fn new(node: NodeId, run: TimestampMs, budget_bytes: Option<usize>) -> Self {
        Self {
            node,
            run,
            budget_bytes,
            budget_ms: 0,
            spent_bytes: BTreeMap::new(),
            sequence: 0,
            events: VecDeque::new(),
            bytes: 0,
            queued: 0,
            dropped: 0,
            overflow: None,
            interval_ms: 0,
            repeats: BTreeMap::new(),
            kinds_of_address: BTreeMap::new(),
        }
    }

    /// Adds an event at a monotonic and a wall-clock time. Returns the events for the log.
    pub(super) fn add(
        &mut self,
        mut event: AuditEvent,
        now_ms: u64,
        wall_ms: TimestampMs,
    ) -> Vec<AuditEvent> {
        let mut logged = self.summarize(now_ms, false);
        if now_ms >= self.budget_ms + BUDGET_INTERVAL_MS {
            self.budget_ms = now_ms;
            self.spent_bytes.clear();
        }
        shorten(&mut event);
        let key = hash(&event);
        (event.time_ms, event.last_ms) = (wall_ms, wall_ms);
        if event.outcome != AuditOutcome::Success {
            logged.extend(self.first_of_kind(key, event).map(|event| self.push(event)));
            return logged;
        }
        let mut changes = std::mem::take(&mut event.changes).into_iter();
        loop {
            let mut part = event.clone();
            part.changes.extend(changes.by_ref().take(CHANGES_MAX));
            logged.push(self.push(part));
            if changes.len() == 0 {
                return logged;
            }
        }
    }

    /// Returns the event unless it is only counted.
    fn first_of_kind(&mut self, key: u64, event: AuditEvent) -> Option<AuditEvent> {
        if let Some(summary) = self.repeats.get_mut(&key) {
            count(summary, &event);
            return None;
        }
        let mut actor = node_actor(self.node);
        if self.repeats.len() < KINDS_MAX {
            let kinds = self.kinds_of_address.entry(event.actor.address.clone()).or_default();
            if *kinds < KINDS_OF_ADDRESS_MAX {
                *kinds += 1;
                let mut summary = event.clone();
                (summary.count, summary.changes) = (0, Vec::new());
                self.repeats.insert(key, summary);
                return Some(event);
            }
            actor.address.clone_from(&event.actor.address);
        }
        // It may have changed something.
        if event.outcome == AuditOutcome::Unknown {
            return Some(event);
        }
        let mut summary = gap(actor, "too many distinct requests were rejected to record each one");
        summary.count = 0;
        count(self.repeats.entry(hash(&summary)).or_insert(summary), &event);
        self.dropped += 1;
        None
    }

    /// Queues and returns the summaries of repeats, if the interval is over or `is_urgent` is set.
    pub(super) fn summarize(&mut self, now_ms: u64, is_urgent: bool) -> Vec<AuditEvent> {
        let is_over = now_ms >= self.interval_ms + INTERVAL_MS;
        if !is_over && !is_urgent {
            return Vec::new();
        }
        let mut summaries = Vec::new();
        for summary in self.repeats.values_mut().filter(|summary| summary.count > 0) {
            summaries.push(summary.clone());
            summary.count = 0;
        }
        if is_over {
            self.interval_ms = now_ms;
            self.repeats.clear();
            self.kinds_of_address.clear();
        }
        summaries.into_iter().map(|summary| self.push(summary)).collect()
    }

    /// Numbers the event, and queues a copy if there is room.
    fn push(&mut self, mut event: AuditEvent) -> AuditEvent {
        self.sequence += 1;
        (event.node, event.run, event.sequence) = (self.node, self.run, self.sequence);
        let is_rejected = matches!(event.outcome, AuditOutcome::Denied | AuditOutcome::Failure);
        let bytes_max = if is_rejected { QUEUE_BYTES_MAX / 2 } else { QUEUE_BYTES_MAX };
        if self.bytes + size(&event) > bytes_max {
            let reason = "the audit topic could not be written, and the node's queue was full";
            let mut empty = gap(node_actor(self.node), reason);
            empty.count = 0;
            count(self.overflow.get_or_insert(empty), &event);
            self.dropped += event.count;
        } else if self.budget_bytes.is_some() && self.spend(&event) {
            self.enqueue(event.clone());
        }
        event
    }

    /// Any consumer may change its own group, and must not fill the topic by that. Returns whether the
    /// event is within the budget of its user and action, and otherwise counts it as a gap.
    fn spend(&mut self, event: &AuditEvent) -> bool {
        if !event.action.starts_with("group.") || event.outcome == AuditOutcome::Denied {
            return true;
        }
        let key = hash(&(&event.actor.user, &event.actor.user_type, &event.action));
        let has_room = self.spent_bytes.len() < BUDGETS_MAX || self.spent_bytes.contains_key(&key);
        let spent = self.spent_bytes.entry(if has_room { key } else { 0 }).or_default();
        if Some(*spent) < self.budget_bytes {
            *spent += size(event);
            return true;
        }
        let reason = "a user has changed groups too often, and further events are only in the log";
        let mut summary = gap(node_actor(self.node), reason);
        summary.count = 0;
        count(self.repeats.entry(hash(&summary)).or_insert(summary), event);
        self.dropped += event.count;
        false
    }

    fn enqueue(&mut self, event: AuditEvent) {
        self.bytes += size(&event);
        self.queued += 1;
        self.events.push_back(event);
    }

    /// Queues the events of an earlier process, which keep their numbers.
    pub(super) fn resume(&mut self, events: Vec<AuditEvent>) {
        for event in events {
            self.enqueue(event);
        }
    }

    pub(super) fn next_batch(&self) -> Vec<AuditEvent> {
        let mut bytes = 0;
        let fits = |event: &&AuditEvent| {
            let has_room = bytes < BATCH_BYTES_MAX;
            bytes += size(event);
            has_room
        };
        self.events.iter().take_while(fits).cloned().collect()
    }

    /// Removes the oldest events. Returns the gap event for dropped ones, which now has room.
    pub(super) fn remove(&mut self, count: usize) -> Vec<AuditEvent> {
        self.bytes -= self.events.drain(..count).map(|event| size(&event)).sum::<usize>();
        let overflow = self.overflow.take();
        overflow.map(|gap| self.push(gap)).into_iter().collect()
    }

    /// How many events must have been removed for all so far to be stored, or reported as dropped.
    pub(super) fn target(&self) -> u64 {
        self.queued + u64::from(self.overflow.is_some())
    }

    pub(super) fn pending(&self) -> usize {
        self.events.len()
    }

    pub(super) fn dropped(&self) -> u64 {
        self.dropped
    }
}

pub(super) fn gap(actor: AuditActor, reason: &str) -> AuditEvent {
    let mut gap = AuditEvent::new(actor, Action::AuditGap.name(), "", AuditOutcome::Unknown);
    gap.reason = Some(reason.to_owned());
    gap
}

fn count(summary: &mut AuditEvent, event: &AuditEvent) {
    if summary.count == 0 {
        summary.time_ms = event.time_ms;
    }
    summary.count += event.count;
    summary.last_ms = summary.last_ms.max(event.last_ms);
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn shorten(event: &mut AuditEvent) {
    if event.outcome != AuditOutcome::Success {
        event.changes.truncate(CHANGES_MAX);
    }
    let values = event.changes.iter_mut().flat_map(|change| {
        [Some(&mut change.name), change.old.as_mut(), change.new.as_mut()].into_iter().flatten()
    });
    let texts = [&mut event.actor.user, &mut event.resource].into_iter();
    for text in texts.chain(event.reason.as_mut()).chain(values) {
        // JSON needs six bytes for a control character.
        let has_controls = text.bytes().take(TEXT_BYTES_MAX).any(|byte| byte < b' ');
        let bytes_max = if has_controls { TEXT_BYTES_MAX / 4 } else { TEXT_BYTES_MAX };
        if text.len() > bytes_max {
            *text = format!("{}...", &text[..text.floor_char_boundary(bytes_max)]);
        }
    }
}

fn size(event: &AuditEvent) -> usize {
    let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    let changes = event.changes.iter();
    let changes =
        changes.map(|it| CHANGE_BYTES + it.name.len() + length(&it.old) + length(&it.new));
    let texts = event.actor.user.len() + event.resource.len() + length(&event.reason);
    EVENT_BYTES + texts + changes.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::AuditChange;

    use super::*;

    fn event(address: u8, resource: &str, outcome: AuditOutcome) -> AuditEvent {
        let actor = AuditActor::new("shop", "user", Some([10, 0, 0, address].into()), "kafka");
        AuditEvent::new(actor, "topic.delete", resource, outcome)
    }

    fn drain(queue: &mut Queue) -> Vec<AuditEvent> {
        let mut all = Vec::new();
        while queue.pending() > 0 {
            let batch = queue.next_batch();
            queue.remove(batch.len());
            all.extend(batch);
        }
        all
    }

    #[test]
    fn repeats_are_counted_until_the_interval_ends() {
        let mut queue = Queue::new(1, 0, Some(1 << 20));
        for now_ms in 0..5_u8 {
            queue.add(event(1, "orders", AuditOutcome::Denied), now_ms.into(), now_ms.into());
        }
        assert_eq!(queue.pending(), 1);
        queue.add(event(1, "orders", AuditOutcome::Denied), INTERVAL_MS, 9);
        let found = drain(&mut queue).into_iter().map(|it| (it.count, it.time_ms, it.last_ms));
        assert_eq!(found.collect::<Vec<_>>(), [(1, 0, 0), (4, 1, 4), (1, 9, 9)]);
    }

    #[test]
    fn a_flood_from_one_address_is_counted_and_hides_no_other() {
        let mut queue = Queue::new(1, 0, Some(1 << 20));
        for number in 0..5_000 {
            queue.add(event(1, &number.to_string(), AuditOutcome::Denied), 0, 0);
        }
        assert_eq!(queue.add(event(2, "orders", AuditOutcome::Denied), 0, 0).len(), 1);
        assert_eq!(queue.add(event(1, "orders", AuditOutcome::Unknown), 0, 0).len(), 1);
        queue.summarize(0, true);
        let events = drain(&mut queue);
        assert_eq!(events.len(), KINDS_OF_ADDRESS_MAX + 3);
        assert_eq!(events.iter().map(|it| it.count).sum::<u64>(), 5_002);
        assert_eq!(events[events.len() - 1].action, AuditEvent::GAP);
    }

    #[test]
    fn a_full_queue_reports_what_it_has_dropped() {
        let (mut queue, name) = (Queue::new(1, 0, Some(1 << 20)), "x".repeat(100_000));
        for _ in 0..10_000 {
            assert_eq!(queue.add(event(1, &name, AuditOutcome::Success), 0, 0).len(), 1);
        }
        assert!(queue.bytes <= QUEUE_BYTES_MAX);
        let (target, events) = (queue.target(), drain(&mut queue));
        assert_eq!(events.len() as u64, target);
        assert_eq!(events.iter().map(|it| it.count).sum::<u64>(), 10_000);
        assert_eq!(events[events.len() - 1].count, queue.dropped());
        assert!(events.is_sorted_by(|one, next| one.sequence < next.sequence));
    }

    #[test]
    fn a_large_change_is_split_and_loses_nothing() {
        let mut reset = event(1, "billing", AuditOutcome::Success);
        reset.changes = vec![AuditChange::new("orders/0".to_owned(), None, None); 150];
        let parts = Queue::new(1, 0, Some(1 << 20)).add(reset, 0, 0);
        assert_eq!(parts.iter().map(|it| it.changes.len()).collect::<Vec<_>>(), [64, 64, 22]);
    }
}
