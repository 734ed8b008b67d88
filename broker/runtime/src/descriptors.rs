//! Divides the process's file descriptors.
//!
//! Invariant: the shares leave some over for state files, the journal and outgoing connections. So connections
//! never take the descriptors that logs need.

use rustix::process::{Resource, getrlimit};

/// Each open segment also has a mapping, of which Linux allows 65,530 by default.
const SEGMENTS_MAX: u64 = 24_000;
const NODES_MAX: u64 = 256;
const MONITORING_MAX: u64 = 256;
const PRODUCER_THREADS_MAX: u64 = 40;
const OTHERS_MAX: u64 = 512;

/// The most descriptors for each purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    pub segments: u64,
    /// Deleted files that wait to be closed off the hot path.
    pub deleted: u64,
    /// The threads that busy producers get.
    pub producer_threads: u64,
    /// Connections of the data ports. `max_connections` may allow fewer.
    pub clients: u64,
    /// Further connections that only other nodes may use.
    pub nodes: u64,
    /// Connections of the monitoring port.
    pub monitoring: u64,
}

impl Shares {
    /// The shares of the current limit, which an operator can change while the process runs.
    pub fn current() -> Self {
        Self::of(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }

    /// Raises the share of nodes to what a large cluster needs, by at most half of that of clients.
    #[must_use]
    pub fn with_nodes(self, needed: u64) -> Self {
        let moved = needed.saturating_sub(self.nodes).min(self.clients / 2);
        Self { clients: self.clients - moved, nodes: self.nodes + moved, ..self }
    }

    fn of(limit: u64) -> Self {
        let segments = SEGMENTS_MAX.min(limit / 2);
        let nodes = NODES_MAX.min(limit / 32);
        let monitoring = MONITORING_MAX.min(limit / 32);
        let optional = segments / 8;
        let producer_threads = PRODUCER_THREADS_MAX.min(optional / 4);
        let deleted = optional - producer_threads;
        let clients = limit - segments - optional - nodes - monitoring - OTHERS_MAX.min(limit / 8);
        Self { segments, deleted, producer_threads, clients, nodes, monitoring }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_limits_are_divided() {
        assert_eq!(
            Shares::of(1024),
            Shares {
                segments: 512,
                deleted: 48,
                producer_threads: 16,
                clients: 256,
                nodes: 32,
                monitoring: 32
            }
        );
        let divided = [20, 96, 900].map(|needed| Shares::of(1024).with_nodes(needed));
        assert_eq!(divided.map(|it| (it.clients, it.nodes)), [(256, 32), (192, 96), (128, 160)]);
        let large = Shares {
            segments: 24_000,
            deleted: 2_960,
            producer_threads: 40,
            clients: 37_512,
            nodes: 256,
            monitoring: 256,
        };
        assert_eq!(Shares::of(65_536), large);
    }
}
