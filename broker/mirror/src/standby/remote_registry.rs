//! Follows a registry through Confluent's API, which cannot say what has changed.
//!
//! Every round asks for the next id, and so finds new schemas at once. Everything else is found by reading
//! the whole registry again, after a pause in proportion to its size.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tidemark_controller::names::quote;
use tidemark_coordinator::registry::Catalog;
use tidemark_formats::confluent::{ConfigBody, Remote, RemoteError, SchemaBody};
use tidemark_protocol::{
    messages::{
        CatalogEntry, CatalogPage, RegistrySettings, SchemaId, SchemaVersion, state_digest,
    },
    subject::{self, context_of, qualified},
};
use tidemark_source::Endpoint;
use tokio::time::Instant;

use super::{
    Mode, Obstacle,
    schema_source::{Definition, Listing},
};
use crate::some_of;

/// The average traffic of reading the registry again.
const BYTES_PER_SECOND: u64 = 2_000;
/// Most bytes of one reading, which is kept in memory.
const READING_BYTES_MAX: u64 = 256 << 20;
/// Most new ids that one round asks for.
const NEW_IDS_MAX: u32 = 100;
/// A promotion waits for a reading that takes up to this long. It leaves a slower one to the supervisor,
/// and accepts it for [`SLOW_READING_VALID`] after its end.
const QUICK_READING: Duration = Duration::from_secs(5);
const SLOW_READING_VALID: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct RemoteRegistry {
    /// With the endpoint for which it was made.
    remote: Option<(Remote, Identity)>,
    /// Which of the endpoint's URLs to use.
    turn: usize,
    contents: Contents,
    /// When the last complete reading ended, and how long it took.
    completed: Option<(Instant, Duration)>,
    due_at: Option<Instant>,
    /// Why the last attempt at a complete reading has failed.
    failure: Option<String>,
}

/// Stands for a URL with its credentials, and has its TLS settings.
type Identity = (u64, Option<Arc<rustls::ClientConfig>>);

#[derive(Debug, Default)]
struct Contents {
    max_ids: BTreeMap<String, u32>,
    settings: BTreeMap<String, RegistrySettings>,
    versions: BTreeMap<(String, u32), SchemaVersion>,
    definitions: BTreeMap<SchemaId, Definition>,
    /// The settings that Tidemark does not have, such as default rules.
    unsupported: BTreeSet<String>,
    is_listed: bool,
}

impl RemoteRegistry {
    pub(super) fn definition(&self, id: &SchemaId) -> Option<&Definition> {
        self.contents.definitions.get(id)
    }

    pub(super) fn warning(&self) -> Option<String> {
        let names = &self.contents.unsupported;
        (!names.is_empty()).then(|| {
            format!("these settings of the source's registry do not exist here: {}", some_of(names))
        })
    }

    pub(super) async fn update(
        &mut self,
        endpoint: &Endpoint,
        mode: Mode,
        listing: &mut Listing,
    ) -> Result<(), Obstacle> {
        let mut outcome = Ok(());
        for _ in 0..endpoint.urls.len() {
            outcome = Box::pin(self.read(endpoint, mode)).await;
            if outcome.is_ok() || endpoint.urls.len() == 1 {
                break;
            }
            self.turn += 1;
        }
        if !std::mem::replace(&mut self.contents.is_listed, true) {
            let page = self.contents.page();
            let mut catalog = Catalog::default();
            let revision = Some(state_digest(&page));
            catalog.add(page);
            *listing = Listing { revision, catalog };
        }
        Ok(outcome?)
    }

    async fn read(&mut self, endpoint: &Endpoint, mode: Mode) -> Result<(), String> {
        self.connect(endpoint)?;
        let (remote, _) = self.remote.as_ref().expect("it has connected");
        let began = Instant::now();
        let slow = self.completed.filter(|(_, took)| *took > QUICK_READING);
        let is_due = match (mode, slow) {
            (Mode::Final, Some((ended, _))) if ended.elapsed() > SLOW_READING_VALID => {
                self.due_at = None;
                return Err(
                    "the source's registry is being read again; repeat the command".to_owned()
                );
            }
            (Mode::Final, slow) => slow.is_none(),
            _ => self.due_at.is_none_or(|at| at <= began),
        };
        remote.take_transferred_bytes();
        if is_due {
            let read = Contents::read(remote).await;
            let pause = Duration::from_secs(remote.take_transferred_bytes() / BYTES_PER_SECOND);
            self.due_at = Some(Instant::now() + pause);
            self.failure = read.as_ref().err().cloned();
            self.contents = read?;
            self.completed = Some((Instant::now(), began.elapsed()));
        }
        if self.completed.is_some() {
            self.contents.read_new_ids(remote).await?;
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Keeps the client and its connections while the source's file is unchanged.
    fn connect(&mut self, endpoint: &Endpoint) -> Result<(), String> {
        let url = &endpoint.urls[self.turn % endpoint.urls.len()];
        let digest = state_digest(&(url.as_str(), &endpoint.authorization));
        let address = |tls: &Option<Arc<_>>| tls.as_ref().map(Arc::as_ptr);
        let is_same =
            |(known, tls): &Identity| *known == digest && address(tls) == address(&endpoint.tls);
        if self.remote.as_ref().is_some_and(|(_, identity)| is_same(identity)) {
            return Ok(());
        }
        let tls = match &endpoint.tls {
            Some(tls) => rustls::ClientConfig::clone(tls),
            None => tidemark_tls::system_client_config().map_err(|error| error.to_string())?,
        };
        let remote =
            Remote::new(url.clone(), tls, endpoint.authorization.as_deref(), READING_BYTES_MAX);
        self.remote = Some((remote.map_err(explain)?, (digest, endpoint.tls.clone())));
        self.due_at = None;
        Ok(())
    }
}

impl Contents {
    async fn read(remote: &Remote) -> Result<Self, String> {
        let read = remote.read(|_, _| ()).await.map_err(explain)?;
        let mut contents = Self { max_ids: read.max_ids, ..Self::default() };
        contents.add(read.versions, read.settings)?;
        Ok(contents)
    }

    async fn read_new_ids(&mut self, remote: &Remote) -> Result<(), String> {
        for _ in 0..NEW_IDS_MAX {
            let next = self.max_ids.get("").map_or(1, |max_id| max_id.saturating_add(1));
            let subjects = match remote.subjects_with(next).await {
                // Some registries refuse an id that no subject has.
                Err(RemoteError::Unauthorized(_)) => break,
                subjects => subjects.map_err(explain)?,
            };
            if subjects.is_empty() {
                break;
            }
            for subject in subjects {
                let (versions, config) = remote.subject(&subject).await.map_err(explain)?;
                self.add(versions, config.map(|it| (subject, it)))?;
            }
            self.note_id(&SchemaId::new("", next));
        }
        Ok(())
    }

    fn add(
        &mut self,
        versions: Vec<SchemaBody>,
        settings: impl IntoIterator<Item = (String, ConfigBody)>,
    ) -> Result<(), String> {
        self.is_listed = false;
        for body in versions {
            let (mut version, definition, guid) = body.into_version()?;
            version.subject = subject::canonical(&version.subject).map_err(|it| it.message)?;
            let id = SchemaId::new(context_of(&version.subject), version.id);
            self.note_id(&id);
            self.definitions.insert(id, (definition, guid));
            self.versions.insert((version.subject.clone(), version.version), version);
        }
        for (scope, config) in settings {
            let scope = subject::scope(&scope).map_err(|it| it.message)?;
            self.unsupported.extend(config.unsupported().map(quote));
            self.settings.insert(scope, config.settings()?);
        }
        Ok(())
    }

    fn note_id(&mut self, id: &SchemaId) {
        let max_id = self.max_ids.entry(id.context.clone()).or_default();
        *max_id = id.id.max(*max_id);
    }

    /// Lists it as a Tidemark registry would that had imported it.
    fn page(&self) -> CatalogPage {
        let entry = |version: &SchemaVersion| {
            let context = context_of(&version.subject);
            let (definition, _) = &self.definitions[&SchemaId::new(context, version.id)];
            let dependencies = definition.references.iter().filter_map(|reference| {
                let key = (qualified(context, &reference.subject), reference.version);
                Some(SchemaId::new(context_of(&key.0), self.versions.get(&key)?.id))
            });
            let identity = definition.identity(&dependencies.collect::<Vec<_>>());
            CatalogEntry::Version { version: version.clone(), identity, origin: None }
        };
        let settings = self.settings.clone().into_iter();
        let settings = settings.map(|(scope, settings)| CatalogEntry::Settings { scope, settings });
        let mut page = CatalogPage::default();
        page.max_ids = self.max_ids.clone().into_iter().collect();
        page.entries = self.versions.values().map(entry).chain(settings).collect();
        page
    }
}

fn explain(error: RemoteError) -> String {
    match error {
        RemoteError::Unauthorized(why) => {
            format!("{why}; correct the registry's credentials in the source's file")
        }
        other => other.to_string(),
    }
}
