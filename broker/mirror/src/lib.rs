//! Copies topics from other clusters. See `docs/design/mirroring.md`.
//!
//! Every broker runs a [`copier`] for each mirror, for the partitions that it leads. One broker also
//! runs the mirror's [`supervisor`], for everything else.

mod access;
mod audit;
mod check;
mod client;
mod connection;
mod copier;
pub mod entry;
mod fetch;
mod findings;
mod handlers;
mod inventory;
mod leaders;
mod log;
mod membership;
mod offsets;
mod pace;
mod progress;
mod promote;
mod source;
mod standby;
mod stored;
mod supervisor;
mod topics;
mod verify;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicU64},
    time::Duration,
};

use tidemark_controller::{ChangeMirror, Image, Submission, mirror_facts::FactChange};
use tidemark_mirror_core::verdict::{first_of, some_of};
use tidemark_node::{Node, coordinators::Coordinators, registry::Registry};
use tidemark_protocol::{ErrorCode, Failure, LeaderEpoch, TopicPartition};
use tidemark_runtime::tasks::Shutdown;
use tidemark_service::broker::Broker;

use self::{
    client::{Client, Known, Origin},
    copier::Copy,
    supervisor::Report,
};

const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);
/// A read-only topic setting for Kafka clients: the id of the cluster of which the topic is a copy.
pub const COPY_OF: &str = "tidemark.mirror.source.cluster.id";

/// This broker's part in all mirrors.
#[derive(Debug)]
pub struct Mirrors {
    node: Arc<Node>,
    coordinators: Arc<Coordinators>,
    registry: Arc<Registry>,
    states: Mutex<BTreeMap<String, Arc<State>>>,
    /// Numbers the readings of group offsets.
    readings: AtomicU64,
}

/// This broker's part in one mirror.
#[derive(Debug, Default)]
struct State {
    copies: Mutex<BTreeMap<TopicPartition, Copy>>,
    copied_bytes: AtomicU64,
    /// Empty unless this broker is the supervisor.
    report: Mutex<Report>,
    standby: standby::Standby,
    /// The newest reading of group offsets that has reached this broker's coordinators.
    newest_reading: tokio::sync::Mutex<(LeaderEpoch, u64)>,
    /// Idle clients, which are kept for the next comparisons with the source.
    spare_clients: Mutex<Vec<Client>>,
    /// The newest metadata that any client here has got.
    known: Arc<Mutex<Option<Known>>>,
}

impl Mirrors {
    pub fn new(broker: &Broker) -> Self {
        Self {
            node: Arc::clone(&broker.node),
            coordinators: Arc::clone(&broker.coordinators),
            registry: Arc::clone(&broker.registry),
            states: Mutex::default(),
            readings: AtomicU64::default(),
        }
    }

    fn state(&self, name: &str) -> Arc<State> {
        Arc::clone(lock(&self.states).entry(name.to_owned()).or_default())
    }

    /// A client that also tries the brokers which the mirror of this name knows, if it exists.
    fn client(&self, name: &str, origin: Origin) -> Client {
        let known = origin.cluster_id.as_ref().map(|_| Arc::clone(&self.state(name).known));
        Client::new(&self.node, origin, known.unwrap_or_default())
    }

    /// Returns once this node's metadata has the change.
    pub(crate) async fn submit(&self, change: ChangeMirror) -> Result<(), Failure> {
        let is_done = |image: &Image| image.has_mirror_change(&change) == Ok(true);
        let submission = Submission::ChangeMirror(change.clone());
        let images = self.node.images.clone();
        self.node.control.submit_until(&submission, images, is_done, CONTROLLER_TIMEOUT).await
    }

    /// Like [`Self::submit`], but skips a change that this node's metadata already has.
    async fn store(&self, change: FactChange) -> Result<(), Failure> {
        let change = ChangeMirror::Facts(change);
        if self.node.image().has_mirror_change(&change)? {
            Ok(())
        } else {
            self.submit(change).await
        }
    }
}

/// Runs the tasks of each mirror for as long as it exists.
async fn run(mirrors: Arc<Mirrors>, shutdown: Shutdown) {
    let mut images = mirrors.node.images.clone();
    let mut newest = 0;
    let mut running: BTreeMap<(String, i64), Shutdown> = BTreeMap::new();
    loop {
        let image = Arc::clone(&images.borrow_and_update());
        // A node that fetches the metadata from the beginning again has older images for a while.
        if image.metadata_index() >= newest {
            newest = image.metadata_index();
            let is_gone = |(name, started_ms): &(String, i64), _: &mut Shutdown| {
                image.mirror(name).is_none_or(|mirror| mirror.started_ms != *started_ms)
            };
            running.extract_if(.., is_gone).for_each(|(_, stop)| stop.start());
            lock(&mirrors.states).retain(|name, _| image.mirror(name).is_some());
            for (name, mirror) in image.mirrors() {
                let key = (name.to_owned(), mirror.started_ms);
                running.entry(key).or_insert_with(|| start(&mirrors, name, shutdown.child()));
            }
        }
        drop(image);
        if !matches!(shutdown.or_stop(images.changed()).await, Some(Ok(()))) {
            return;
        }
    }
}

fn start(mirrors: &Arc<Mirrors>, name: &str, stop: Shutdown) -> Shutdown {
    let own = || (Arc::clone(mirrors), name.to_owned(), stop.clone());
    let (it, name, until) = own();
    let copying = async move { until.or_stop(Box::pin(copier::run(&it, &name))).await };
    let (it, name, until) = own();
    let supervising = async move { until.or_stop(Box::pin(supervisor::run(&it, &name))).await };
    mirrors.node.tasks.spawn("mirror", copying);
    mirrors.node.tasks.spawn("mirror-supervisor", supervising);
    stop
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The error for a problem with the source, which may pass.
fn source_failure(problem: String) -> Failure {
    Failure::new(ErrorCode::NotReady, problem)
}
