//! The sessions of all followers, and which of them gets the answers for a partition.
//!
//! # Invariants
//!
//! - The sessions of a broker belong to one run of it, and began with or after its newest stream 0.
//! - An answer goes to the session that has brought the partition's last position. Without one it is dropped,
//!   because a follower that loses a stream reports all its positions again.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread::{self, ThreadId},
};

use foldhash::HashMap;
use smallvec::SmallVec;
use tidemark_partitions::shard::Urgency;
use tidemark_protocol::{BrokerId, ErrorCode, Failure, TopicPartition, messages::ReplicaPosition};

use super::{answers::ReplicaAnswer, copying::Copying, session::Session};

/// Most streams of one follower.
pub const STREAMS_MAX: u16 = 16;

/// All followers of the partitions led here.
#[derive(Debug, Default)]
pub struct Sessions {
    state: Mutex<State>,
    pub(super) copying: Copying,
}

#[derive(Debug, Default)]
struct State {
    followers: BTreeMap<BrokerId, Follower>,
    plugs: Vec<Plug>,
}

#[derive(Debug, Default)]
struct Follower {
    /// By index.
    sessions: BTreeMap<u16, Arc<Session>>,
    /// The index of each partition's session, unless that is 0.
    routes: HashMap<TopicPartition, u16>,
}

/// A thread that is running the shards of one request, and the sessions that it wakes afterwards.
#[derive(Debug)]
struct Plug {
    thread: ThreadId,
    sessions: SmallVec<Arc<Session>, 4>,
}

impl Follower {
    fn has(&self, session: &Arc<Session>) -> bool {
        self.sessions.get(&session.index).is_some_and(|known| Arc::ptr_eq(known, session))
    }

    fn session_of(&self, partition: TopicPartition) -> Option<&Arc<Session>> {
        self.sessions.get(self.routes.get(&partition).unwrap_or(&0))
    }
}

impl Sessions {
    /// Adds a session, and ends those that it replaces.
    pub fn begin(&self, session: &Arc<Session>) -> Result<(), Failure> {
        let mut state = self.lock();
        let follower = state.followers.entry(session.follower.broker_id).or_default();
        let is_of_run = |first: &Arc<Session>| first.follower == session.follower;
        if session.index == 0 {
            std::mem::take(follower).sessions.values().for_each(|older| older.close());
        } else if session.index >= STREAMS_MAX || !follower.sessions.get(&0).is_some_and(is_of_run)
        {
            let message = format!(
                "stream {} needs an open stream 0, and an index below {STREAMS_MAX}",
                session.index
            );
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        if let Some(older) = follower.sessions.insert(session.index, Arc::clone(session)) {
            older.close();
        }
        Ok(())
    }

    pub(super) fn end(&self, session: &Arc<Session>) {
        let mut state = self.lock();
        let follower = state.followers.get_mut(&session.follower.broker_id);
        if let Some(follower) = follower.filter(|follower| follower.has(session)) {
            follower.sessions.remove(&session.index);
        }
    }

    /// Sends the answers for these partitions to this session from now on.
    pub fn route(&self, session: &Arc<Session>, positions: &[ReplicaPosition]) {
        let mut state = self.lock();
        let follower = state.followers.get_mut(&session.follower.broker_id);
        let Some(Follower { routes, .. }) = follower.filter(|it| it.has(session)) else { return };
        for ReplicaPosition { partition, .. } in positions {
            match session.index {
                0 => routes.remove(partition),
                index => routes.insert(*partition, index),
            };
        }
    }

    /// Notes what is due to a follower.
    pub(super) fn due(&self, partition: TopicPartition, answer: ReplicaAnswer, when: Urgency) {
        let (follower, state) = (answer.follower(), self.lock());
        let session =
            state.followers.get(&follower.broker_id).and_then(|it| it.session_of(partition));
        let session = session.filter(|session| session.follower == follower).cloned();
        drop(state);
        if let Some(session) = session.filter(|session| session.queue(partition, answer, when)) {
            self.wake(session);
        }
    }

    fn wake(&self, session: Arc<Session>) {
        let (thread, mut state) = (thread::current().id(), self.lock());
        if let Some(plug) = state.plugs.iter_mut().find(|plug| plug.thread == thread) {
            plug.sessions.push(session);
        } else {
            drop(state);
            session.due.wake();
        }
    }

    /// See [`tidemark_partitions::shard::ReplicaPort::plug`].
    pub(super) fn plug(&self) {
        let plug = Plug { thread: thread::current().id(), sessions: SmallVec::new() };
        self.lock().plugs.push(plug);
    }

    pub(super) fn unplug(&self) {
        let (thread, mut state) = (thread::current().id(), self.lock());
        let at = state.plugs.iter().rposition(|plug| plug.thread == thread);
        let plug = state.plugs.remove(at.expect("this thread has a plug"));
        drop(state);
        plug.sessions.iter().for_each(|session| session.due.wake());
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tidemark_partitions::shard::Moved;
    use tidemark_protocol::{
        TopicId,
        messages::{Position, ReplicaPositionsRequest},
    };
    use tidemark_replication::{FetchId, ReplicaId};
    use tidemark_runtime::tasks::Shutdown;

    use super::*;
    use crate::replicas::answers::Due;

    const FOLLOWER: ReplicaId = ReplicaId { broker_id: 2, broker_epoch: 7 };
    const POSITION: Position = Position {
        leader_epoch: 1,
        round: 1,
        fetch_offset: 1,
        flushed_offset: 1,
        last_fetched_epoch: None,
        log_start_offset: 0,
    };

    fn begin(sessions: &Sessions, index: u16) -> (Arc<Session>, Shutdown) {
        let ended = Shutdown::new();
        let session = Arc::new(Session::new(FOLLOWER, index, ended.clone()));
        sessions.begin(&session).unwrap();
        (session, ended)
    }

    fn position(partition: u32) -> ReplicaPosition {
        ReplicaPosition { partition: (TopicId([7; 16]), partition).into(), position: POSITION }
    }

    fn answer(sessions: &Sessions, partition: u32, when: Urgency) {
        let moved = Moved { high_watermark: 1, log_start_offset: 0, deleted_below: None };
        let answer = ReplicaAnswer::new(FetchId::new(FOLLOWER, &POSITION), Due::Moved(moved));
        sessions.due(position(partition).partition, answer, when);
    }

    fn taken(session: &Session) -> Vec<u32> {
        let due = session.due.take(9).now_or_never().unwrap_or_default();
        due.iter().map(|(id, _)| id.partition).collect()
    }

    #[test]
    fn a_high_watermark_is_deferred_unless_a_consumer_waits_for_it() {
        let sessions = Sessions::default();
        let (session, _) = begin(&sessions, 0);
        for is_awaited in [false, true, false] {
            let request = ReplicaPositionsRequest::new(1, vec![position(0)], vec![is_awaited]);
            session.note_awaited(&request);
            answer(&sessions, 0, Urgency::Deferred);
            assert_eq!(taken(&session).len(), usize::from(is_awaited));
        }
    }

    #[test]
    fn an_answer_follows_the_last_position_of_a_session_that_is_not_replaced() {
        let sessions = Sessions::default();
        let answer_all = || (0..3).for_each(|it| answer(&sessions, it, Urgency::Now));
        let [(first, _), (second, second_ended)] = [0, 1].map(|index| begin(&sessions, index));
        sessions.route(&second, &[position(1), position(2)]);
        sessions.route(&first, &[position(2)]);
        answer_all();
        assert_eq!([taken(&first), taken(&second)], [vec![0, 2], vec![1]]);

        let (third, _) = begin(&sessions, 0);
        assert!(second_ended.has_started());
        sessions.route(&second, &[position(1)]);
        answer_all();
        assert_eq!(taken(&third), [0, 1, 2]);
    }

    #[test]
    fn a_further_stream_needs_the_first_of_its_run_and_an_index_below_the_limit() {
        let sessions = Sessions::default();
        let is_accepted = |follower, index| {
            sessions.begin(&Arc::new(Session::new(follower, index, Shutdown::new()))).is_ok()
        };
        assert!(!is_accepted(FOLLOWER, 1) && is_accepted(FOLLOWER, 0));
        assert!(!is_accepted(ReplicaId { broker_epoch: 6, ..FOLLOWER }, 1));
        assert!(!is_accepted(FOLLOWER, STREAMS_MAX) && is_accepted(FOLLOWER, STREAMS_MAX - 1));
    }

    #[test]
    fn the_answers_of_a_plugged_thread_wake_the_session_once_at_the_end() {
        let sessions = Sessions::default();
        let (session, _) = begin(&sessions, 0);
        let mut taking = pin!(session.due.take(9));
        assert!((&mut taking).now_or_never().is_none());
        sessions.plug();
        for partition in 0..3 {
            answer(&sessions, partition, Urgency::Now);
            assert!((&mut taking).now_or_never().is_none());
        }
        sessions.unplug();
        assert_eq!(taking.now_or_never().map(|due| due.len()), Some(3));
    }
}
