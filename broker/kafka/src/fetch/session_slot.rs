//! Creates, continues and closes the fetch session of one connection.
//!
//! Kafka keeps sessions in a broker-wide cache. Here each belongs to its connection, so no client
//! can use or evict another's, and a session ends with its connection. After a reconnect the client
//! gets `FETCH_SESSION_ID_NOT_FOUND`, as after an eviction in Kafka, and starts a new one.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering},
    time::{Duration, Instant},
};

use tidemark_protocol::kafka::{ResponseError, messages::FetchRequest};
use tidemark_service::{Guarded, broker::Broker};

use super::{
    request::{WITH_TOPIC_IDS, is_debugging},
    session::Session,
};

/// The id in a request or response without a session.
pub(super) const NO_SESSION: i32 = 0;
/// The epoch of a full request that asks for a new session. -1 asks for none.
const INITIAL_EPOCH: i32 = 0;
/// An unused session is dropped after this time, or after `idle_timeout` if that is shorter.
const UNUSED_MAX: Duration = Duration::from_mins(2);

/// Clones share the session.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionSlot(Arc<Mutex<State>>);

#[derive(Debug, Default)]
enum State {
    #[default]
    Empty,
    /// A request in progress has the session with this id.
    InUse(i32),
    Idle {
        session: Box<Session>,
        since: Instant,
    },
}

impl SessionSlot {
    /// Takes the session for a request, with the request applied. `None`: the request is
    /// sessionless, and lists all its partitions.
    pub(super) fn begin(
        &self,
        broker: &Guarded,
        version: i16,
        request: &FetchRequest,
    ) -> Result<Option<Box<Session>>, ResponseError> {
        let mut state = self.lock();
        let uses_topic_ids = version >= WITH_TOPIC_IDS;
        let is_incremental = request.session_id != NO_SESSION && request.session_epoch > 0;
        let is_consumer = !is_debugging(request);
        let session = if is_incremental {
            let mut session = state.take(broker, request, uses_topic_ids)?;
            if !is_consumer || !session.apply(broker, request) {
                return Err(ResponseError::FetchSessionIdNotFound);
            }
            Some(session)
        } else if request.session_epoch == INITIAL_EPOCH && is_consumer {
            *state = State::Empty;
            let mut session = Box::new(Session::new(broker, next_id(broker), uses_topic_ids));
            session.apply(broker, request).then_some(session)
        } else {
            if state.id() == request.session_id {
                *state = State::Empty;
            }
            None
        };
        let session = session.filter(|session| !session.is_empty());
        if let Some(session) = &session {
            *state = State::InUse(session.id);
        }
        Ok(session)
    }

    /// Returns a session after its request, unless it was closed or replaced meanwhile.
    pub(super) fn end(&self, session: Box<Session>, now: Instant) {
        let mut state = self.lock();
        if state.id() == session.id {
            *state = State::Idle { session, since: now };
        }
    }

    /// Drops a session that the client no longer uses. It holds memory and references to logs.
    pub(crate) fn expire(&self, broker: &Broker) {
        let mut state = self.lock();
        let unused_max = UNUSED_MAX.min(broker.config.idle_timeout);
        if matches!(&*state, State::Idle { since, .. } if broker.clock.since(*since) >= unused_max)
        {
            *state = State::Empty;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn id(&self) -> i32 {
        match self {
            Self::Empty => NO_SESSION,
            Self::InUse(id) => *id,
            Self::Idle { session, .. } => session.id,
        }
    }

    /// Takes out the session that an incremental request continues.
    fn take(
        &mut self,
        broker: &Guarded,
        request: &FetchRequest,
        uses_topic_ids: bool,
    ) -> Result<Box<Session>, ResponseError> {
        let error = match std::mem::take(self) {
            Self::Idle { session, since } if session.id == request.session_id => {
                let error = if session.identity != broker.caller().identity {
                    ResponseError::FetchSessionIdNotFound
                } else if session.epoch != request.session_epoch {
                    ResponseError::InvalidFetchSessionEpoch
                } else if session.uses_topic_ids != uses_topic_ids {
                    ResponseError::FetchSessionTopicIdError
                } else {
                    return Ok(session);
                };
                *self = Self::Idle { session, since };
                error
            }
            other => {
                *self = other;
                ResponseError::FetchSessionIdNotFound
            }
        };
        Err(error)
    }
}

/// A positive id. Ids are broker-wide, so that a proxy that moves a client to another connection
/// cannot make it continue the wrong session.
fn next_id(broker: &Broker) -> i32 {
    let count = broker.fetch_sessions_created.fetch_add(1, Ordering::Relaxed);
    (count % i32::MAX.cast_unsigned()).cast_signed() + 1
}
