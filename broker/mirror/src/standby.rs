//! Copies what a standby needs besides records, offsets and ACLs: schemas, the settings and the progress
//! of share groups, topic defaults, and users. See `docs/design/mirroring.md`.

mod queue_doubts;
mod queue_source;
pub(crate) mod queue_store;
mod queues;
mod remote_registry;
mod schema_findings;
pub(crate) mod schema_ids;
mod schema_source;
mod schemas;
pub(crate) mod serve;
pub(crate) mod settings;
mod topic_defaults;
mod users;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tidemark_controller::{Image, MirrorPhase};
use tidemark_mirror_core::{
    kafka::ReadState,
    verdict::{Finding, Kind},
};
use tidemark_node::inventory::State;
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{GroupQueues, MirrorConfig, StateRequest, StateResponse},
    subject::claim::origin_of,
};
use tokio::{sync::Mutex, time::Instant};

pub(super) use self::schemas::CheckedSchemas;
use crate::{Mirrors, client::Client, inventory::label, lock, source::Source};

/// How often Kafka is asked about share groups. It cannot say that nothing has changed.
const KAFKA_INTERVAL: Duration = Duration::from_secs(10);

/// What the supervisor last read. Each lock is held for a whole round, so that no older reading is stored
/// after a promotion's final one.
#[derive(Debug, Default)]
pub(super) struct Standby {
    definitions: Mutex<Definitions>,
    queues: Mutex<queues::Memory>,
    /// Whether a promotion waits for `queues`. A round that waits for records then ends.
    is_awaited: AtomicBool,
}

#[derive(Debug, Default)]
struct Definitions {
    users: users::Memory,
    settings: settings::Memory,
    schemas: schemas::Memory,
    topic_defaults: topic_defaults::Memory,
}

impl Standby {
    /// Forgets the last readings, because this broker is no longer the supervisor.
    pub(super) fn forget(&self) {
        if let Ok(mut memory) = self.definitions.try_lock() {
            *memory = Definitions::default();
        }
        if let Ok(mut memory) = self.queues.try_lock() {
            *memory = queues::Memory::default();
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Changes nothing.
    Check,
    Follow,
    /// Before a planned promotion. It relies on no earlier reading.
    Final,
    /// Finds what `Final` would, and changes nothing.
    Preview,
}

impl Mode {
    fn stores(self) -> bool {
        matches!(self, Self::Follow | Self::Final)
    }

    fn is_final(self) -> bool {
        matches!(self, Self::Final | Self::Preview)
    }
}

/// What a command is about.
pub(super) struct Scope<'a> {
    pub(super) name: &'a str,
    pub(super) config: &'a MirrorConfig,
    /// The topics to be copied, being copied, or being promoted.
    pub(super) topics: BTreeSet<Arc<str>>,
    /// Whether they are adopted, so that the users here must not allow more than the source's.
    pub(super) is_adopted: bool,
}

impl<'a> Scope<'a> {
    fn new(name: &'a str, config: &'a MirrorConfig, topics: BTreeSet<Arc<str>>) -> Self {
        Self { name, config, topics, is_adopted: false }
    }
}

/// Why a kind of state is not copied.
#[derive(Clone, Debug)]
enum Obstacle {
    /// The source does not offer the state: a release is too old, or an ACL is missing. This is
    /// only a warning.
    Unavailable(String),
    Failed(String),
}

impl From<String> for Obstacle {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl From<Obstacle> for String {
    fn from((Obstacle::Unavailable(why) | Obstacle::Failed(why)): Obstacle) -> Self {
        why
    }
}

impl From<Failure> for Obstacle {
    fn from(failure: Failure) -> Self {
        use ErrorCode::{NotAuthenticated, NotAuthorized, UnsupportedApi};
        match failure.code {
            UnsupportedApi => Self::Unavailable(format!(
                "a node runs an earlier release; upgrade it ({})",
                failure.message
            )),
            NotAuthorized | NotAuthenticated => Self::Unavailable(failure.message),
            _ => Self::Failed(failure.message),
        }
    }
}

/// The last reading of a kind of state that each of the source's brokers has in its metadata.
trait Definition: Default + Send + Sync {
    const STATE: State;

    /// Brings this reading up to date.
    fn read(&mut self, round: &mut Round<'_>) -> impl Future<Output = Result<(), Obstacle>> + Send;

    /// Whether both readings lead to the same copy.
    fn is_same(&self, other: &Self) -> bool;
}

/// One pass over some kinds of state.
struct Round<'a> {
    mirrors: &'a Mirrors,
    name: &'a str,
    config: &'a MirrorConfig,
    client: &'a mut Client,
    mode: Mode,
    topics: BTreeSet<Arc<str>>,
    is_adopted: bool,
    findings: Vec<Finding>,
    /// The failures that may be transient, such as an election.
    failures: Vec<String>,
}

impl<'a> Round<'a> {
    fn new(mirrors: &'a Mirrors, scope: Scope<'a>, client: &'a mut Client, mode: Mode) -> Self {
        let Scope { name, config, topics, is_adopted } = scope;
        let (findings, failures) = Default::default();
        Self { mirrors, name, config, client, mode, topics, is_adopted, findings, failures }
    }

    /// `None`: the source is Kafka, or an earlier release.
    async fn ask(&mut self, request: StateRequest) -> Result<Option<StateResponse>, Obstacle> {
        Ok(self.client.call_optional(ReadState::new(request)).await?.transpose()?)
    }

    /// Fails unless a majority of the source's brokers give what `memory` has. After such a failure
    /// `memory` is cleared, so that the next round reads it again.
    async fn confirm<D: Definition>(&mut self, memory: &mut D) -> Result<(), Obstacle> {
        let mirrors = self.mirrors;
        let name = self.name;
        let config = self.config;
        let known = &*memory;
        let has_same = async |mut client: Client| {
            let mut other = D::default();
            let scope = Scope::new(name, config, BTreeSet::new());
            other.read(&mut Round::new(mirrors, scope, &mut client, Mode::Check)).await?;
            Ok(other.is_same(known))
        };
        let confirmed = self.client.confirm(label(D::STATE), has_same).await;
        Ok(confirmed.inspect_err(|_| *memory = D::default())?)
    }

    /// The revision to name in a request.
    fn known(&self, revision: Option<u64>) -> Option<u64> {
        revision.filter(|_| self.mode == Mode::Follow)
    }

    /// A digest that identifies the source in the state that is copied from it.
    fn origin(&self) -> u64 {
        origin_of(&self.client.cluster.id)
    }

    fn warn(&mut self, text: impl Into<String>) {
        self.findings.push(Kind::Caveat.of_mirror(text));
    }

    fn note(&mut self, state: State, outcome: Result<(), Obstacle>) {
        match outcome {
            Ok(()) => {}
            Err(Obstacle::Unavailable(why)) => {
                self.warn(format!("not copying {}: {why}", label(state)));
            }
            Err(Obstacle::Failed(why)) => {
                self.failures.push(format!("the mirror cannot copy {}: {why}", label(state)));
            }
        }
    }

    async fn copy_definitions(&mut self, memory: &mut Definitions) {
        let outcome = Box::pin(users::copy(self, &mut memory.users)).await;
        self.note(State::Users, outcome);
        let outcome = Box::pin(settings::copy(self, &mut memory.settings)).await;
        self.note(State::GroupSettings, outcome);
        let outcome = Box::pin(schemas::copy(self, &mut memory.schemas)).await;
        self.note(State::Schemas, outcome);
        let outcome = Box::pin(topic_defaults::copy(self, &mut memory.topic_defaults)).await;
        self.note(State::TopicDefaults, outcome);
    }

    async fn copy_queues(&mut self, memory: &mut queues::Memory) {
        let outcome = Box::pin(queues::copy(self, memory)).await;
        self.note(State::QueueProgress, outcome);
    }

    /// Ends the round. Returns its findings, with one added for each failure.
    fn finish(mut self) -> Vec<Finding> {
        self.findings.extend(self.failures.into_iter().map(|why| Kind::Behind.of_mirror(why)));
        self.findings
    }
}

fn unexpected() -> Obstacle {
    Obstacle::Failed("the source responded to a different request".to_owned())
}

fn is_copying(image: &Image, mirror: &str, topic: &str) -> bool {
    let state = image.topic(topic).and_then(|topic| image.mirrored(topic.id));
    state.is_some_and(|it| it.mirror == mirror && it.phase == MirrorPhase::Copying)
}

/// Whether clients can write to some topic here.
fn is_in_use(image: &Image) -> bool {
    let mut topics = image.topics().filter(|it| !tidemark_protocol::is_internal_topic(&it.name));
    topics.any(|topic| image.mirrored(topic.id).is_none())
}

/// The kinds that one of the supervisor's loops copies. Queues wait for records, and the others need not.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    Definitions,
    Queues,
}

/// One of the supervisor's rounds. The client must have the source's metadata.
pub(super) async fn follow(
    mirrors: &Mirrors,
    name: &str,
    client: &mut Client,
    part: Part,
) -> Result<Vec<Finding>, String> {
    let image = mirrors.node.image();
    let state = mirrors.state(name);
    let began = Instant::now();
    let config = image.require_mirror(name).map_err(|failure| failure.message)?.config.clone();
    let copying = image.topics_of_mirror(name).filter(|(_, it)| it.phase == MirrorPhase::Copying);
    let topics = copying.map(|(topic, _)| Arc::clone(&topic.name)).collect();
    let mut round = Round::new(mirrors, Scope::new(name, &config, topics), client, Mode::Follow);
    match part {
        Part::Definitions => {
            round.copy_definitions(&mut *state.standby.definitions.lock().await).await;
        }
        Part::Queues => {
            round.copy_queues(&mut *state.standby.queues.lock().await).await;
            if round.failures.is_empty() {
                lock(&state.report).queues_read_at = Some(began);
            }
        }
    }
    if round.failures.is_empty() { Ok(round.findings) } else { Err(round.failures.join("; ")) }
}

/// What [`drain`] would find.
pub(super) async fn preview(
    mirrors: &Mirrors,
    scope: Scope<'_>,
    client: &mut Client,
) -> Vec<Finding> {
    let state = mirrors.state(scope.name);
    let mut round = Round::new(mirrors, scope, client, Mode::Preview);
    round.copy_definitions(&mut *state.standby.definitions.lock().await).await;
    round.copy_queues(&mut queues::Memory::default()).await;
    round.finish()
}

/// The final copy before these topics are promoted. Their records must have been copied.
pub(super) async fn drain(
    mirrors: &Mirrors,
    scope: Scope<'_>,
    client: &mut Client,
) -> Vec<Finding> {
    let state = mirrors.state(scope.name);
    let mut round = Round::new(mirrors, scope, client, Mode::Final);
    round.copy_definitions(&mut *state.standby.definitions.lock().await).await;
    state.standby.is_awaited.store(true, Ordering::Relaxed);
    let mut memory = state.standby.queues.lock().await;
    state.standby.is_awaited.store(false, Ordering::Relaxed);
    round.copy_queues(&mut memory).await;
    round.finish()
}

/// Whether the source can give out its users' credentials, if it permits that.
pub(super) async fn offers_users(client: &mut Client) -> Result<bool, String> {
    let request = ReadState::new(StateRequest::Users { known: None });
    let is_verified = Source::read(&client.node, &client.origin.name).await?.is_verified_tls();
    Ok(is_verified && client.version(&request).await?.is_ok())
}

/// What a mirror would find, and what the source has.
pub(super) struct Checked {
    pub(super) findings: Vec<Finding>,
    pub(super) schemas: CheckedSchemas,
    pub(super) queues: Vec<GroupQueues>,
}

pub(super) async fn check(mirrors: &Mirrors, scope: Scope<'_>, client: &mut Client) -> Checked {
    let mut round = Round::new(mirrors, scope, client, Mode::Check);
    let mut definitions = Definitions::default();
    let mut queues = queues::Memory::default();
    round.copy_definitions(&mut definitions).await;
    round.copy_queues(&mut queues).await;
    let schemas = definitions.schemas.into_source();
    let queues = queues.into_source();
    Checked { findings: round.finish(), schemas, queues }
}

/// What a forced promotion does instead of [`drain`].
pub(super) async fn abandon(
    mirrors: &Mirrors,
    cluster_id: &str,
    is_dry: bool,
) -> Result<Finding, Failure> {
    if !is_dry {
        schema_ids::claim_unknown(mirrors, cluster_id).await?;
    }
    Ok(Kind::Information.of_mirror(
        "schemas, group settings, queue progress and users were not compared with the source, and are \
         as the mirror last copied them, if it could",
    ))
}
