//! A simulated node: a disk, and the successive processes that run on it.
//!
//! A paused node receives nothing. Its input is queued, and delivered in order when it resumes.

mod process;
mod served;
mod settings;

use std::{collections::VecDeque, path::Path};

use tidemark_broker::{server::ServerError, simulation::FlushId};
use tidemark_controller::{FeatureLevel, QuorumStatus};
use tidemark_protocol::{DirectoryId, NodeId, messages::VoterId};
use tidemark_storage::disk::{Disk as _, FaultCounts, SimDisk};

pub use self::process::{Bandwidth, DiskStall, Process};
use super::{
    bucket::{CLUSTER_ID, store::SimStore},
    core::{Core, Event, Micros},
    network::{Address, Delivery, Ending, Network},
    shape::Shape,
};

/// The data directory of every node.
pub const ROOT: &str = "/data";

/// A timer that a process sets.
#[derive(Debug)]
pub enum NodeTimer {
    /// Tasks, shards or the controller have work that is due.
    Wake,
    /// The latency of a log's flush has elapsed, so the flush is performed.
    Flush(FlushId),
    /// The latency of a flush of the metadata log has elapsed.
    FlushMetadata,
    /// The newest metadata image reaches the broker.
    Image,
}

/// An input to a process.
#[derive(Debug)]
pub enum Input {
    Delivery(Delivery),
    Timer(NodeTimer),
}

/// A node, which keeps its disk across restarts.
#[derive(Debug)]
pub struct Node {
    pub id: NodeId,
    pub cluster_id: &'static str,
    pub disk: SimDisk,
    /// The object store, in a run that has one.
    pub store: Option<SimStore>,
    pub directory: DirectoryId,
    /// The number of the current or last process, counting from 1.
    pub incarnation: u64,
    /// Whether its last process ended with a clean shutdown.
    pub has_stopped: bool,
    /// How many power losses have changed the `vote` file, whose end mark is not fsynced.
    pub lost_end_marks: u64,
    /// How far its wall clock is ahead of simulated time.
    pub wall_skew_ms: i64,
    /// The feature level that its next process supports.
    pub level: FeatureLevel,
    process: Option<Box<Process>>,
    paused: bool,
    backlog: VecDeque<Input>,
    /// The longest time that a flush takes.
    pub flush_us: Micros,
    /// The disk faults that have already been added to the statistics.
    fault_counts: FaultCounts,
    refused: u64,
}

/// The parts of the simulation that a process uses.
pub struct Io<'a> {
    pub core: &'a mut Core,
    pub net: &'a mut Network,
    pub shape: &'a Shape,
    pub address: Address,
    disk: &'a SimDisk,
    flush_us: Micros,
}

impl Io<'_> {
    pub fn timer(&mut self, delay_us: Micros, timer: NodeTimer) {
        let Address::Node { node, incarnation } = self.address else {
            unreachable!("a process has a node's address")
        };
        self.core.after(delay_us, Event::Node { node, incarnation, timer });
    }

    /// Draws the latency of a flush.
    pub fn flush_takes_us(&mut self) -> Micros {
        self.core.draw(20, self.flush_us.max(21))
    }
}

impl Node {
    pub fn new(id: NodeId, core: &mut Core, flush_us: Micros) -> Self {
        let disk = SimDisk::new(core.random.next_u64());
        Self {
            id,
            cluster_id: CLUSTER_ID,
            disk,
            store: None,
            directory: DirectoryId(draw_id(core)),
            incarnation: 0,
            has_stopped: false,
            wall_skew_ms: 0,
            level: FeatureLevel::LATEST,
            process: None,
            paused: false,
            backlog: VecDeque::new(),
            flush_us,
            lost_end_marks: 0,
            fault_counts: FaultCounts::default(),
            refused: 0,
        }
    }

    pub fn voter(&self) -> VoterId {
        VoterId { node: self.id, directory: self.directory }
    }

    /// Whether its controller is one of these voters. A controller that has lost its metadata has a
    /// new voter id.
    pub fn is_among(&self, status: &QuorumStatus) -> bool {
        let own = self.process().and_then(|process| process.broker.quorum());
        own.is_some_and(|own| status.voters.iter().any(|voter| voter.id == own.me))
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub fn is_paused(&self) -> bool {
        self.paused
    }

    pub fn process(&self) -> Option<&Process> {
        self.process.as_deref()
    }

    pub fn process_mut(&mut self) -> Option<&mut Process> {
        self.process.as_deref_mut()
    }

    /// Starts a process. If the start fails, for example on a damaged or stopped disk, the node
    /// stays down.
    pub fn start(
        &mut self,
        core: &mut Core,
        net: &mut Network,
        shape: &Shape,
        voters: Option<Vec<VoterId>>,
    ) -> Result<(), ServerError> {
        assert!(!self.is_up(), "a node runs one process at a time");
        self.incarnation += 1;
        self.has_stopped = false;
        if core.chance(300) {
            // Other programs may have evicted the logs from the page cache between two processes.
            self.disk.evict();
        }
        let address = Address::Node { node: self.id, incarnation: self.incarnation };
        net.listen(self.id, self.incarnation);
        let flush_us = self.flush_us;
        let mut io = Io { core, net, shape, address, disk: &self.disk, flush_us };
        match Process::start(self, voters, &mut io) {
            Ok(process) => {
                core.figures.happened("starts");
                self.process = Some(Box::new(process));
                Ok(())
            }
            Err(error) => {
                net.process_ended(core, self.id, self.incarnation, Ending::Process);
                Err(error)
            }
        }
    }

    /// Passes an input to the process, or queues it while the node is paused.
    pub fn receive(&mut self, input: Input, core: &mut Core, net: &mut Network, shape: &Shape) {
        if self.paused {
            self.backlog.push_back(input);
            return;
        }
        self.act(core, net, shape, |process, io| process.handle(input, io));
    }

    /// Calls `act` on the process, if there is one.
    pub fn act(
        &mut self,
        core: &mut Core,
        net: &mut Network,
        shape: &Shape,
        act: impl FnOnce(&mut Process, &mut Io<'_>),
    ) {
        let Some(process) = &mut self.process else { return };
        let address = Address::Node { node: self.id, incarnation: self.incarnation };
        let mut io = Io { core, net, shape, address, disk: &self.disk, flush_us: self.flush_us };
        act(process, &mut io);
    }

    /// Kills the process. The page cache survives.
    pub fn crash(&mut self, core: &mut Core, net: &mut Network) {
        self.end(core, net, Ending::Process);
        self.disk.crash();
    }

    /// Cuts the power.
    pub fn lose_power(&mut self, core: &mut Core, net: &mut Network) {
        self.end(core, net, Ending::Host);
        let vote = root().join("metadata/vote");
        let before = self.disk.content(&vote);
        self.disk.power_loss();
        self.lost_end_marks += u64::from(self.disk.content(&vote) != before);
    }

    /// Adds the disk's faults since the last call to the statistics. Returns whether a flush has
    /// failed.
    pub fn count_faults(&mut self, core: &mut Core) -> bool {
        let refused = self.disk.refused();
        if refused > self.refused {
            core.figures.fault_times("renames, deletions or syncs refused", refused - self.refused);
            self.refused = refused;
        }
        let (before, now) = (self.fault_counts, self.disk.fault_counts());
        if before == now {
            return false;
        }
        self.fault_counts = now;
        for (what, times) in [
            ("syncs failed", now.failed_syncs - before.failed_syncs),
            ("operations refused by a full disk", now.refused_full - before.refused_full),
            ("pages lost", now.lost_pages - before.lost_pages),
            ("pages torn", now.torn_pages - before.torn_pages),
        ] {
            core.figures.fault_times(what, times);
        }
        now.failed_syncs > before.failed_syncs
    }

    /// Puts an empty disk in place of the old one.
    pub fn wipe(&mut self, core: &mut Core) {
        let disk = SimDisk::new(core.random.next_u64());
        self.mount(disk, DirectoryId(draw_id(core)), core);
    }

    /// Puts a disk with this directory in place of the old one.
    pub fn mount(&mut self, disk: SimDisk, directory: DirectoryId, core: &mut Core) {
        assert!(!self.is_up(), "a disk is replaced while no process uses it");
        self.count_faults(core);
        (self.fault_counts, self.refused) = (disk.fault_counts(), disk.refused());
        (self.disk, self.directory, self.has_stopped) = (disk, directory, false);
    }

    /// Removes a process that has exited by itself.
    pub fn reap(&mut self, core: &mut Core, net: &mut Network) {
        let epoch = self.process().and_then(|process| process.broker.broker_epoch());
        self.crash(core, net);
        // The clean shutdown marker is written after every log is closed. It counts as soon as it
        // exists, even if its own flush fails.
        let is_marked = self.disk.exists(&root().join("clean")).unwrap_or(false);
        self.has_stopped = epoch.is_some() && is_marked;
    }

    fn end(&mut self, core: &mut Core, net: &mut Network, ending: Ending) {
        let was_up = self.is_up();
        // The process must be dropped before the disk invalidates its file handles.
        self.process = None;
        self.paused = false;
        self.backlog.clear();
        if was_up {
            net.process_ended(core, self.id, self.incarnation, ending);
        }
    }

    pub fn pause(&mut self) {
        self.paused = true;
    }

    /// Resumes the node, and returns the queued inputs for the caller to deliver.
    pub fn resume(&mut self) -> VecDeque<Input> {
        self.paused = false;
        std::mem::take(&mut self.backlog)
    }
}

fn draw_id(core: &mut Core) -> [u8; 16] {
    let halves = [core.random.next_u64().to_be_bytes(), core.random.next_u64().to_be_bytes()];
    halves.concat().try_into().expect("two u64s have 16 bytes")
}

/// The data directory of every node.
pub fn root() -> &'static Path {
    Path::new(ROOT)
}
