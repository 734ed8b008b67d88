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

pub use self::process::Process;
use super::{
    bucket::{CLUSTER_ID, store::SimStore},
    core::{Core, Event, Micros},
    network::{Address, Delivery, Ending, Network},
    shape::Shape,
};

/// Where a node keeps everything.
pub const ROOT: &str = "/data";

/// Something a process reminds itself of.
#[derive(Debug)]
pub enum NodeTimer {
    /// Tasks, shards or the controller have something to do.
    Wake,
    /// A flush of a log has come so far that it can be run.
    Flush(FlushId),
    /// The same for the controller's log.
    FlushMetadata,
    /// The newest image has arrived at the broker.
    Image,
}

/// Something that comes to a process from outside.
#[derive(Debug)]
pub enum Input {
    Delivery(Delivery),
    Timer(NodeTimer),
}

/// One node.
#[derive(Debug)]
pub struct Node {
    pub id: NodeId,
    pub cluster_id: &'static str,
    pub disk: SimDisk,
    /// The object store, in a run that has one.
    pub store: Option<SimStore>,
    pub directory: DirectoryId,
    /// How many processes there have been: the number of the present or the last one.
    pub life: u64,
    /// Its last process ended with a clean shutdown.
    pub has_stopped: bool,
    /// Milliseconds its wall clock is ahead of simulated time.
    pub wall_skew_ms: i64,
    /// The feature level that its next process supports.
    pub level: FeatureLevel,
    process: Option<Box<Process>>,
    paused: bool,
    backlog: VecDeque<Input>,
    /// How long a flush takes, at most.
    pub flush_us: Micros,
    /// Those of its disk that are counted already.
    fault_counts: FaultCounts,
}

/// What a process acts through.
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
        let Address::Node { node, life } = self.address else {
            unreachable!("a process is a node's")
        };
        self.core.after(delay_us, Event::Node { node, life, timer });
    }

    /// How long a flush takes this time.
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
            life: 0,
            has_stopped: false,
            wall_skew_ms: 0,
            level: FeatureLevel::LATEST,
            process: None,
            paused: false,
            backlog: VecDeque::new(),
            flush_us,
            fault_counts: FaultCounts::default(),
        }
    }

    pub fn voter(&self) -> VoterId {
        VoterId { node: self.id, directory: self.directory }
    }

    /// Whether its controller is one of these voters. One that has lost metadata has a new id.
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

    /// Starts a process. One that cannot start (a damaged disk, one that stops) leaves the node
    /// down.
    pub fn start(
        &mut self,
        core: &mut Core,
        net: &mut Network,
        shape: &Shape,
        voters: Option<Vec<VoterId>>,
    ) -> Result<(), ServerError> {
        assert!(!self.is_up(), "a node runs one process at a time");
        self.life += 1;
        self.has_stopped = false;
        if core.chance(300) {
            // Between two processes much may be read into memory that is not a log.
            self.disk.evict();
        }
        let address = Address::Node { node: self.id, life: self.life };
        net.listen(self.id, self.life);
        let flush_us = self.flush_us;
        let mut io = Io { core, net, shape, address, disk: &self.disk, flush_us };
        match Process::start(self, voters, &mut io) {
            Ok(process) => {
                core.figures.happened("starts");
                self.process = Some(Box::new(process));
                Ok(())
            }
            Err(error) => {
                net.process_ended(core, self.id, self.life, Ending::Process);
                Err(error)
            }
        }
    }

    /// Takes something in, now or when the node goes on.
    pub fn take_in(&mut self, input: Input, core: &mut Core, net: &mut Network, shape: &Shape) {
        if self.paused {
            self.backlog.push_back(input);
            return;
        }
        self.act(core, net, shape, |process, io| process.handle(input, io));
    }

    /// Has the process do something from outside.
    pub fn act(
        &mut self,
        core: &mut Core,
        net: &mut Network,
        shape: &Shape,
        act: impl FnOnce(&mut Process, &mut Io<'_>),
    ) {
        let Some(process) = &mut self.process else { return };
        let address = Address::Node { node: self.id, life: self.life };
        let mut io = Io { core, net, shape, address, disk: &self.disk, flush_us: self.flush_us };
        act(process, &mut io);
    }

    /// Kills the process. What the page cache holds stays.
    pub fn crash(&mut self, core: &mut Core, net: &mut Network) {
        self.end(core, net, Ending::Process);
        self.disk.crash();
    }

    /// Cuts the power.
    pub fn lose_power(&mut self, core: &mut Core, net: &mut Network) {
        self.end(core, net, Ending::Host);
        self.disk.power_loss();
    }

    /// Counts what has gone wrong on its disk since the last time. Says whether a flush has failed.
    pub fn count_faults(&mut self, core: &mut Core) -> bool {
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
        self.fault_counts = disk.fault_counts();
        (self.disk, self.directory, self.has_stopped) = (disk, directory, false);
    }

    /// Takes away a process that has ended by itself.
    pub fn reap(&mut self, core: &mut Core, net: &mut Network) {
        let epoch = self.process().and_then(|process| process.broker.broker_epoch());
        self.crash(core, net);
        // The mark of a clean shutdown is written when every log is closed, and counts as soon as
        // it is there: that its own flush fails takes nothing back.
        let is_marked = self.disk.exists(&root().join("clean")).unwrap_or(false);
        self.has_stopped = epoch.is_some() && is_marked;
    }

    fn end(&mut self, core: &mut Core, net: &mut Network, ending: Ending) {
        let was_up = self.is_up();
        // Before the disk forgets its handles.
        self.process = None;
        self.paused = false;
        self.backlog.clear();
        if was_up {
            net.process_ended(core, self.id, self.life, ending);
        }
    }

    pub fn pause(&mut self) {
        self.paused = true;
    }

    /// Goes on. What has come meanwhile is given back, to be taken in now.
    pub fn resume(&mut self) -> VecDeque<Input> {
        self.paused = false;
        std::mem::take(&mut self.backlog)
    }
}

fn draw_id(core: &mut Core) -> [u8; 16] {
    let halves = [core.random.next_u64().to_be_bytes(), core.random.next_u64().to_be_bytes()];
    halves.concat().try_into().expect("twice eight bytes")
}

/// Where everything of a node is.
pub fn root() -> &'static Path {
    Path::new(ROOT)
}
