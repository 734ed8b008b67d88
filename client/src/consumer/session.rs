//! A session: a task that reads partitions from one broker until it is stopped or needs a decision.
//!
//! Both transports behave the same: they deliver batches in order, as events, within a byte window.
//! A session never retries. It reports what happened, and the consumer starts a new one.

mod fetch;
mod leader_watch;
mod push;
mod rack_watch;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use tidemark_protocol::{
    Failure, LeaderEpoch, Offset, TopicPartition,
    messages::{AbortedRecords, FetchedPartition},
};
use tokio::{sync::mpsc, task::JoinHandle};

use super::{
    config::{ConsumerConfig, Transport},
    source::Hold,
    window::{Window, WindowShare},
};
use crate::{cluster::Cluster, error::RequestError, pool::Pool, tasks};
use leader_watch::LeaderWatch;
use rack_watch::RackWatch;

/// Events that may wait for the consumer. Each holds at most one partition's share of one response.
pub(super) const EVENTS_QUEUED_MAX: usize = 64;

/// Identifies a session, so that the consumer can ignore events of sessions that it has ended.
pub(super) type SessionId = u64;

/// One partition of a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// The consumer's index of the partition.
    pub(super) slot: usize,
    pub(super) partition: TopicPartition,
    pub(super) epoch: LeaderEpoch,
    pub(super) offset: Offset,
    /// Whether the session's broker is a follower of the partition.
    pub(super) is_follower: bool,
    pub(super) hold: Hold,
}

/// One partition's share of one response.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) payload: Bytes,
    pub(super) high_watermark: Offset,
    /// Records of aborted transactions, to be left out.
    pub(super) aborted: Vec<AbortedRecords>,
}

/// What a session reports.
#[derive(Debug)]
pub(super) enum Event {
    /// Whole batches, in order. None if only the high watermark has moved.
    Batches { slot: usize, batches: Received, held: WindowShare },
    /// Reading this partition has failed. The session continues without it.
    PartitionFailed { slot: usize, failure: Failure },
    /// The session has ended.
    Ended(RequestError),
    /// One of its partitions should be read from another broker. The session continues.
    Outdated,
}

/// Handle of a running session. Dropping it ends the session.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: SessionId,
    task: JoinHandle<()>,
}

/// The state of a session's task.
struct Worker {
    id: SessionId,
    address: Arc<str>,
    cluster: Arc<Cluster>,
    pool: Arc<Pool>,
    config: Arc<ConsumerConfig>,
    rack: Option<Arc<str>>,
    window: Arc<Window>,
    window_bytes: u32,
    events: mpsc::Sender<(SessionId, Event)>,
    readings: Vec<Reading>,
    /// Set with every sign that the broker still leads: data or an error.
    had_activity: Arc<AtomicBool>,
}

/// The consumer was dropped, or has ended this session.
struct Stopped;

/// Why a session's loop ends.
enum End {
    Stopped,
    Error(RequestError),
}

/// What the sessions of a consumer have in common.
#[derive(Debug)]
pub(super) struct Starter {
    pub(super) cluster: Arc<Cluster>,
    pub(super) pool: Arc<Pool>,
    pub(super) config: Arc<ConsumerConfig>,
    pub(super) rack: Option<Arc<str>>,
    pub(super) events: mpsc::Sender<(SessionId, Event)>,
}

impl Starter {
    /// Starts reading from the broker at `address`, at most `window_bytes` ahead.
    pub(super) fn start(
        &self,
        id: SessionId,
        address: &Arc<str>,
        window_bytes: u32,
        readings: Vec<Reading>,
    ) -> Session {
        let worker = Worker {
            id,
            address: address.clone(),
            cluster: self.cluster.clone(),
            pool: self.pool.clone(),
            config: self.config.clone(),
            rack: self.rack.clone(),
            window: Arc::new(Window::new(window_bytes as usize)),
            window_bytes,
            events: self.events.clone(),
            readings,
            had_activity: Arc::default(),
        };
        Session { id, task: tasks::spawn("consumer-session", address, worker.run()) }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Worker {
    async fn run(mut self) {
        let leader_watch = LeaderWatch::new(&self);
        let rack_watch = RackWatch::new(&self);
        let reading = async {
            match self.config.transport {
                Transport::Push => self.push().await,
                Transport::Fetch => self.fetch().await,
            }
        };
        let end = tokio::select! {
            biased;
            end = reading => end,
            error = leader_watch.leaders_moved() => Err(End::Error(error)),
            never = rack_watch.run() => match never {},
        };
        if let Err(End::Error(error)) = end {
            // If the consumer no longer listens, it does not need the error.
            drop(self.send(Event::Ended(error)).await);
        }
    }

    async fn send(&self, event: Event) -> Result<(), Stopped> {
        // An answer without data is no sign: a leader that is cut off from the cluster sends those,
        // too.
        if !matches!(&event, Event::Batches { batches, .. } if batches.payload.is_empty()) {
            self.had_activity.store(true, Ordering::Relaxed);
        }
        self.events.send((self.id, event)).await.map_err(|_| Stopped)
    }

    /// Reports what arrived for one partition.
    async fn deliver(
        &self,
        slot: usize,
        outcome: Result<FetchedPartition, Failure>,
        payload: Bytes,
    ) -> Result<(), Stopped> {
        let event = match outcome {
            Ok(fetched) => {
                let held = self.window.hold(payload.len());
                let high_watermark = fetched.high_watermark;
                let aborted = fetched.stable.map_or(Vec::new(), |stable| stable.aborted);
                let batches = Received { payload, high_watermark, aborted };
                Event::Batches { slot, batches, held }
            }
            Err(failure) => Event::PartitionFailed { slot, failure },
        };
        self.send(event).await
    }

    fn slots(&self) -> HashMap<TopicPartition, usize> {
        self.readings.iter().map(|reading| (reading.partition, reading.slot)).collect()
    }

    fn protocol_error(&self, detail: &str) -> End {
        End::Error(RequestError::Protocol { address: self.address.clone(), detail: detail.into() })
    }
}

impl From<Stopped> for End {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

impl From<RequestError> for End {
    fn from(error: RequestError) -> Self {
        Self::Error(error)
    }
}

impl From<crate::error::ConnectError> for End {
    fn from(error: crate::error::ConnectError) -> Self {
        Self::Error(error.into())
    }
}
