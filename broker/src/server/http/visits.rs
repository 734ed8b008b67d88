//! The HTTP port's connection limit and idle timeout.
//!
//! At the limit, a new connection evicts the one that has been idle longest, so that health probes
//! succeed no matter how many other connections are open.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Fuse},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, sleep_until},
};

use crate::process::tasks::Shutdown;

/// Most connections. As many again may be closing.
const VISITS_MAX: usize = 256;
/// Longest wait for the whole head of a request, and for a caller that does not read its answer. Prometheus keeps its
/// connection from one scrape to the next, which mostly is a minute.
const SILENCE_MAX: Duration = Duration::from_secs(90);
/// Between two log lines about too many connections.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The open connections.
#[derive(Clone, Debug, Default)]
pub(super) struct Visits(Arc<Mutex<Open>>);

#[derive(Debug, Default)]
struct Open {
    visits: Vec<Arc<Visit>>,
    /// When the log last had that there are too many.
    said_at: Option<Instant>,
}

/// One connection.
#[derive(Debug)]
pub(super) struct Visit {
    leave: Shutdown,
    pace: Mutex<Pace>,
}

#[derive(Clone, Copy, Debug)]
struct Pace {
    /// Requests whose head has been read, and that have no answer yet.
    requests: usize,
    silent_since: Instant,
}

/// The place of a connection, which ends with it.
#[derive(Debug)]
pub(super) struct Place {
    visits: Visits,
    pub(super) visit: Arc<Visit>,
}

/// A request in progress.
#[derive(Debug)]
pub(super) struct InProgress<'a>(&'a Visit);

/// A connection that fails when it has been silent for too long, or has to make room.
pub(super) struct Timed<S> {
    socket: S,
    place: Place,
    over: Fuse<BoxFuture<'static, ()>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Visits {
    /// Takes a place for a new connection. `None`: too many are closing.
    pub(super) fn enter(&self) -> Option<Place> {
        let mut open = lock(&self.0);
        if open.visits.len() >= 2 * VISITS_MAX {
            return None;
        }
        let staying = || open.visits.iter().filter(|visit| !visit.leave.has_started());
        if staying().count() >= VISITS_MAX {
            let order = |visit: &&Arc<Visit>| {
                let pace = lock(&visit.pace);
                (pace.requests, pace.silent_since)
            };
            let longest = staying().min_by_key(order).expect("there are some");
            longest.leave.start();
            if open.said_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                open.said_at = Some(Instant::now());
                tracing::warn!(
                    "the HTTP port has {VISITS_MAX} connections; each new one closes the one \
                     that has been idle longest"
                );
            }
        }
        let visit = Arc::new(Visit::new());
        open.visits.push(Arc::clone(&visit));
        Some(Place { visits: self.clone(), visit })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        lock(&self.visits.0).visits.retain(|visit| !Arc::ptr_eq(visit, &self.visit));
    }
}

impl Visit {
    pub(super) fn new() -> Self {
        let pace = Pace { requests: 0, silent_since: Instant::now() };
        Self { leave: Shutdown::new(), pace: Mutex::new(pace) }
    }

    /// Begins a request, whose head has been read.
    pub(super) fn request(&self) -> InProgress<'_> {
        lock(&self.pace).requests += 1;
        InProgress(self)
    }

    /// Runs `work` unless the connection has to make room.
    pub(super) async fn or_leave<F: Future>(&self, work: F) -> Option<F::Output> {
        self.leave.or_stop(work).await
    }

    /// When the connection will have been silent for too long.
    fn due(&self) -> Instant {
        let Pace { requests, silent_since } = *lock(&self.pace);
        let since = if requests == 0 { silent_since } else { Instant::now() };
        since + SILENCE_MAX
    }

    /// Completes when the connection has to end.
    async fn over(self: Arc<Self>) {
        let silence = async {
            while self.due() > Instant::now() {
                sleep_until(self.due()).await;
            }
        };
        self.or_leave(silence).await;
    }
}

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        let mut pace = lock(&self.0.pace);
        *pace = Pace { requests: pace.requests - 1, silent_since: Instant::now() };
    }
}

impl<S> Timed<S> {
    pub(super) fn new(socket: S, place: Place) -> Self {
        let over = Arc::clone(&place.visit).over().boxed().fuse();
        Self { socket, place, over }
    }

    fn wrote(&self, written: io::Result<usize>) -> Poll<io::Result<usize>> {
        lock(&self.place.visit.pace).silent_since = Instant::now();
        Poll::Ready(written)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Timed<S> {
    /// HTTP reads whenever it waits, also while the caller does not take its answer.
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.socket).poll_read(context, buffer);
        if read.is_pending() && self.over.poll_unpin(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Timed<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.socket).poll_write(context, bytes));
        self.wrote(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.socket).poll_write_vectored(context, slices));
        self.wrote(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
