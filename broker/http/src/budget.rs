//! Accounts for the bodies of a connection's requests and responses in a memory pool.
//!
//! Their sizes are not known in advance, so bytes count as they arrive or are produced. An upload that
//! does not fit is refused, and never waits while it holds memory. Whatever depends on the client's speed
//! is timed, and the connection is closed if it takes too long.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tidemark_connection::Closed;
use tidemark_gateway::ApiError;
use tidemark_runtime::memory::{CONNECTION_RESERVE_BYTES, Lease, Pool};
use tokio::time::Instant;

/// How long a connection may hold memory without progress while the pool is exhausted.
const PRESSURE_TIMEOUT: Duration = Duration::from_secs(2);
/// A body is in memory as it was read, as records, and as batches.
const COPIES: usize = 3;

/// The memory and the unfinished work of one connection. Clones are the same ledger.
#[derive(Clone, Debug)]
pub(crate) struct Ledger {
    pool: Pool,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    /// Since when each entry waits for the client, oldest first, and whether it is an upload.
    waiting: BTreeMap<u64, (Instant, bool)>,
    entries: u64,
    /// Requests and response bodies in progress, and since when there has been none.
    busy: usize,
    idle_since: Instant,
}

/// An entry of [`State::waiting`], until it is dropped.
#[derive(Debug)]
struct Waiting(Ledger, u64);

/// Counts in [`State::busy`] until it is dropped.
pub(super) struct Busy(Ledger);

impl Ledger {
    pub(crate) fn new(pool: Pool) -> Self {
        let state =
            State { waiting: BTreeMap::new(), entries: 0, busy: 0, idle_since: Instant::now() };
        Self { pool, state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn busy(&self) -> Busy {
        self.state().busy += 1;
        Busy(self.clone())
    }

    fn wait(&self, is_upload: bool) -> Waiting {
        let mut state = self.state();
        state.entries += 1;
        let entry = state.entries;
        state.waiting.insert(entry, (Instant::now(), is_upload));
        Waiting(self.clone(), entry)
    }

    /// The number of requests and responses in progress, and when the last one ended.
    pub(crate) fn activity(&self) -> (usize, Instant) {
        let state = self.state();
        (state.busy, state.idle_since)
    }

    /// Why the connection is to be closed, if it is.
    pub(super) fn close_reason(
        &self,
        send_timeout: Duration,
        idle_timeout: Duration,
    ) -> Option<Closed> {
        let limit = if self.pool.is_exhausted() {
            send_timeout.min(PRESSURE_TIMEOUT)
        } else {
            send_timeout
        };
        let state = self.state();
        match state.waiting.values().next() {
            Some((since, true)) if since.elapsed() >= limit => Some(Closed::SlowRequest),
            Some((since, false)) if since.elapsed() >= limit => Some(Closed::SlowResponse),
            None if state.busy == 0 && state.idle_since.elapsed() >= idle_timeout => {
                Some(Closed::Idle)
            }
            _ => None,
        }
    }

    /// Makes each part of a response count until it is written to the socket.
    pub(super) fn account(&self, body: Body) -> Body {
        Body::new(Download { body, busy: self.busy() })
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.state().waiting.remove(&self.1);
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut state = self.0.state();
        (state.busy, state.idle_since) = (state.busy - 1, Instant::now());
    }
}

struct Download {
    body: Body,
    busy: Busy,
}

struct Unsent {
    bytes: Bytes,
    _held: (Lease, Waiting),
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl HttpBody for Download {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        let ledger = &self.busy.0;
        frame.map_ok(|frame| {
            frame.map_data(|bytes| {
                let held = (ledger.pool.charge(bytes.len()), ledger.wait(false));
                Bytes::from_owner(Unsent { bytes, _held: held })
            })
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The bytes of a request's body that have been read and not taken over. Clones are the same upload.
#[derive(Clone, Debug)]
pub(crate) struct Upload {
    ledger: Ledger,
    held: Arc<Mutex<(Lease, Option<Waiting>)>>,
}

impl Upload {
    /// Returns the body to read instead.
    pub(crate) fn count(ledger: &Ledger, body: Body) -> (Self, Body) {
        let upload = Self {
            ledger: ledger.clone(),
            held: Arc::new(Mutex::new((ledger.pool.charge(0), None))),
        };
        (upload.clone(), Body::new(Counted { body, upload }))
    }

    /// The memory for processing what has been read. It no longer depends on the client.
    pub(crate) fn take(&self) -> Lease {
        let empty = (self.ledger.pool.charge(0), None);
        let (mut lease, _) = std::mem::replace(
            &mut *self.held.lock().unwrap_or_else(PoisonError::into_inner),
            empty,
        );
        lease.resize(lease.bytes() * COPIES);
        lease
    }

    /// A small body always fits, and so does one that has the pool to itself.
    fn add(&self, bytes: usize) -> Result<(), ApiError> {
        let (lease, waiting) = &mut *self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let (pool, total) = (&self.ledger.pool, lease.bytes() + bytes);
        if total > CONNECTION_RESERVE_BYTES {
            let others = pool.used_bytes().saturating_sub(lease.bytes());
            if others > CONNECTION_RESERVE_BYTES && others + total > pool.capacity_bytes() {
                return Err(ApiError::out_of_memory());
            }
            waiting.get_or_insert_with(|| self.ledger.wait(true));
        }
        lease.resize(total);
        Ok(())
    }
}

struct Counted {
    body: Body,
    upload: Upload,
}

impl HttpBody for Counted {
    type Data = Bytes;
    type Error = axum::BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let polled = std::task::ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(polled.map(|frame| {
            let frame = frame?;
            self.upload.add(frame.data_ref().map_or(0, Bytes::len))?;
            Ok(frame)
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
