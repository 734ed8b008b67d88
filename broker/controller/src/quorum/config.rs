//! A quorum's timeouts, size limits and random seed. The defaults suit a local network.

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumConfig {
    /// How often the owner sends [`crate::QuorumEvent::Tick`]; all other times are rounded to it.
    pub tick_ms: u64,
    /// How often a leader sends heartbeats.
    pub heartbeat_ms: u64,
    /// How long a follower waits for its leader before it stands for election. Each election draws
    /// a new timeout between this and twice as much. A leader that does not hear from a majority
    /// for this long steps down. Must be longer than a flush of the disk, or a slow disk causes
    /// elections. It grows up to eightfold while elections produce no stable leader.
    pub election_timeout_ms: u64,
    /// When the connection to the leader closes, followers stand for election one after the other,
    /// at this interval. Must be longer than an election, so that the first one can win.
    pub lost_leader_pause_ms: u64,
    /// Log written since the last snapshot before another one is due: bounds what a restart
    /// replays. It is multiplied for snapshots of 8 MiB and more.
    pub snapshot_every_bytes: u64,
    /// Seed of all random choices. Must differ between nodes.
    pub seed: u64,
}

impl Default for QuorumConfig {
    fn default() -> Self {
        Self {
            tick_ms: 20,
            heartbeat_ms: 60,
            election_timeout_ms: 200,
            lost_leader_pause_ms: 60,
            snapshot_every_bytes: 4 << 20,
            seed: 0,
        }
    }
}

/// Times in ticks, the library's unit. Always in the order that the library requires, whatever the
/// settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticks {
    pub heartbeat: usize,
    pub election_min: usize,
    /// Exclusive.
    pub election_max: usize,
    pub lost_leader_pause: usize,
}

impl QuorumConfig {
    pub(super) fn ticks(&self) -> Ticks {
        let ticks = |ms: u64| usize::try_from(ms / self.tick_ms.max(1)).unwrap_or(usize::MAX / 4);
        let heartbeat = ticks(self.heartbeat_ms).max(1);
        let election_min = ticks(self.election_timeout_ms).max(heartbeat + 1);
        Ticks {
            heartbeat,
            election_min,
            election_max: 2 * election_min,
            lost_leader_pause: ticks(self.lost_leader_pause_ms).max(1),
        }
    }
}
