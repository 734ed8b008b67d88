//! The group consumer: shares topics with other members and commits its offsets.
//!
//! Membership ([`member`]) and commits ([`commits`]) run in separate tasks, and a [`Consumer`]
//! reads the partitions. Assignment changes take effect during a poll, the only time when the
//! application is known to have finished with its records. The consumer never returns a record from
//! a partition that it knows belongs to another member.

mod commits;
mod config;
mod gaps;
mod member;
mod missing;
mod offsets;
mod place_notice;
mod polled;
mod rebalance;
mod starts;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::Stream;
use tidemark_protocol::{
    Offset, PartitionIndex, TopicPartition,
    messages::{CoordinatorKind, GroupMember, OffsetToCommit},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use self::{
    commits::{COMMITS_QUEUED_MAX, Commit, CommitGeneration, Committer},
    member::{Member, MemberState, Membership, Processing, ReadSet},
    place_notice::PlaceNotice,
    polled::{Polled, Single},
    starts::{Finder, Search},
};
pub use self::{
    config::{GroupConfig, StartAt},
    rebalance::Rebalance,
};
use crate::{
    cluster::Cluster,
    consumer::{Consumer, OutOfRange, Position},
    coordinator::Coordinator,
    error::{ConsumeError, GroupError},
    record::{ConsumedBatch, ConsumedRecord},
    tasks,
};

/// How often a member without partitions looks whether the cluster is lost.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type OnRebalance = Box<dyn FnMut(&Rebalance) + Send + Sync>;

/// A member of a consumer group: its members share the partitions of topics. Made by
/// [`crate::Client::group_consumer`]. A [`Group`](crate::Group) runs one for you, with retries and a graceful stop.
///
/// Each record goes to one member. If a member fails or is too slow, another one reads again from
/// the last committed offset. By default, records that a poll returned count as processed when the
/// program polls again; `auto_commit` commits them every few seconds.
///
/// Call [`GroupConsumer::close`] at the end. If the consumer is merely dropped, its partitions stay
/// unread until the session has timed out.
///
/// ```no_run
/// # use std::time::Duration;
/// # use tidemark_client::{Client, GroupConfig};
/// # async fn work(client: &Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut worker = client.group_consumer(GroupConfig::new("workers").topic("jobs"));
/// loop {
///     for job in worker.poll(Duration::from_secs(1)).await? {
///         println!("{}/{}: {:?}", job.partition, job.offset, job.value);
///     }
///     worker.commit().await?;
/// }
/// # }
/// ```
pub struct GroupConsumer {
    config: Arc<GroupConfig>,
    consumer: Consumer,
    finder: Arc<Finder>,
    /// Looks up where to start partitions that are assigned but not read yet.
    search: Option<Search>,
    /// The partitions that are read.
    owned: BTreeMap<TopicPartition, OwnedPartition>,
    membership: watch::Receiver<Membership>,
    read_set: watch::Sender<ReadSet>,
    processing: Arc<Processing>,
    commits: mpsc::Sender<Commit>,
    generation: CommitGeneration,
    commit_failed: Arc<AtomicBool>,
    /// A [`ConsumeError::Gap`] that the program has not got yet.
    gap: Option<ConsumeError>,
    next_auto_commit: Option<Instant>,
    /// Whether the program has asked for the identity that a transaction commits offsets with.
    is_transactional: AtomicBool,
    missing_topics: mpsc::Receiver<Arc<str>>,
    topic_watch: JoinHandle<()>,
    on_rebalance: Option<OnRebalance>,
    /// The partitions that the program has let go. `None`: it need not be asked.
    released: Option<BTreeSet<TopicPartition>>,
    place_notice: PlaceNotice,
    closing: CancellationToken,
    member: Option<JoinHandle<()>>,
    committer: JoinHandle<()>,
    id: Arc<str>,
}

#[derive(Debug)]
struct OwnedPartition {
    topic: Arc<str>,
    /// The program has processed the records below this offset: it has polled again, or committed
    /// them.
    processed: Offset,
    /// The last offset sent to be committed; `None` also after a failure.
    asked: Option<Offset>,
    /// The last offset whose commit is confirmed.
    committed: Option<Offset>,
}

impl fmt::Debug for GroupConsumer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("GroupConsumer")
            .field("group", &self.config.group)
            .field("held", &self.owned)
            .finish_non_exhaustive()
    }
}

/// Guard for a poll. When it is dropped, the program starts to process records.
struct Polling<'a>(&'a Processing);

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        self.0.set(Some(Instant::now()));
    }
}

impl GroupConsumer {
    pub(crate) fn start(cluster: &Arc<Cluster>, config: GroupConfig) -> Self {
        let config = Arc::new(config);
        let group: Arc<str> = config.group.as_str().into();
        let id: Arc<str> = member_id(&cluster.config().client_id).into();
        let (membership_in, membership) = watch::channel(Membership::default());
        let (read_set, read_set_out) = watch::channel(ReadSet::default());
        let processing = Arc::new(Processing::new());
        let closing = CancellationToken::new();
        let coordinator =
            || Coordinator::new(cluster.clone(), CoordinatorKind::Group, group.clone());
        let member = Member {
            id: id.clone(),
            config: config.clone(),
            coordinator: coordinator(),
            membership: membership_in,
            read_set: read_set_out,
            processing: processing.clone(),
            closing: closing.clone(),
            sequence: 0,
        };
        let (commits, queue) = mpsc::channel(COMMITS_QUEUED_MAX);
        let generation = CommitGeneration::default();
        let commit_failed = Arc::<AtomicBool>::default();
        let committer = Committer {
            group: config.group.clone(),
            member: id.clone(),
            instance: config.instance.clone(),
            coordinator: coordinator(),
            membership: membership.clone(),
            generation: generation.clone(),
            queue,
            failed: commit_failed.clone(),
            timeout: cluster.config().request_timeout,
        };
        let (reports, missing_topics) = mpsc::channel(1);
        let watching = missing::watch(cluster.clone(), config.clone(), reports);
        let rack = config.rack.as_deref().unwrap_or_default();
        let finder = Finder {
            config: config.clone(),
            coordinator: coordinator(),
            commits: commits.clone(),
            generation: generation.clone(),
        };
        Self {
            finder: Arc::new(finder),
            search: None,
            consumer: Consumer::new(cluster.clone(), config.reads())
                .with_rack(rack)
                .reporting_gaps(),
            owned: BTreeMap::new(),
            membership,
            read_set,
            processing,
            commits,
            generation,
            commit_failed,
            gap: None,
            next_auto_commit: config.auto_commit.map(|every| Instant::now() + every),
            is_transactional: AtomicBool::new(false),
            missing_topics,
            topic_watch: tasks::spawn("group-topics", &group, watching),
            on_rebalance: None,
            released: None,
            place_notice: PlaceNotice::default(),
            closing,
            member: Some(tasks::spawn("group-member", &group, member.run())),
            committer: tasks::spawn("group-committer", &group, committer.run()),
            id,
            config,
        }
    }

    /// Calls `on_rebalance` during a poll, whenever the partitions that this member reads change.
    #[must_use]
    pub fn on_rebalance(
        mut self,
        on_rebalance: impl FnMut(&Rebalance) + Send + Sync + 'static,
    ) -> Self {
        self.on_rebalance = Some(Box::new(on_rebalance));
        self
    }

    /// Calls `on_waiting` during a poll if another member uses this member's `instance` name and
    /// has neither left nor timed out. The argument is the broker's message: which member it is,
    /// and until when it keeps the place. Called once for each wait.
    #[must_use]
    pub fn on_waiting(mut self, on_waiting: impl FnMut(&str) + Send + Sync + 'static) -> Self {
        self.place_notice = PlaceNotice::on(on_waiting);
        self
    }

    /// Makes the member continue at the log start if its position no longer exists, whatever
    /// `start_at` is.
    #[must_use]
    pub fn recovering_at_start(mut self) -> Self {
        self.consumer.set_out_of_range(OutOfRange::Earliest);
        self
    }

    /// This member's id in the group.
    pub fn member_id(&self) -> &str {
        &self.id
    }

    /// The epoch of this member, which each rebalance raises. 0 until it has joined.
    pub fn epoch(&self) -> i32 {
        self.membership.borrow().epoch
    }

    /// This member's id and epoch, for [`crate::TransactionalProducer::send_offsets`]: the group
    /// refuses the offsets if the member was removed meanwhile, or has lost the partition. The
    /// epoch is 0 until the member has joined.
    ///
    /// This turns `auto_commit` off for good, because it would commit the input of an aborted transaction.
    pub fn member(&self) -> GroupMember {
        self.member_source()()
    }

    /// Tells the current epoch at each call. A member that has lost its partitions gets no new one before the next poll.
    pub(crate) fn member_source(&self) -> impl Fn() -> GroupMember + use<> {
        self.is_transactional.store(true, Ordering::Relaxed);
        let id = self.id.clone();
        let membership = self.membership.clone();
        let config = self.config.clone();
        move || GroupMember {
            member: id.to_string(),
            epoch: membership.borrow().epoch,
            instance: config.instance.clone(),
        }
    }

    /// Returns the next records, at most `poll_records_max`. Waits up to `max_wait` for the first
    /// one; returns an empty list if none came. Dropping the future loses no records.
    ///
    /// The call also tells the group that the records of earlier polls are processed.
    ///
    /// # Errors
    /// Poll again after a retriable error, such as a missing topic or an unreachable cluster. After others the program must decide; see
    /// [`GroupError`].
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Vec<ConsumedRecord>, GroupError> {
        self.poll_for(max_wait).await
    }

    /// Like [`GroupConsumer::poll`], but returns whole batches, as [`Consumer::poll_batches`] does.
    pub async fn poll_batches(
        &mut self,
        max_wait: Duration,
    ) -> Result<Vec<ConsumedBatch>, GroupError> {
        self.poll_for(max_wait).await
    }

    /// Waits for the next record, without a time limit. Like a poll, the call tells the group that the earlier records are
    /// processed. Dropping the future loses no records.
    pub async fn next(&mut self) -> Result<ConsumedRecord, GroupError> {
        loop {
            if let Some(Single(record)) = self.poll_for(OUTAGE_CHECK_INTERVAL).await?.pop() {
                return Ok(record);
            }
            // A poll returns at once while a revocation is held.
            tokio::task::yield_now().await;
        }
    }

    /// An endless stream of [`Self::next`]. After an error the stream continues. Finish each record before you take the next:
    /// for concurrent work, use a [`Group`](crate::Group).
    pub fn stream(&mut self) -> impl Stream<Item = Result<ConsumedRecord, GroupError>> + '_ {
        futures_util::stream::unfold(
            self,
            |member| async move { Some((member.next().await, member)) },
        )
    }

    async fn poll_for<T: Polled>(&mut self, max_wait: Duration) -> Result<Vec<T>, GroupError> {
        let deadline = Instant::now() + max_wait;
        let processing = self.processing.clone();
        processing.set(None);
        let _polling = Polling(&processing);
        self.mark_processed();
        self.auto_commit();
        loop {
            self.report_gap().await?;
            self.apply_assignment().await?;
            if self.holds_revocation() {
                return Ok(Vec::new());
            }
            self.consumer.check_outage()?;
            let left = deadline.saturating_duration_since(Instant::now());
            tokio::select! {
                biased;
                changed = self.membership.changed() => changed.map_err(|_| GroupError::Closed)?,
                Some(topic) = self.missing_topics.recv() => self.check_missing(topic)?,
                found = Search::next(self.search.as_mut()) => match found {
                    Ok(starts) => self.start_reading(starts),
                    Err(error) => {
                        self.search = None;
                        return Err(error);
                    }
                },
                records = T::poll(&mut self.consumer, left), if !self.owned.is_empty() => {
                    let records = match records {
                        Err(gap @ ConsumeError::Gap { .. }) => {
                            self.gap = Some(gap);
                            continue;
                        }
                        records => records?,
                    };
                    if self.is_lost() {
                        // Another member may have these records already. The positions are past them, so the partitions
                        // have to be dropped before the program can commit.
                        continue;
                    }
                    if !records.is_empty() {
                        return Ok(records);
                    }
                }
                () = sleep(left.min(OUTAGE_CHECK_INTERVAL)), if self.owned.is_empty() => {}
            }
            if Instant::now() >= deadline {
                return Ok(Vec::new());
            }
        }
    }

    fn mark_processed(&mut self) {
        for (id, owned) in &mut self.owned {
            if let Some(position) = self.consumer.position(&owned.topic, id.partition) {
                owned.processed = position;
            }
        }
    }

    /// The partitions that this member reads, sorted.
    pub fn assignment(&self) -> Vec<(Arc<str>, PartitionIndex)> {
        self.consumer.assignment()
    }

    /// Whether the member reads all partitions that it has been assigned. It does not while it
    /// looks up where to start: a moment after the assignment, or for as long as a partition has no
    /// leader or an open transaction has offsets for it.
    pub fn has_begun(&self) -> bool {
        self.membership.borrow().assigned.iter().all(|id| self.owned.contains_key(id))
    }

    /// Offset of the next record to return; `None` if the partition is not assigned.
    pub fn position(&self, topic: &str, partition: PartitionIndex) -> Option<Offset> {
        self.consumer.position(topic, partition)
    }

    /// Records between the position and the end of the partition, as far as this member knows it.
    /// Sends no request. `None` if the partition is not assigned or no broker has answered yet.
    pub fn lag(&self, topic: &str, partition: PartitionIndex) -> Option<u64> {
        self.consumer.lag(topic, partition)
    }

    /// Fetches the end of every assigned partition from the brokers; see [`Consumer::end_offsets`].
    pub async fn end_offsets(&self) -> Result<Vec<(Arc<str>, PartitionIndex, Offset)>, GroupError> {
        Ok(self.consumer.end_offsets().await?)
    }

    /// Returns no records of this partition until [`GroupConsumer::resume`]. It stays assigned.
    pub fn pause(&mut self, topic: &str, partition: PartitionIndex) -> Result<(), GroupError> {
        Ok(self.consumer.pause(topic, partition)?)
    }

    /// Ends a [`GroupConsumer::pause`].
    pub fn resume(&mut self, topic: &str, partition: PartitionIndex) -> Result<(), GroupError> {
        Ok(self.consumer.resume(topic, partition)?)
    }

    /// Moves the position in an assigned partition. Does not commit it.
    pub async fn seek(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        position: Position,
    ) -> Result<(), GroupError> {
        Ok(self.consumer.seek(topic, partition, position).await?)
    }

    /// Leaves the group, so that other members get the partitions at once. Unless `auto_commit` is
    /// off, it first commits the records of all polls but the last, which the program may not have
    /// finished. If it has, call [`GroupConsumer::commit`] before, or they are read again.
    pub async fn close(mut self) -> Result<(), GroupError> {
        let commits = self.commits_automatically() && self.is_in();
        let offsets = if commits { self.processed_offsets() } else { BTreeMap::new() };
        let committed = self.send_commit(offsets).await;
        self.closing.cancel();
        if let Some(member) = self.member.take() {
            // The task ends by itself: leaving has a time limit.
            drop(member.await);
        }
        committed
    }

    fn is_in(&self) -> bool {
        matches!(self.membership.borrow().state, MemberState::In) && !self.is_lost()
    }

    /// Whether all partitions were lost and must be dropped.
    fn is_lost(&self) -> bool {
        self.membership.borrow().incarnation != self.read_set.borrow().incarnation
    }
}

impl Drop for GroupConsumer {
    fn drop(&mut self) {
        if let Some(member) = &self.member {
            member.abort();
        }
        self.committer.abort();
        self.topic_watch.abort();
    }
}

fn to_commit(partition: TopicPartition, offset: Offset, metadata: String) -> OffsetToCommit {
    OffsetToCommit { partition, offset, leader_epoch: None, metadata }
}

/// A random id, prefixed with the program's name for people who read it.
fn member_id(client_id: &str) -> String {
    let name: String = client_id.chars().filter(char::is_ascii_graphic).take(64).collect();
    format!("{name}-{:016x}", tasks::random_u64())
}
