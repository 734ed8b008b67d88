//! The schemas that this broker has looked up. An id never changes its meaning, so an entry is only
//! refreshed to notice a deletion, and stays in use while the coordinator is unavailable.

use std::{
    sync::{Arc, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::FutureExt as _;
use tidemark_controller::{Topic, settings::SubjectStrategy};
use tidemark_formats::schemas::{Cache, Dependencies, Part, describe, parse, resolve};
use tidemark_protocol::{
    ErrorCode, Failure, TopicId,
    messages::{
        RegistryCall, SchemaDefinition, SchemaId, SchemaKey, SchemaVersion, StoredSchema,
        VersionFilter,
    },
    subject,
};
use tidemark_runtime::memory::{Lease, Pool};
use tidemark_schema::Schema;
use tokio::time::Instant;

use super::Registry;

const MAX_AGE_MS: u64 = 60_000;
/// How long a refresh may hold up a request, and the pause after one that failed.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
const REFRESH_PAUSE_MS: u64 = 5_000;

/// A schema as the key or value of a topic's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Admission {
    pub topic_id: TopicId,
    pub part: Part,
    pub strategy: SubjectStrategy,
    pub key: SchemaKey,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Admitted(Admission),
    Stored(SchemaKey, String),
    Parsed(SchemaId),
    Related(Relation),
}

/// The versions that have something to do with a schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    /// Those that are this schema.
    Using(SchemaId),
    /// Those with a reference to this version.
    Referencing { subject: String, version: u32 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    Cached,
    Current,
}

#[derive(Clone, Debug)]
enum Value {
    Admitted,
    Stored(Arc<StoredSchema>),
    Parsed(Arc<Schema>),
    Related(Arc<[SchemaVersion]>),
}

#[derive(Debug)]
pub(super) struct Cached {
    /// Each with the monotonic time of its next refresh.
    entries: Cache<Key, (Value, u64)>,
    lease: Lease,
}

impl Cached {
    /// The gateway's cache has the other half of the pool.
    pub(super) fn new(pool: &Pool) -> Self {
        Self { entries: Cache::new(pool.capacity_bytes() / 2), lease: pool.charge(0) }
    }
}

impl Registry {
    fn cached(&self) -> MutexGuard<'_, Cached> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn keep(&self, key: Key, value: Value) {
        let bytes = match (&key, &value) {
            (Key::Stored(_, subject), Value::Stored(it)) => {
                2 * subject.len() + it.definition.bytes()
            }
            (_, Value::Parsed(schema)) => schema.memory_bytes(),
            (_, Value::Related(versions)) => {
                versions.iter().map(|it| size_of_val(it) + it.subject.len()).sum()
            }
            _ => 0,
        };
        let Cached { entries, lease } = &mut *self.cached();
        entries.insert(key, (value, self.node.clock.monotonic_ms() + MAX_AGE_MS), bytes);
        lease.resize(entries.bytes());
    }

    /// Makes this broker notice a deletion at once.
    pub fn forget(&self) {
        let Cached { entries, lease } = &mut *self.cached();
        entries.clear();
        lease.resize(0);
    }

    /// The entry, and whether the caller is the one to refresh it.
    fn look_up(&self, key: &Key) -> Option<(Value, bool)> {
        let mut cached = self.cached();
        let now_ms = self.node.clock.monotonic_ms();
        let (value, due_ms) = cached.entries.get(key)?;
        let is_due = *due_ms <= now_ms;
        if is_due {
            *due_ms = now_ms + REFRESH_PAUSE_MS;
        }
        Some((value.clone(), is_due))
    }

    async fn get_or_fetch<F>(
        &self,
        key: Key,
        deadline: Instant,
        fetch: impl FnOnce(Instant) -> F,
    ) -> Result<Value, Failure>
    where
        F: Future<Output = Result<Value, Failure>>,
    {
        let (stale, deadline) = match self.look_up(&key) {
            Some((value, false)) => return Ok(value),
            Some((value, true)) => (Some(value), deadline.min(Instant::now() + REFRESH_TIMEOUT)),
            None => (None, deadline),
        };
        match Box::pin(fetch(deadline)).await {
            Ok(value) => {
                self.keep(key, value.clone());
                Ok(value)
            }
            Err(failure) if failure.code.is_retriable() => stale.ok_or(failure),
            Err(failure) => {
                self.cached().entries.remove(&key);
                Err(failure)
            }
        }
    }

    /// The arguments are those of [`RegistryCall::Schema`].
    pub async fn schema(
        &self,
        key: SchemaKey,
        subject: &str,
        deadline: Instant,
    ) -> Result<Arc<StoredSchema>, Failure> {
        let fetch = async |deadline| {
            let call = RegistryCall::Schema { key, subject: subject.to_owned() };
            let stored = self.call(call, deadline).await?.schema;
            let stored = stored
                .ok_or_else(|| Failure::new(ErrorCode::Internal, "the response has no schema"))?;
            Ok(Value::Stored(Arc::new(stored)))
        };
        match self.get_or_fetch(Key::Stored(key, subject.to_owned()), deadline, fetch).await? {
            Value::Stored(stored) => Ok(stored),
            _ => unreachable!("a key has one kind of value"),
        }
    }

    /// The related versions, with the soft-deleted ones.
    pub async fn related(
        &self,
        relation: Relation,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Arc<[SchemaVersion]>, Failure> {
        let filter = match relation.clone() {
            Relation::Using(id) => {
                VersionFilter::Using { key: SchemaKey::Id(id.id), subject: id.context }
            }
            Relation::Referencing { subject, version } => {
                VersionFilter::Referencing { subject, version }
            }
        };
        let fetch = async |deadline| {
            let mut versions = Vec::<SchemaVersion>::new();
            loop {
                let after = versions.last().map(|last| (last.subject.clone(), last.version));
                let call = RegistryCall::List { filter: filter.clone(), after };
                let page = self.call(call, deadline).await?;
                versions.extend(page.versions);
                if !page.has_more {
                    return Ok::<_, Failure>(Value::Related(versions.into()));
                }
            }
        };
        let key = Key::Related(relation);
        let value = match freshness {
            Freshness::Cached => self.get_or_fetch(key, deadline, fetch).await?,
            Freshness::Current => {
                let value = Box::pin(fetch(deadline)).await?;
                self.keep(key, value.clone());
                value
            }
        };
        match value {
            Value::Related(versions) => Ok(versions),
            _ => unreachable!("a key has one kind of value"),
        }
    }

    /// All schemas that a definition imports, given those of its references.
    pub async fn dependencies(
        &self,
        definition: &SchemaDefinition,
        ids: &[SchemaId],
        deadline: Instant,
    ) -> Result<Dependencies, Failure> {
        let fetch = |id: SchemaId| {
            async move { self.schema(SchemaKey::Id(id.id), &id.context, deadline).await }.boxed()
        };
        resolve(definition, ids, fetch).await?
    }

    pub async fn parsed(
        &self,
        stored: Arc<StoredSchema>,
        deadline: Instant,
    ) -> Result<Arc<Schema>, Failure> {
        let key = Key::Parsed(stored.id.clone());
        if let Some((Value::Parsed(schema), _)) = self.look_up(&key) {
            return Ok(schema);
        }
        let dependencies =
            self.dependencies(&stored.definition, &stored.dependencies, deadline).await?;
        let schema =
            Arc::new(self.compute(move || parse(&stored.definition, &dependencies)).await??);
        self.keep(key, Value::Parsed(Arc::clone(&schema)));
        Ok(schema)
    }

    /// Runs work on schemas, which can take much time and memory, off the network threads.
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        self.node.memory.decompress(&self.node.tasks, work).await
    }

    /// Whether [`Self::admit`] would succeed without waiting.
    pub fn is_admitted(&self, admission: Admission) -> bool {
        let mut cached = self.cached();
        let now_ms = self.node.clock.monotonic_ms();
        cached.entries.get(&Key::Admitted(admission)).is_some_and(|(_, due_ms)| *due_ms > now_ms)
    }

    /// Fails with `UnknownSchema` unless the schema is a live version of a subject that counts for the
    /// topic. A refusal is not cached: the schema may be registered a moment later.
    pub async fn admit(
        &self,
        topic: &Topic,
        admission: Admission,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let Admission { part, strategy, key, .. } = admission;
        let own = &part.subject(&topic.name);
        let counts = |name: &str| match strategy {
            SubjectStrategy::Record => true,
            SubjectStrategy::TopicRecord => {
                name.strip_prefix(&*topic.name).is_some_and(|suffix| suffix.starts_with('-'))
            }
            SubjectStrategy::Topic => name == own,
        };
        let fetch = async |deadline| {
            let filter = VersionFilter::Using { key, subject: own.clone() };
            let mut after = None;
            loop {
                let page = self
                    .call(RegistryCall::List { filter: filter.clone(), after }, deadline)
                    .await?;
                if page.versions.iter().any(|version| {
                    !version.is_deleted && counts(subject::split(&version.subject).1)
                }) {
                    return Ok(Value::Admitted);
                }
                after = page
                    .versions
                    .last()
                    .filter(|_| page.has_more)
                    .map(|last| (last.subject.clone(), last.version));
                if after.is_none() {
                    let message =
                        format!("the schema with {} is not registered for {own}", describe(key));
                    return Err(Failure::new(ErrorCode::UnknownSchema, message));
                }
            }
        };
        self.get_or_fetch(Key::Admitted(admission), deadline, fetch).await.map(drop)
    }
}
