//! One process of a node: carries the broker's messages, supplies its clock, and decides its fsync
//! latency and metadata delay.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_broker::{
    server::ServerError,
    simulation::{Dial, Output, SimBroker, SimBrokerConfig},
};
use tidemark_controller::{FeatureLevel, Image, IncarnationId};
use tidemark_protocol::{api::Api, frame::FrameKind, messages::VoterId};
use tidemark_storage::DataDirIdentity;

use super::{
    Input, Io, Node, NodeTimer, draw_id,
    served::Served,
    settings::{limits, settings},
};
use crate::sim::{
    calls::OPERATOR,
    client::user_name,
    core::{MS, Micros, SECOND},
    hosts::Hosts,
    message::{Message, frames},
    network::{Address, ConnectionId, Delivery, Packet},
    shape::FaultClass,
    world::{ADMIN, EPOCH_MS},
};

/// The longest that a flush of metadata takes, unless it stalls.
const METADATA_FLUSH_US: Micros = 20 * MS;
/// The minimum length of a stall. It is long enough for the broker to resend its controller's last
/// messages.
const STALL_US: Micros = 130 * MS;

/// A period in which fsyncs take very long.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskStall {
    pub until_us: Micros,
    /// How long each one takes, unless the period ends before.
    pub each_us: Micros,
    /// Whether the controller's log is affected too.
    pub has_metadata: bool,
}

impl DiskStall {
    fn delay_us(self, io: &Io<'_>) -> Micros {
        self.until_us.saturating_sub(io.core.now_us()).min(self.each_us)
    }

    fn metadata_delay_us(self, io: &Io<'_>) -> Option<Micros> {
        Some(self.delay_us(io)).filter(|us| *us > 0 && self.has_metadata)
    }
}

/// The limited bandwidth of a disk, which serves writes in their order.
#[derive(Clone, Copy, Debug)]
pub struct Bandwidth {
    bytes_per_second: u64,
    busy_until_us: Micros,
}

impl Bandwidth {
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, busy_until_us: 0 }
    }

    /// Queues a write, and returns the time until its end.
    fn write(&mut self, bytes: u64, io: &Io<'_>) -> Micros {
        let now_us = io.core.now_us();
        self.busy_until_us =
            self.busy_until_us.max(now_us) + bytes * SECOND / self.bytes_per_second;
        self.busy_until_us - now_us
    }
}

/// A running process.
#[derive(Debug)]
pub struct Process {
    pub broker: SimBroker,
    /// The highest feature level that it supports.
    pub level: FeatureLevel,
    started_ms: u64,
    pub wall_skew_ms: i64,
    pub disk_stall: DiskStall,
    pub bandwidth: Option<Bandwidth>,
    /// When the timer for the shards and the controller expires.
    wake_at_us: Micros,
    dialling: BTreeMap<ConnectionId, Dial>,
    /// The last message of each connection.
    last_sent: BTreeMap<ConnectionId, Message>,
    is_image_due: bool,
    /// The broker gets no new metadata before this time.
    pub held_until_us: Micros,
    /// The index of the last metadata image that was passed to the oracles.
    followed_index: u64,
    pub served: Served,
    /// Each download from the bucket holds a clone.
    downloads: Arc<()>,
}

impl Process {
    /// Starts a process. `voters` are the cluster's initial voters, if this node is one of them.
    pub(super) fn start(
        node: &Node,
        voters: Option<Vec<VoterId>>,
        io: &mut Io<'_>,
    ) -> Result<Self, ServerError> {
        let mut config = SimBrokerConfig {
            settings: settings(node, io),
            identity: DataDirIdentity {
                cluster_id: node.cluster_id.to_owned(),
                node_id: node.id,
                directory_id: node.directory.0,
            },
            incarnation: IncarnationId(draw_id(io.core)),
            voters,
            first_records: io.shape.levels.first_records(),
            level: node.level,
            bucket: None,
            queue_max: io.shape.queue_max,
            limits: limits(io.shape, io.core.random.next_u64()),
            alarm: io.core.timers.alarm((node.id, node.incarnation)),
        };
        let downloads = Arc::new(());
        config.bucket = io
            .shape
            .bucket
            .and_then(|it| it.open(node, config.limits.seed, Arc::clone(&downloads)));
        let mut process = Self {
            broker: SimBroker::start(&node.disk, config)?,
            downloads,
            level: node.level,
            started_ms: io.core.now_ms(),
            wall_skew_ms: node.wall_skew_ms,
            disk_stall: DiskStall::default(),
            bandwidth: None,
            wake_at_us: Micros::MAX,
            dialling: BTreeMap::new(),
            last_sent: BTreeMap::new(),
            is_image_due: false,
            held_until_us: 0,
            followed_index: 0,
            served: Served::default(),
        };
        process.handle(Input::Timer(NodeTimer::Wake), io);
        Ok(process)
    }

    /// Handles an input, runs the broker, and carries out its outputs.
    pub(super) fn handle(&mut self, input: Input, io: &mut Io<'_>) {
        let now_ms = io.core.now_ms();
        let wall_ms =
            i64::try_from(EPOCH_MS + now_ms).expect("the time fits in an i64") + self.wall_skew_ms;
        self.broker.set_time(now_ms - self.started_ms, wall_ms, io.core.now_us());
        self.broker.set_push_bytes_max(io.shape.push_bytes);
        io.disk.set_time(wall_ms.unsigned_abs());
        match input {
            Input::Delivery(delivery) => {
                let is_produce = self.deliver(delivery, &io.net.hosts);
                if is_produce && io.core.chance(500) {
                    // The delay lets requests queue up, as when a connection reads several at once.
                    // The shard then appends them as a group.
                    return io.timer(2 * MS, NodeTimer::Wake);
                }
            }
            Input::Timer(NodeTimer::Wake) => {}
            Input::Timer(NodeTimer::Flush(flush)) => self.broker.flush(flush),
            Input::Timer(NodeTimer::FlushMetadata) => self.broker.flush_metadata(),
            Input::Timer(NodeTimer::Image) => {
                self.is_image_due = false;
                self.broker.deliver_metadata();
            }
        }
        self.run(io);
        if self.broker.has_new_metadata() {
            self.delay_metadata(io);
        }
        self.wake_in_time(io);
    }

    /// The metadata that the broker's partitions match, if it is newer than at the last call.
    pub fn newly_followed(&mut self) -> Option<Arc<Image>> {
        let index = self.broker.assigned_index();
        let is_new = std::mem::replace(&mut self.followed_index, index) != index;
        is_new.then(|| {
            self.broker.forget_removed();
            let image = self.broker.image();
            assert_eq!(image.metadata_index(), index, "a simulated disk follows metadata at once");
            image
        })
    }

    pub fn is_downloading(&self) -> bool {
        // The process and its bucket each hold one reference, so any further one is a download.
        Arc::strong_count(&self.downloads) > 2
    }

    /// Breaks the connection over which the broker sends its heartbeats.
    pub fn lose_session(&mut self, io: &mut Io<'_>) {
        for (connection, message) in &self.last_sent {
            if !frames(message, FrameKind::Request, Api::Heartbeat).is_empty() {
                io.net.reset(io.core, *connection);
            }
        }
    }

    /// Passes a packet to the broker. Returns whether it has a produce request.
    fn deliver(
        &mut self,
        Delivery { connection, from, to, packet }: Delivery,
        hosts: &Hosts,
    ) -> bool {
        let mut is_produce = false;
        match (packet, from) {
            (Packet::Open, Address::Node { node, .. }) => {
                self.broker.accept_node_from(connection, node, hosts.ip(node));
            }
            // Administrative commands normally reach the controller through a broker, so these
            // clients connect as nodes.
            (Packet::Open, Address::Client(id @ (ADMIN | OPERATOR))) => {
                self.broker.accept_node(connection, id);
            }
            (Packet::Open, Address::Client(id)) => {
                self.served.opened(connection);
                self.broker.accept_client(connection, &user_name(id));
            }
            // After a change of addresses a process can dial itself, and may have closed the other end already.
            (Packet::Accepted, _) if from == to && !self.dialling.contains_key(&connection) => {}
            (Packet::Accepted, _) => {
                let dial = self.dialling.remove(&connection).expect("this process has dialled");
                self.broker.connected(connection, dial);
            }
            (Packet::Message(message), from) => {
                if let Address::Client(id) = from {
                    is_produce = self.served.asked(connection, id, &message, &self.broker);
                }
                self.broker.received(connection, message);
            }
            (Packet::Closed, _) => self.closed(connection),
        }
        is_produce
    }

    fn closed(&mut self, connection: ConnectionId) {
        self.dialling.remove(&connection);
        self.last_sent.remove(&connection);
        self.served.closed(connection);
        self.broker.closed(connection);
    }

    fn run(&mut self, io: &mut Io<'_>) {
        let stored = |it: &SimBroker| it.quorum().map(|it| (it.term, it.log_end_index));
        let before = self.disk_stall.metadata_delay_us(io).and_then(|_| stored(&self.broker));
        let mut outputs = self.broker.run();
        // A follower stores entries and votes within its step, so the stall can only follow it.
        if before.is_some()
            && before != stored(&self.broker)
            && !outputs.iter().any(|it| matches!(it, Output::FlushMetadata))
        {
            self.broker.block_controller();
            outputs.push(Output::FlushMetadata);
        }
        // A flush of metadata may run the broker again. It goes last, so that the new messages do
        // not overtake these.
        outputs.sort_by_key(|output| matches!(output, Output::FlushMetadata));
        for output in outputs {
            self.carry_out(output, io);
        }
    }

    fn carry_out(&mut self, output: Output, io: &mut Io<'_>) {
        match output {
            Output::Dial(target, dial) => {
                let node = io.net.hosts.resolve(target);
                self.dialling.insert(io.net.dial(io.core, io.address, node), dial);
            }
            Output::Send(connection, message) => {
                self.served.on_response(connection, &message, &self.broker);
                self.last_sent.insert(connection, message.clone());
                io.net.send(io.core, connection, io.address, message);
            }
            Output::Close(connection) => {
                self.closed(connection);
                io.net.close(io.core, connection, io.address);
            }
            Output::Flush { id, bytes } => {
                let written_us = self.bandwidth.as_mut().map_or(0, |it| it.write(bytes, io));
                let takes_us = io.flush_takes_us() + self.disk_stall.delay_us(io) + written_us;
                io.timer(takes_us, NodeTimer::Flush(id));
            }
            Output::FlushMetadata => self.flush_metadata(io),
        }
    }

    /// Most steps of a controller only send messages, so most flushes complete immediately however
    /// slow the disk is.
    fn flush_metadata(&mut self, io: &mut Io<'_>) {
        if let Some(delay_us) = self.disk_stall.metadata_delay_us(io) {
            io.timer(delay_us, NodeTimer::FlushMetadata);
        } else if io.core.chance(io.shape.stalls_per_mille) {
            io.core.figures.fault("controller stalled");
            let takes_us = STALL_US + io.flush_takes_us();
            io.timer(takes_us, NodeTimer::FlushMetadata);
        } else if io.core.chance(300) {
            let takes_us = io.flush_takes_us().min(METADATA_FLUSH_US);
            io.timer(takes_us, NodeTimer::FlushMetadata);
        } else {
            self.broker.flush_metadata();
            self.run(io);
        }
    }

    /// Schedules the delivery of new metadata to the broker. Changes that arrive in the meantime
    /// are delivered with it.
    fn delay_metadata(&mut self, io: &mut Io<'_>) {
        if std::mem::replace(&mut self.is_image_due, true) {
            return io.core.figures.fault("metadata coalesced");
        }
        let lags = io.shape.has(FaultClass::MetadataLag) && io.core.chance(200);
        if lags {
            io.core.figures.fault("metadata delayed");
        }
        let lag_us = io.core.draw(0, if lags { io.shape.metadata_lag_us } else { MS });
        let held_us = self.held_until_us.saturating_sub(io.core.now_us());
        io.timer(lag_us.max(held_us), NodeTimer::Image);
    }

    fn wake_in_time(&mut self, io: &mut Io<'_>) {
        let now_us = io.core.now_us();
        let Some(wake_in) = self.broker.wake_in() else { return };
        let in_ms = u64::try_from(wake_in.as_millis()).expect("shards wake often");
        // The broker's clock has a resolution of one millisecond, so an earlier wake-up would find
        // nothing due.
        let at_us = (io.core.now_ms() + in_ms.max(1)) * MS;
        if at_us < self.wake_at_us || self.wake_at_us <= now_us {
            self.wake_at_us = at_us;
            io.timer(at_us - now_us, NodeTimer::Wake);
        }
    }
}
