//! The simulation core, which all components act through: the clock, the event queue, a single
//! source of randomness, and the trace. It knows an event's name and target, but not its effects.

use std::{cmp::Ordering, collections::BinaryHeap};

use tidemark_protocol::{BrokerEpoch, NodeId, TopicPartition};

use super::{
    client::ClientId,
    figures::Figures,
    network::ConnectionId,
    node::NodeTimer,
    shape::FaultClass,
    timers::Timers,
    trace::{Trace, Who},
};
use crate::random::Random;

/// Simulated time, in microseconds since the beginning.
pub type Micros = u64;

/// One millisecond.
pub const MS: Micros = 1_000;
/// One second.
pub const SECOND: Micros = 1_000_000;

/// A scheduled event.
#[derive(Debug)]
pub enum Event {
    /// The next packet in one direction of a connection arrives.
    Arrive { connection: ConnectionId, lane: usize },
    /// A connection attempt times out.
    DialTimeout { connection: ConnectionId },
    /// The data in one direction has been blocked for so long that the sender's TCP gives up.
    Unacknowledged { connection: ConnectionId, lane: usize, since_us: Micros },
    /// A timer of one incarnation of a node expires.
    Node { node: NodeId, incarnation: u64, timer: NodeTimer },
    /// A client's timer expires.
    Client { client: ClientId, timer: u64 },
    /// The next random fault is due.
    Fault,
    /// A fault ends, or takes its next step.
    FaultStep(FaultStep),
    /// The periodic checks of the whole cluster are due.
    PeriodicCheck,
}

/// A scheduled step of a fault. Most steps end a fault, and the others continue a targeted one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultStep {
    Start {
        node: NodeId,
    },
    Resume {
        node: NodeId,
    },
    Unblock {
        pairs: Vec<(u32, u32)>,
    },
    FreeDisk {
        node: NodeId,
    },
    /// The disk no longer refuses operations.
    WorkingDisk {
        node: NodeId,
    },
    FastDisk {
        node: NodeId,
    },
    /// DNS gets the node's current address.
    Dns {
        node: NodeId,
    },
    /// Leadership moves to `to`, while `from` gets no metadata for a while.
    Transfer {
        partition: TopicPartition,
        from: NodeId,
        to: NodeId,
    },
    /// Leadership moves to `to`, and all nodes learn of it without delay.
    Lead {
        partition: TopicPartition,
        to: NodeId,
    },
    /// Leadership moves to a follower that has fallen behind `leader`.
    Replace {
        class: FaultClass,
        leader: NodeId,
    },
    Rejoining(Rejoining),
    /// A node gets an empty disk, if other replicas have all of its data.
    Wipe {
        node: NodeId,
    },
    Crash {
        node: NodeId,
    },
    PowerLoss {
        node: NodeId,
        class: FaultClass,
    },
    /// A broker gets no metadata for `held_us`.
    HoldMetadata {
        node: NodeId,
        held_us: Micros,
    },
    /// A leader has proposed `joiner` for the ISR, which triggers this fault.
    JoinFault {
        join_fault: JoinFault,
        leader: NodeId,
        joiner: NodeId,
    },
    /// A leader's ISR change is overtaken by its retry on a new connection.
    Overtake {
        leader: NodeId,
        controller: NodeId,
        late_us: Micros,
    },
}

/// A cut link that is restored when a restarted broker has registered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejoining {
    pub link: (NodeId, NodeId),
    pub joiner: NodeId,
    /// The broker's epoch before its restart.
    pub epoch: Option<BrokerEpoch>,
    /// The time at which the link is restored even if the broker has not registered.
    pub until_us: Micros,
}

/// A fault that is triggered when any leader next proposes a replica for the ISR.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinFault {
    /// The proposed replica loses its disk.
    Wipe,
    /// The ISR change reaches the controller late.
    LateChange,
}

struct Due {
    at_us: Micros,
    order: u64,
    event: Event,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    /// The order is reversed, because `BinaryHeap` pops the greatest element first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at_us, other.order).cmp(&(self.at_us, self.order))
    }
}

/// The clock, the event queue, the source of randomness and the trace.
pub struct Core {
    now_us: Micros,
    queue: BinaryHeap<Due>,
    order: u64,
    pub timers: Timers,
    pub random: Random,
    pub trace: Trace,
    pub figures: Figures,
}

impl Core {
    pub fn new(random: Random, trace: Trace, timers: Timers) -> Self {
        Self {
            now_us: 0,
            queue: BinaryHeap::new(),
            order: 0,
            timers,
            random,
            trace,
            figures: Figures::default(),
        }
    }

    pub fn now_us(&self) -> Micros {
        self.now_us
    }

    pub fn now_ms(&self) -> u64 {
        self.now_us / MS
    }

    /// Queues an event. Of two at the same time, the one queued first happens first.
    pub fn after(&mut self, delay_us: Micros, event: Event) {
        self.order += 1;
        let due = Due { at_us: self.now_us + delay_us, order: self.order, event };
        self.queue.push(due);
    }

    /// Advances the clock to the next event and returns it, unless it is later than `until_us`.
    pub fn next(&mut self, until_us: Micros) -> Option<Event> {
        self.expire_timers(self.queue.peek().map_or(until_us, |due| due.at_us.min(until_us)));
        if self.queue.peek().is_none_or(|due| due.at_us > until_us) {
            self.now_us = self.now_us.max(until_us);
            return None;
        }
        let due = self.queue.pop()?;
        self.now_us = due.at_us;
        self.figures.events += 1;
        Some(due.event)
    }

    /// If the next tokio timer expires by `until_us`, queues a wake-up for the processes that own
    /// it.
    fn expire_timers(&mut self, until_us: Micros) {
        if until_us / MS <= self.timers.now_ms() {
            return;
        }
        for (node, incarnation) in self.timers.advance(until_us / MS) {
            let event = Event::Node { node, incarnation, timer: NodeTimer::Wake };
            self.after(self.timers.now_ms() * MS - self.now_us, event);
        }
    }

    /// The number of queued events, which L12 limits.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Draws a number from `low` to `high`, inclusive.
    pub fn draw(&mut self, low: u64, high: u64) -> u64 {
        self.random.between(low, high + 1)
    }

    /// Returns true with a probability of `per_mille` in a thousand.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.random.between(0, 1000) < per_mille
    }

    /// Adds an entry to the trace. `label` and `figures` go into the hash by which two runs are
    /// compared. `text` is called only if the trace is kept as text.
    pub fn note(
        &mut self,
        who: Who,
        label: &'static str,
        figures: [u64; 2],
        text: impl FnOnce() -> String,
    ) {
        self.trace.note(self.now_us, who, label, figures, text);
    }
}
