//! Gives a busy producer a thread of its own, if its batches must reach a file before they are acknowledged.
//!
//! Network threads touch no file, so each such request would go to a shard's thread and back, which costs
//! as much as the rest of a small request. A *producer thread* serves one connection, and may block.
//!
//! # Invariants
//!
//! - A producer thread runs only produce requests. Before any other, the connection returns to the network threads.
//! - It returns with no request in flight, so a request that may block never runs on a network thread.
//! - The connection's own task stays on the network threads, and can close the socket while the disk hangs.
//! - Timers and sockets that a request creates belong to the network threads, because other tasks may share them.

use std::{io, net::Shutdown, pin::Pin, sync::Arc};

use futures_util::future::BoxFuture;
use tidemark_runtime::tasks::Tasks;
use tokio::{
    runtime::{Builder, Handle},
    sync::{Semaphore, oneshot},
};
use tokio_util::context::TokioContext;

use crate::{Closed, Connection, ProtocolHandler};

/// A producer thread needs four descriptors for its runtime, and one for a duplicate of the socket.
const DESCRIPTORS_PER_THREAD: u64 = 5;
/// A connection is busy with this many consecutive writes in one tick, which lasts at most 5 s.
const BUSY_WRITES: usize = 100;

/// Decides where a connection runs. A *write* is a produce request that needs a write to a file.
#[derive(Debug, Default)]
pub(super) struct Placement {
    /// The writes since the last tick and the last other request.
    writes: usize,
    /// Whether the last tick was busy, and only writes have followed.
    was_busy: bool,
    has_thread: bool,
}

impl Placement {
    pub(super) fn count_write(&mut self) {
        self.writes += 1;
    }

    /// The connection has another kind of request, or got no thread.
    pub(super) fn start_over(&mut self) {
        self.writes = 0;
        self.was_busy = false;
    }

    pub(super) fn tick(&mut self) {
        self.was_busy = std::mem::take(&mut self.writes) >= BUSY_WRITES;
    }

    /// Whether no request may begin until the connection is back on the network threads.
    pub(super) fn is_returning(&self) -> bool {
        self.has_thread && !self.was_busy && self.writes < BUSY_WRITES
    }

    /// Whether the connection moves now, to a producer thread or back.
    pub(super) fn moves(&self, in_flight: usize) -> bool {
        if self.has_thread {
            self.is_returning() && in_flight == 0
        } else {
            self.writes >= BUSY_WRITES.max(in_flight)
        }
    }
}

/// Starts the producer threads of a broker. Clones share the limit.
#[derive(Clone, Debug)]
pub struct ProducerThreads {
    tasks: Tasks,
    free: Arc<Semaphore>,
}

/// A thread with a runtime. Dropping this ends the thread and its task, once they no longer block.
struct ProducerThread {
    runtime: Handle,
    _running: oneshot::Sender<()>,
}

impl ProducerThreads {
    /// Allows as many producer threads as there are network threads, within the limit of
    /// `descriptors`. The requests of further producers queue up for the shards' threads, and share
    /// their hand-offs. The simulator gets no producer threads.
    pub fn new(tasks: Tasks, network_threads: u32, descriptors: u64) -> Self {
        let count = u64::from(network_threads).min(descriptors / DESCRIPTORS_PER_THREAD);
        let count = usize::try_from(count).expect("it is bounded");
        let count = if tasks.sandbox.is_some() { 0 } else { count };
        Self { tasks, free: Arc::new(Semaphore::new(count)) }
    }

    async fn start(&self) -> io::Result<ProducerThread> {
        let permit = Arc::clone(&self.free).try_acquire_owned().map_err(io::Error::other)?;
        let (started, handle) = oneshot::channel();
        let (running, dropped) = oneshot::channel();
        self.tasks.spawn_thread("producer", move || {
            let _permit = permit;
            match Builder::new_current_thread().enable_io().build() {
                Ok(runtime) => {
                    drop(started.send(Ok(runtime.handle().clone())));
                    runtime.block_on(dropped).ok();
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        let runtime = handle.await.map_err(io::Error::other)??;
        Ok(ProducerThread { runtime, _running: running })
    }
}

/// A duplicate descriptor of a socket. Dropping this while it still holds the descriptor
/// disconnects the peer.
struct Disconnector(Option<std::net::TcpStream>);

impl Drop for Disconnector {
    fn drop(&mut self) {
        // The peer may have disconnected already.
        drop(self.0.take().map(|socket| socket.shutdown(Shutdown::Both)));
    }
}

impl<D: ProtocolHandler + 'static> Connection<D> {
    /// Like [`Self::run`], but on one of `threads` while the peer is a busy producer. Dropping the
    /// future disconnects the peer, even if that thread is blocked.
    pub async fn run_with(
        mut self,
        threads: ProducerThreads,
        mut stop: BoxFuture<'static, Closed>,
    ) -> Closed {
        loop {
            if let Err(closed) = self.run_until_move(Pin::new(&mut stop)).await {
                return closed;
            }
            let prepared = threads.start().await.and_then(|thread| {
                let socket = self.stream.move_to(&thread.runtime)?;
                Ok((thread, socket))
            });
            let Ok((thread, socket)) = prepared else {
                self.placement.start_over();
                continue;
            };
            let mut disconnector = Disconnector(Some(socket));
            self.set_has_thread(true);
            let serving = async move {
                self.run_until_move(Pin::new(&mut stop)).await?;
                self.set_has_thread(false);
                self.stream.move_to(&Handle::current())?;
                Ok((self, stop))
            };
            let serving = thread.runtime.spawn(TokioContext::new(serving, Handle::current()));
            let returned = serving.await.expect("a connection does not panic");
            disconnector.0 = None;
            match returned {
                Ok(connection) => (self, stop) = connection,
                Err(closed) => return closed,
            }
        }
    }

    async fn run_until_move(
        &mut self,
        mut stop: Pin<&mut BoxFuture<'static, Closed>>,
    ) -> Result<(), Closed> {
        while !self.placement.moves(self.in_flight.len()) {
            if let Err(closed) = self.turn(stop.as_mut()).await {
                return Err(self.close(closed).await);
            }
        }
        Ok(())
    }

    fn set_has_thread(&mut self, has_thread: bool) {
        self.placement.has_thread = has_thread;
        self.handler.set_may_block(has_thread);
    }
}

#[cfg(test)]
mod tests;
