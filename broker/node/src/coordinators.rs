//! This broker's coordinators: one state machine for each partition of an internal topic that it
//! leads.
//!
//! A [`Coordinator`] is a state machine. [`host`] holds all coordinators of one kind and is itself
//! a state machine, driven by [`task`]. A coordinator's decisions are appended to its partition,
//! and responses are sent only once they are committed. When an append fails or leadership ends,
//! the coordinator is dropped and its successor replays the log. Waiting requests get `NotCoordinator`,
//! on which clients retry, or `NotLeaderAfterAppend` if a retry could apply a change twice.
//! Only [`groups`], [`transactions`] and [`registry`] know about their kinds.

pub mod active;
pub mod group_settings;
pub mod groups;
mod held_heartbeats;
pub mod host;
pub mod load;
pub mod markers;
pub mod producer_ids;
mod registry;
mod task;
#[cfg(test)]
mod testing;
pub mod topics;
mod transactions;
pub mod watch;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tidemark_controller::Image;
use tidemark_coordinator::{
    Decision, GroupCoordinator, Now, RegistryCoordinator, Token, TransactionCoordinator,
    memory::MemoryUse,
    record::{LoadError, Record},
};
use tidemark_partitions::unconfirmed::{Started, Step};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset, PartitionIndex, messages::ProducerIdentity,
};
use tidemark_runtime::memory::state::Share;
use tokio::sync::{mpsc, oneshot};

use self::{active::ActiveCoordinator, host::Tally, producer_ids::ProducerIdBlocks};
pub use self::{held_heartbeats::HeldHeartbeats, task::HostTask};
use crate::Node;

/// Requests that may wait in front of all coordinators of a kind.
const ASKS_QUEUED_MAX: usize = 1024;

/// A machine that lives in a partition of an internal topic.
pub trait Coordinator: fmt::Debug + Send + Sized + 'static {
    /// The internal topic that its records are in.
    const TOPIC: &'static str;
    /// Whether it still responds when it may have been replaced.
    const SERVES_OUTDATED: bool = false;
    /// Replays the log into a state machine. A loader serves no requests.
    type Loader: Clone + Default + Send + 'static;
    type Config;
    type Request: fmt::Debug + Send + 'static;
    type Response: Send + 'static;
    type Effect: Send + 'static;
    /// What it has to know of the metadata. The host looks at every new image and passes on what
    /// has changed.
    type MetadataView: Clone + PartialEq + Send + Sync;

    fn metadata_view(image: &Image) -> Self::MetadataView;

    /// Like [`Self::metadata_view`], given the view of an earlier image.
    fn next_metadata_view(
        _view: &Self::MetadataView,
        _before: &Image,
        image: &Image,
    ) -> Self::MetadataView {
        Self::metadata_view(image)
    }

    fn replay(loader: &mut Self::Loader, offset: Offset, record: &Record) -> Result<(), LoadError>;

    /// Ends the loading. Returns the state machine, and its first effects.
    fn finish(
        loader: Self::Loader,
        start: Start<'_, Self>,
    ) -> Result<(Self, DecisionOf<Self>), LoadError>;

    /// The name of a header without a value that one of its records gets.
    fn header(&self, _record: &Record) -> Option<&'static str> {
        None
    }

    /// The open transactions that have records in this log.
    fn started_transactions(&self) -> impl Iterator<Item = Started> {
        std::iter::empty()
    }

    /// What the request does to such a transaction, and whose it is.
    fn transaction_step(_request: &Self::Request) -> Option<(ProducerIdentity, Step)> {
        None
    }

    /// Whether the request waits for a coordinator that is unavailable. Other requests wait only
    /// for one that is loading.
    fn waits_until_ready(_request: &Self::Request) -> bool {
        false
    }

    /// Whether a client may send the request again although it has taken effect.
    fn is_repeatable(_request: &Self::Request) -> bool {
        true
    }

    /// Whether `metadata_view` has everything that such a request names. If not, the coordinator gets
    /// pending metadata changes before the request.
    fn is_covered(_request: &Self::Request, _metadata_view: &Self::MetadataView) -> bool {
        true
    }

    /// Whether a record of the host's has to be committed before the request is answered, to show
    /// that this coordinator has not been replaced. If so, the machine has left room for it. The
    /// last record was written `age_ms` ago.
    fn reserve_proof(&mut self, _request: &Self::Request, _age_ms: u64) -> bool {
        false
    }

    fn take_memory_use(&mut self) -> MemoryUse {
        MemoryUse::default()
    }

    /// Tells the machine whether other nodes have confirmed the wall time.
    fn trust_time(&mut self, _is_trusted: bool) {}

    /// Tells the machine how many bytes its state may have, given that of the others.
    fn limit_memory(&mut self, _bytes: usize) {}

    fn handle(&mut self, now: Now, token: Token, request: Self::Request) -> DecisionOf<Self>;

    fn on_timer(&mut self, now: Now) -> DecisionOf<Self>;

    fn on_metadata_view(&mut self, metadata_view: &Self::MetadataView) -> DecisionOf<Self>;
}

/// What a broker does for its coordinators.
pub trait CarryOut: Coordinator {
    /// The broker's settings, as the machine takes them.
    fn config(node: &Node) -> Self::Config;

    /// The memory that all these coordinators on the broker share.
    fn memory(_node: &Node) -> Option<&Share> {
        None
    }

    /// Carries out what was decided and is committed by now. Must not wait: what takes time is a
    /// task of its own.
    fn carry_out(coordinators: &Arc<Coordinators>, partition: PartitionIndex, effect: Self::Effect);

    /// The machine of this partition has ended: requests that wait for it outside of the host are
    /// to look again.
    fn ended(coordinators: &Coordinators, partition: PartitionIndex);
}

pub(crate) type DecisionOf<C> = Decision<<C as Coordinator>::Response, <C as Coordinator>::Effect>;

/// What a machine begins with.
pub struct Start<'a, C: Coordinator> {
    pub config: &'a C::Config,
    pub leader_epoch: LeaderEpoch,
    /// See [`tidemark_partitions::unconfirmed`].
    pub(crate) unconfirmed_end: Offset,
    /// The offset of the first record that the state machine decides.
    pub first_offset: Offset,
    pub(crate) metadata_view: &'a C::MetadataView,
    pub now: Now,
}

/// How a request ended.
type Outcome<C> = Result<<C as Coordinator>::Response, Failure>;
type Reply<C> = oneshot::Sender<Outcome<C>>;
type Visitor<C> = Box<dyn FnOnce(Result<&mut ActiveCoordinator<C>, Failure>) + Send>;

/// What the host is asked.
enum Ask<C: Coordinator> {
    Request {
        partition: PartitionIndex,
        request: C::Request,
        reply: Reply<C>,
    },
    /// Runs a closure on the state machine, without writing a record.
    WithMachine {
        partition: PartitionIndex,
        visit: Visitor<C>,
    },
}

/// The handle through which requests reach the coordinators of one kind on this broker.
pub struct Handle<C: Coordinator> {
    asks: mpsc::Sender<Ask<C>>,
    counts: Arc<Counts>,
}

impl<C: Coordinator> fmt::Debug for Handle<C> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Handle").field("topic", &C::TOPIC).finish_non_exhaustive()
    }
}

/// Partitions led here, by what became of their coordinator. For the metrics.
#[derive(Debug, Default)]
pub struct Counts {
    pub serving: AtomicU64,
    pub loading: AtomicU64,
    /// Their log cannot be read: nothing is served from it.
    pub broken: AtomicU64,
    /// Since when at least one coordinator has been loading.
    loading_since_ms: AtomicU64,
}

impl Counts {
    /// Those that are broken, and those that are loading if some have been since `at_ms`.
    pub fn unavailable_since(&self, at_ms: Option<u64>) -> u64 {
        let loading = self.loading.load(Ordering::Acquire);
        let is_late = Some(self.loading_since_ms.load(Ordering::Relaxed)) <= at_ms;
        self.broken.load(Ordering::Relaxed) + if is_late { loading } else { 0 }
    }

    fn set(&self, now_ms: u64, Tally { serving, loading, broken }: Tally) {
        self.serving.store(serving, Ordering::Relaxed);
        if self.loading.load(Ordering::Relaxed) == 0 {
            self.loading_since_ms.store(now_ms, Ordering::Relaxed);
        }
        self.loading.store(loading, Ordering::Release);
        self.broken.store(broken, Ordering::Relaxed);
    }
}

/// The coordinators of this broker, and what they work with.
#[derive(Debug)]
pub struct Coordinators {
    pub node: Arc<Node>,
    pub groups: Handle<GroupCoordinator>,
    pub transactions: Handle<TransactionCoordinator>,
    pub registry: Handle<RegistryCoordinator>,
    pub held_heartbeats: HeldHeartbeats,
    pub producer_ids: ProducerIdBlocks,
}

impl Coordinators {
    /// The coordinators, and the mailboxes from which their hosts take requests.
    pub fn new(node: Arc<Node>) -> (Self, Mailboxes) {
        let (registry, registry_in) = channel();
        let (groups, groups_in) = channel();
        let (transactions, transactions_in) = channel();
        let coordinators = Self {
            node,
            groups,
            transactions,
            registry,
            held_heartbeats: HeldHeartbeats::default(),
            producer_ids: ProducerIdBlocks::default(),
        };
        (coordinators, (groups_in, transactions_in, registry_in))
    }
}

type Mailboxes =
    (Mailbox<GroupCoordinator>, Mailbox<TransactionCoordinator>, Mailbox<RegistryCoordinator>);

/// What a host takes its requests from.
pub struct Mailbox<C: Coordinator> {
    asks: mpsc::Receiver<Ask<C>>,
    counts: Arc<Counts>,
}

/// The handle and the mailbox for the coordinators of one kind.
pub(crate) fn channel<C: Coordinator>() -> (Handle<C>, Mailbox<C>) {
    let (sender, asks) = mpsc::channel(ASKS_QUEUED_MAX);
    let counts = Arc::<Counts>::default();
    (Handle { asks: sender, counts: Arc::clone(&counts) }, Mailbox { asks, counts })
}

impl<C: Coordinator> Handle<C> {
    /// Asks the coordinator of `partition`, if it is here. Waits for room, and for the commit of
    /// what is answered.
    pub async fn ask(
        &self,
        partition: PartitionIndex,
        request: impl Into<C::Request>,
    ) -> Result<C::Response, Failure> {
        self.begin(partition, request).await.await
    }

    /// Like [`Self::ask`], in two stages. The first stage waits for room in the mailbox, and
    /// requests reach the coordinator in the order in which that stage ends. The returned future
    /// waits until the response is committed.
    pub async fn begin<R: Into<C::Request>>(
        &self,
        partition: PartitionIndex,
        request: R,
    ) -> impl Future<Output = Result<C::Response, Failure>> + Send + use<C, R> {
        let (reply, answer) = oneshot::channel();
        let ask = Ask::Request { partition, request: request.into(), reply };
        let sent = self.asks.send(ask).await.map_err(|_closed| stopping());
        async move {
            sent?;
            answer.await.map_err(|_dropped| stopping())?
        }
    }

    /// Runs `visit` on the machine of `partition`, if it is here: for what leaves no record and is
    /// not held until a commit.
    pub async fn visit<T: Send + 'static>(
        &self,
        partition: PartitionIndex,
        visit: impl FnOnce(&mut C) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        self.visit_active(partition, |active| visit(&mut active.machine)).await
    }

    /// Like [`Self::visit`], with what the host keeps beside the machine.
    pub async fn visit_active<T: Send + 'static>(
        &self,
        partition: PartitionIndex,
        visit: impl FnOnce(&mut ActiveCoordinator<C>) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let (reply, answer) = oneshot::channel();
        let visit = Box::new(move |active: Result<&mut ActiveCoordinator<C>, Failure>| {
            // An error: the caller has given up.
            drop(reply.send(active.map(visit)));
        });
        let ask = Ask::WithMachine { partition, visit };
        self.asks.send(ask).await.map_err(|_closed| stopping())?;
        answer.await.map_err(|_dropped| stopping())?
    }

    pub fn counts(&self) -> &Counts {
        &self.counts
    }
}

fn stopping() -> Failure {
    Failure::new(ErrorCode::NotCoordinator, "the broker is stopping")
}

pub(crate) fn not_here<C: Coordinator>(partition: PartitionIndex) -> Failure {
    let message = format!("this broker does not coordinate {}/{partition}", C::TOPIC);
    Failure::new(ErrorCode::NotCoordinator, message)
}
