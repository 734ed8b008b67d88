//! Share sessions: the partitions that a member fetches from this broker, and the identity under which it
//! holds their records.
//!
//! A session belongs to its connection and ends with it. The end of an old connection therefore cannot
//! touch the member's new session (KAFKA-19950), and no client can use that of another.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tidemark_coordinator::limits::SHARE_PARTITIONS_MAX;
use tidemark_protocol::{TopicPartition, kafka::ResponseError, queue::lease};
use tidemark_queue::Holder;
use tidemark_runtime::memory::Lease;
use tidemark_service::broker::Broker;

/// The epochs that open and close a session.
pub(super) const OPENING_EPOCH: i32 = 0;
pub(super) const CLOSING_EPOCH: i32 = -1;
/// The memory of a session with the longest names, and of each of its partitions.
const SESSION_BYTES: usize = 2 << 10;
const PARTITION_BYTES: usize = 64;
/// The shortest wait of an empty fetch whose member has records to acknowledge.
const HOLDING_WAIT_MIN: Duration = Duration::from_millis(20);

/// The sessions of one connection, by group and member.
#[derive(Debug, Default)]
pub(crate) struct Sessions(BTreeMap<(String, String), Session>);

#[derive(Debug)]
struct Session {
    member: Arc<Member>,
    next_epoch: i32,
    partitions: BTreeSet<TopicPartition>,
    lease: Lease,
}

/// The holder of a session's records. They are unlocked when the session and its last request have ended.
#[derive(Debug)]
pub(super) struct Member {
    broker: Arc<Broker>,
    pub(super) group: String,
    pub(super) holder: Holder,
    /// Records that were sent and not acknowledged, and when the last were sent.
    held: AtomicU64,
    sent_ms: AtomicU64,
}

/// What a request says about its session.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) group: String,
    pub(super) member: String,
    pub(super) epoch: i32,
    pub(super) added: Vec<TopicPartition>,
    pub(super) forgotten: Vec<TopicPartition>,
}

impl Sessions {
    /// Opens, continues or closes a session. Returns its member, and its partitions in the order in which
    /// this request is to try them.
    pub(super) fn update(
        &mut self,
        broker: &Arc<Broker>,
        Update { group, member, epoch, added, forgotten }: Update,
    ) -> Result<(Arc<Member>, Vec<TopicPartition>), ResponseError> {
        let key = (group, member);
        let mut session = match self.0.remove(&key) {
            // The member keeps the records of a session that it replaces.
            Some(old) if epoch == OPENING_EPOCH => Session { partitions: BTreeSet::new(), ..old },
            None if epoch == OPENING_EPOCH => Session::new(broker, &key.0, &key.1),
            None => return Err(ResponseError::ShareSessionNotFound),
            Some(session) if epoch == CLOSING_EPOCH => return Ok((session.member, Vec::new())),
            Some(session) if epoch == session.next_epoch => session,
            Some(session) => {
                self.0.insert(key, session);
                return Err(ResponseError::InvalidShareSessionEpoch);
            }
        };
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        session.partitions.extend(added);
        for partition in &forgotten {
            session.partitions.remove(partition);
        }
        let count = session.partitions.len();
        if count > SHARE_PARTITIONS_MAX
            || !session.lease.try_grow(SESSION_BYTES + count * PARTITION_BYTES)
        {
            return Err(ResponseError::ShareSessionLimitReached);
        }
        let mut partitions: Vec<_> = session.partitions.iter().copied().collect();
        partitions.rotate_left((epoch.cast_unsigned() as usize).checked_rem(count).unwrap_or(0));
        let member = Arc::clone(&session.member);
        self.0.insert(key, session);
        Ok((member, partitions))
    }
}

impl Session {
    fn new(broker: &Arc<Broker>, group: &str, member: &str) -> Self {
        let member = Arc::new(Member {
            broker: Arc::clone(broker),
            group: group.to_owned(),
            holder: lease(member, broker.tasks.random_seed()),
            held: AtomicU64::new(0),
            sent_ms: AtomicU64::new(0),
        });
        let lease = broker.memory.queues.charge(0);
        Self { member, next_epoch: OPENING_EPOCH, partitions: BTreeSet::new(), lease }
    }
}

impl Member {
    pub(super) fn sent(&self, records: u64) {
        if records > 0 {
            self.held.fetch_add(records, Relaxed);
            self.sent_ms.store(self.broker.clock.monotonic_ms(), Relaxed);
        }
    }

    pub(super) fn acknowledged(&self, records: u64) {
        self.held.update(Relaxed, Relaxed, |held| held.saturating_sub(records));
    }

    /// The longest wait of a fetch that finds nothing. A session has one request in flight, so a waiting
    /// fetch holds back the member's acknowledgements. The wait grows with the age of its records, so
    /// that a slow job does not make its member poll all the time.
    pub(super) fn wait_max(&self) -> Duration {
        if self.held.load(Relaxed) == 0 {
            return Duration::MAX;
        }
        let age_ms = self.broker.clock.monotonic_ms().saturating_sub(self.sent_ms.load(Relaxed));
        Duration::from_millis(age_ms / 4).max(HOLDING_WAIT_MIN)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.broker.queues.release_all(&self.group, self.holder);
    }
}
