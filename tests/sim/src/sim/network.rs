//! The simulated network: connections between nodes and clients that deliver in order or break,
//! over links that can be slow or cut.
//!
//! Whatever TCP allows can happen. Data sent before a break may still arrive, even long after a
//! newer connection between the same peers has opened. A one-way cut holds back all data until the
//! sender times out, and the other side may not notice for a long time. Whatever TCP rules out
//! cannot happen: data within a connection is never reordered, duplicated, or dropped from the
//! middle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidemark_protocol::{NodeId, api::Api, frame::FrameKind};

use super::{
    client::ClientId,
    core::{Core, Event, FaultStep, MS, Micros, SECOND},
    corruption::corrupt,
    hosts::Hosts,
    message::{self, Message},
};

/// Identifies a connection. Ids are never reused.
pub type ConnectionId = u64;

/// How long a connection attempt may take.
const DIAL_TIMEOUT_US: Micros = SECOND;
/// How long data may go unacknowledged before the sender's TCP gives up.
const UNACKNOWLEDGED_US: Micros = 2 * SECOND;
/// Data that arrives later than this after a break counts as overtaken by a new connection.
const LATE_US: Micros = 5 * MS;
/// While corruption is on, this many of a thousand messages with batches are corrupted.
const CORRUPTED_PER_MILLE: u64 = 300;
/// The name under which overtaken messages are counted.
const OVERTAKEN: &str = "messages overtaken by a new connection";
/// Client ids in the table of links start here; node ids are below.
const CLIENT_LINK: u32 = 1_000;

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    /// One incarnation of a node.
    Node {
        node: NodeId,
        incarnation: u64,
    },
    Client(ClientId),
}

impl Address {
    /// Its id in the table of links.
    pub fn link(self) -> u32 {
        match self {
            Self::Node { node, .. } => node,
            Self::Client(client) => CLIENT_LINK + client,
        }
    }
}

/// How a process ended, as far as its connections can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The kernel closes its connections at once.
    Process,
    /// The host has lost power, and sends nothing more.
    Host,
}

/// Something that arrives at one end of a connection.
#[derive(Debug)]
pub enum Packet {
    /// Tells the listener of a new connection.
    Open,
    /// Tells the connecting side that the connection was accepted.
    Accepted,
    Message(Message),
    /// The connection is closed or broken.
    Closed,
}

/// A packet with its connection, sender and receiver.
#[derive(Debug)]
pub struct Delivery {
    pub connection: ConnectionId,
    pub from: Address,
    pub to: Address,
    pub packet: Packet,
}

/// The latency of links.
#[derive(Clone, Copy, Debug)]
pub struct Delays {
    pub min_us: Micros,
    pub max_us: Micros,
    /// This many of a thousand messages take up to `spike_us` longer.
    pub spikes_per_mille: u64,
    pub spike_us: Micros,
}

#[derive(Debug, Default)]
struct Lane {
    /// The packets in transit, in order, each with its time of arrival.
    in_flight: VecDeque<(Micros, Packet)>,
    /// The packets that a cut link holds back, and since when it has held any.
    held: VecDeque<Packet>,
    held_since_us: Micros,
    last_us: Micros,
    /// Whether this direction is closed. Its receiver knows that, or will learn it.
    ended: bool,
}

#[derive(Debug)]
struct Connection {
    /// The connecting side and the listener.
    ends: [Address; 2],
    /// The directions from and to the connecting side.
    lanes: [Lane; 2],
    accepted: bool,
}

/// All connections and links.
#[derive(Debug)]
pub struct Network {
    pub hosts: Hosts,
    delays: Delays,
    next: ConnectionId,
    connections: BTreeMap<ConnectionId, Connection>,
    /// The directed links that are cut, each with the number of faults that cut it.
    blocked: BTreeMap<(u32, u32), u32>,
    /// Hosts that do not respond at all, not even by refusing a connection.
    hosts_down: BTreeSet<NodeId>,
    /// The incarnation that is listening on each node.
    listening: BTreeMap<NodeId, u64>,
    /// How many more messages with batches are to be corrupted.
    to_corrupt: u64,
    /// The directed links on which replication streams are stalled, and until when.
    stalled: BTreeMap<(u32, u32), Micros>,
    /// The next request of this API is delayed by this much, and its sender is killed.
    to_delay: Option<(Api, Micros)>,
    /// Each request of this API is delayed by up to this much.
    pub jittered: Option<(Api, Micros)>,
}

impl Network {
    pub fn new(delays: Delays) -> Self {
        Self {
            hosts: Hosts::default(),
            delays,
            next: 1,
            connections: BTreeMap::new(),
            blocked: BTreeMap::new(),
            hosts_down: BTreeSet::new(),
            listening: BTreeMap::new(),
            to_corrupt: 0,
            stalled: BTreeMap::new(),
            to_delay: None,
            jittered: None,
        }
    }

    pub fn set_delays(&mut self, delays: Delays) {
        self.delays = delays;
    }

    /// A process of this node accepts connections from now on.
    pub fn listen(&mut self, node: NodeId, incarnation: u64) {
        self.hosts_down.remove(&node);
        self.listening.insert(node, incarnation);
    }

    /// Opens a connection. The caller later receives [`Packet::Accepted`] or [`Packet::Closed`].
    pub fn dial(&mut self, core: &mut Core, from: Address, to: NodeId) -> ConnectionId {
        let id = self.next;
        self.next += 1;
        let incarnation = self.listening.get(&to).copied().unwrap_or(0);
        let ends = [from, Address::Node { node: to, incarnation }];
        let connection = Connection { ends, lanes: Default::default(), accepted: false };
        self.connections.insert(id, connection);
        if !self.hosts_down.contains(&to) {
            self.push(core, id, 0, Packet::Open);
        }
        core.after(DIAL_TIMEOUT_US, Event::DialTimeout { connection: id });
        id
    }

    /// Sends a message from one end of a connection. It is dropped if the connection is closed.
    pub fn send(&mut self, core: &mut Core, id: ConnectionId, from: Address, mut message: Message) {
        if let Some(lane) = self.lane_from(id, from) {
            core.figures.messages += 1;
            let is_next = self.to_corrupt > 0 && core.chance(CORRUPTED_PER_MILLE);
            if is_next && corrupt(&mut message, core) {
                self.to_corrupt -= 1;
                core.figures.fault("messages corrupted");
            }
            self.push(core, id, lane, Packet::Message(message));
        }
    }

    /// Closes a connection gracefully, so that earlier messages arrive before the close.
    pub fn close(&mut self, core: &mut Core, id: ConnectionId, from: Address) {
        let Some(lane) = self.lane_from(id, from) else { return };
        self.push(core, id, lane, Packet::Closed);
        // The side that closes receives nothing more.
        if let Some(connection) = self.connections.get_mut(&id) {
            let back = &mut connection.lanes[1 - lane];
            back.ended = true;
            back.in_flight.clear();
            back.held.clear();
        }
    }

    /// Breaks a connection. In each direction, a prefix of the data in transit arrives, possibly
    /// late, and then the receiver sees the close.
    pub fn reset(&mut self, core: &mut Core, id: ConnectionId) {
        for lane in 0..2 {
            let late_us = lateness(core);
            self.break_lane(core, id, lane, late_us);
        }
    }

    /// Breaks a connection immediately for the connecting side. Everything that it has sent arrives
    /// `late_us` from now.
    pub fn abandon(&mut self, core: &mut Core, id: ConnectionId, late_us: Micros) {
        if self.connections.get(&id).is_some_and(|it| !it.lanes[0].ended) {
            self.break_lane(core, id, 1, 0);
            self.end_lane(core, id, 0, late_us);
        }
    }

    /// Delivers at once what is left of an abandoned connection.
    pub fn hasten(&mut self, core: &mut Core, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        for (arrives_us, _) in &mut connection.lanes[0].in_flight {
            *arrives_us = core.now_us();
            core.after(0, Event::Arrive { connection: id, lane: 0 });
        }
    }

    fn break_lane(&mut self, core: &mut Core, id: ConnectionId, lane: usize, late_us: Micros) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let lane_state = &mut connection.lanes[lane];
        if lane_state.ended {
            return;
        }
        let held = lane_state.held.len() as u64;
        lane_state.held.clear();
        let in_flight = lane_state.in_flight.len() as u64;
        let kept = if core.chance(500) { in_flight } else { core.draw(0, in_flight) };
        core.figures.fault_times("messages lost", held + in_flight - kept);
        if late_us > LATE_US {
            core.figures.fault_times(OVERTAKEN, kept);
        }
        let lane_state = &mut connection.lanes[lane];
        lane_state.in_flight.truncate(usize::try_from(kept).expect("it is at most a length"));
        self.end_lane(core, id, lane, late_us);
    }

    /// Delivers the packets in transit `late_us` from now, followed by the close.
    fn end_lane(&mut self, core: &mut Core, id: ConnectionId, lane: usize, late_us: Micros) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let lane_state = &mut connection.lanes[lane];
        let mut at_us = core.now_us() + late_us;
        for (arrives_us, _) in &mut lane_state.in_flight {
            at_us = at_us.max(*arrives_us);
            *arrives_us = at_us;
        }
        // The events that are already queued have the old arrival times, so new ones are needed.
        for _ in 0..=lane_state.in_flight.len() {
            core.after(at_us - core.now_us(), Event::Arrive { connection: id, lane });
        }
        lane_state.in_flight.push_back((at_us, Packet::Closed));
        lane_state.ended = true;
    }

    /// Breaks each connection on this cut link that holds back a wanted message. The sender sees
    /// the break immediately, and everything that it has sent arrives `late_us` from now. Returns
    /// whether there was such a connection.
    pub fn overtake(
        &mut self,
        core: &mut Core,
        link: (u32, u32),
        late_us: Micros,
        is_wanted: impl Fn(&Message) -> bool,
    ) -> bool {
        let mut lanes = Vec::new();
        for (id, connection) in &mut self.connections {
            for lane in 0..2 {
                let pair = (connection.ends[lane].link(), connection.ends[1 - lane].link());
                let state = &mut connection.lanes[lane];
                let is_it = |held: &Packet| matches!(held, Packet::Message(it) if is_wanted(it));
                if pair == link && !state.ended && state.held.iter().any(is_it) {
                    let held = std::mem::take(&mut state.held);
                    state.in_flight.extend(held.into_iter().map(|packet| (0, packet)));
                    core.figures.fault_times(OVERTAKEN, state.in_flight.len() as u64);
                    lanes.push((*id, lane));
                }
            }
        }
        for (id, lane) in &lanes {
            self.break_lane(core, *id, 1 - lane, 0);
            self.end_lane(core, *id, *lane, late_us);
        }
        !lanes.is_empty()
    }

    /// Handles the end of a process. Data in transit to it is lost, but data that it has sent may
    /// still arrive.
    pub fn process_ended(
        &mut self,
        core: &mut Core,
        node: NodeId,
        incarnation: u64,
        ending: Ending,
    ) {
        self.listening.remove(&node);
        if ending == Ending::Host {
            self.hosts_down.insert(node);
        }
        let gone = Address::Node { node, incarnation };
        let touched =
            self.connections.iter().filter(|(_, connection)| connection.ends.contains(&gone));
        let touched: Vec<_> = touched.map(|(id, connection)| (*id, connection.ends)).collect();
        for (id, ends) in touched {
            let from = usize::from(ends[1] == gone);
            let connection = self.connections.get_mut(&id).expect("it was just found");
            let towards = &mut connection.lanes[1 - from];
            towards.ended = true;
            let lost = towards.in_flight.len() + towards.held.len();
            core.figures.fault_times("messages lost", lost as u64);
            towards.in_flight.clear();
            towards.held.clear();
            if ending == Ending::Process {
                let late_us = lateness(core);
                self.break_lane(core, id, from, late_us);
            } else {
                // A host without power sends no reset, so the other side notices only after a
                // timeout.
                let lane = &mut connection.lanes[from];
                lane.in_flight.clear();
                lane.held.clear();
                let notices_us = core.draw(SECOND / 2, 3 * SECOND);
                lane.in_flight.push_back((core.now_us() + notices_us, Packet::Closed));
                lane.ended = true;
                core.after(notices_us, Event::Arrive { connection: id, lane: from });
            }
            self.forget_ended(id);
        }
    }

    /// Corrupts this many of the future messages with batches.
    pub fn corrupt(&mut self, messages: u64) {
        self.to_corrupt = messages;
    }

    /// Stalls the replication streams on this link until `until_us`, as if one of their packets
    /// were lost repeatedly. Other connections are not affected.
    pub fn stall_streams(&mut self, link: (u32, u32), until_us: Micros) {
        self.stalled.insert(link, until_us);
    }

    /// Delays the next request of this API between two nodes, and kills its sender.
    pub fn delay_next(&mut self, api: Api, late_us: Micros) {
        self.to_delay = Some((api, late_us));
    }

    /// Cuts directed links.
    pub fn block(&mut self, pairs: &[(u32, u32)]) {
        for pair in pairs {
            *self.blocked.entry(*pair).or_insert(0) += 1;
        }
    }

    /// Cuts directed links, and also holds back the packets that are already in transit on them.
    pub fn intercept(&mut self, core: &mut Core, pairs: &[(u32, u32)]) {
        self.block(pairs);
        let mut caught = Vec::new();
        for (id, Connection { ends, lanes, .. }) in &mut self.connections {
            for (lane, state) in lanes.iter_mut().enumerate() {
                if !state.ended && pairs.contains(&(ends[lane].link(), ends[1 - lane].link())) {
                    let in_flight = state.in_flight.drain(..).map(|(_, packet)| packet);
                    let packets = in_flight.chain(state.held.drain(..));
                    caught.extend(packets.map(|packet| (*id, lane, packet)));
                }
            }
        }
        for (id, lane, packet) in caught {
            self.push(core, id, lane, packet);
        }
    }

    /// Ends one cut of these links, and releases the packets on links that are no longer cut.
    pub fn unblock(&mut self, core: &mut Core, pairs: &[(u32, u32)]) {
        for pair in pairs {
            if let Some(count) = self.blocked.get_mut(pair) {
                *count -= 1;
                if *count == 0 {
                    self.blocked.remove(pair);
                }
            }
        }
        self.release(core);
    }

    /// Ends every cut.
    pub fn unblock_all(&mut self, core: &mut Core) {
        self.blocked.clear();
        self.release(core);
    }

    pub fn is_blocked(&self, from: u32, to: u32) -> bool {
        self.blocked.contains_key(&(from, to))
    }

    fn release(&mut self, core: &mut Core) {
        let ids: Vec<_> = self.connections.keys().copied().collect();
        for id in ids {
            for lane in 0..2 {
                let Some(connection) = self.connections.get_mut(&id) else { continue };
                let pair = (connection.ends[lane].link(), connection.ends[1 - lane].link());
                if self.blocked.contains_key(&pair) || connection.lanes[lane].held.is_empty() {
                    continue;
                }
                for packet in std::mem::take(&mut connection.lanes[lane].held) {
                    self.push(core, id, lane, packet);
                }
            }
        }
    }

    fn lane_from(&self, id: ConnectionId, from: Address) -> Option<usize> {
        let connection = self.connections.get(&id)?;
        let lane = connection.ends.iter().position(|end| *end == from)?;
        (!connection.lanes[lane].ended).then_some(lane)
    }

    fn push(&mut self, core: &mut Core, id: ConnectionId, lane: usize, packet: Packet) {
        let delay_us = self.delay(core);
        let connection = self.connections.get_mut(&id).expect("the connection exists");
        let pair = (connection.ends[lane].link(), connection.ends[1 - lane].link());
        let ends = matches!(packet, Packet::Closed);
        let state = &mut connection.lanes[lane];
        if state.ended {
            return;
        }
        if self.blocked.contains_key(&pair) {
            if state.held.is_empty() {
                state.held_since_us = core.now_us();
                let since_us = state.held_since_us;
                let event = Event::Unacknowledged { connection: id, lane, since_us };
                core.after(UNACKNOWLEDGED_US, event);
            }
            state.held.push_back(packet);
            return;
        }
        let is_push = || matches!(&packet, Packet::Message(it) if message::push(it).is_some());
        let stalled_us = self.stalled.get(&pair).copied();
        let stalled_us = stalled_us.filter(|it| *it > core.now_us() && is_push()).unwrap_or(0);
        let mut at_us = state.last_us.max(core.now_us() + delay_us).max(stalled_us);
        if let (Some((api, late_us)), Packet::Message(sent)) = (self.to_delay, &packet)
            && !message::frames(sent, FrameKind::Request, api).is_empty()
        {
            (self.to_delay, at_us) = (None, at_us + late_us);
            core.after(0, Event::FaultStep(FaultStep::Crash { node: pair.0 }));
        }
        if let (Some((api, most_us)), Packet::Message(sent)) = (self.jittered, &packet)
            && !message::frames(sent, FrameKind::Request, api).is_empty()
        {
            at_us += core.draw(0, most_us);
        }
        state.last_us = at_us;
        state.in_flight.push_back((at_us, packet));
        state.ended = ends;
        core.after(at_us - core.now_us(), Event::Arrive { connection: id, lane });
    }

    fn delay(&self, core: &mut Core) -> Micros {
        let Delays { min_us, max_us, spikes_per_mille, spike_us } = self.delays;
        if core.chance(spikes_per_mille) {
            core.figures.fault("messages delayed");
            return core.draw(max_us, max_us + spike_us);
        }
        core.draw(min_us, max_us)
    }

    /// Returns the packet that arrives now. There may be none, because a break can drop or delay
    /// the packet of an event.
    pub fn arrive(&mut self, core: &mut Core, id: ConnectionId, lane: usize) -> Option<Delivery> {
        let connection = self.connections.get_mut(&id)?;
        let (from, to) = (connection.ends[lane], connection.ends[1 - lane]);
        let (at_us, _) = connection.lanes[lane].in_flight.front()?;
        if *at_us > core.now_us() {
            return None;
        }
        let (_, packet) = connection.lanes[lane].in_flight.pop_front()?;
        match packet {
            Packet::Open => {
                let Address::Node { node, incarnation } = to else { return None };
                if self.listening.get(&node) != Some(&incarnation) {
                    self.break_lane(core, id, 0, 0);
                    self.break_lane(core, id, 1, 0);
                    return None;
                }
                connection.accepted = true;
                self.push(core, id, 1, Packet::Accepted);
            }
            Packet::Closed => {
                // This end does not close explicitly, so the other direction is broken for it.
                self.break_lane(core, id, 1 - lane, 0);
                self.forget_ended(id);
            }
            Packet::Accepted | Packet::Message(_) => {}
        }
        Some(Delivery { connection: id, from, to, packet })
    }

    /// Fails a connection attempt that has not been accepted in time.
    pub fn dial_timeout(&mut self, core: &mut Core, id: ConnectionId) {
        let Some(connection) = self.connections.get(&id) else { return };
        if !connection.accepted {
            self.break_lane(core, id, 0, 0);
            self.break_lane(core, id, 1, 0);
        }
    }

    /// Breaks a connection if this direction has been blocked ever since `since_us`.
    pub fn unacknowledged(
        &mut self,
        core: &mut Core,
        id: ConnectionId,
        lane: usize,
        since_us: Micros,
    ) {
        let Some(connection) = self.connections.get(&id) else { return };
        let state = &connection.lanes[lane];
        if !state.held.is_empty() && state.held_since_us == since_us {
            // The sender times out now. The receiver cannot be told, and notices only later.
            self.break_lane(core, id, 1 - lane, 0);
            let notices_us = core.draw(SECOND / 2, 5 * SECOND);
            self.break_lane(core, id, lane, notices_us);
        }
    }

    fn forget_ended(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get(&id) else { return };
        if connection.lanes.iter().all(|lane| lane.ended && lane.in_flight.is_empty()) {
            self.connections.remove(&id);
        }
    }

    /// The connections that are open in both directions.
    pub fn open_connections(&self) -> Vec<ConnectionId> {
        let open = |connection: &Connection| connection.lanes.iter().all(|lane| !lane.ended);
        self.connections
            .iter()
            .filter(|(_, connection)| open(connection))
            .map(|(id, _)| *id)
            .collect()
    }

    /// The number of packets in transit, which L12 limits.
    pub fn in_flight(&self) -> usize {
        let lanes = self.connections.values().flat_map(|connection| &connection.lanes);
        lanes.map(|lane| lane.in_flight.len() + lane.held.len()).sum()
    }
}

/// Draws how long after a break the last packets arrive. Sometimes that is after the packets of a
/// newer connection.
fn lateness(core: &mut Core) -> Micros {
    if core.chance(300) { core.draw(0, 3 * SECOND) } else { core.draw(0, LATE_US) }
}
