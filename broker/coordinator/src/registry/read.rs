//! The calls that change nothing.

use std::{collections::BTreeSet, ops::Bound};

use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        RegistryCall, RegistryResponse, SchemaDigests, SchemaId, SchemaKey, SchemaVersion,
        StoreCall, StoredSchema, VersionFilter,
    },
    subject::{self, context_of},
};

use super::{
    RegistryState,
    record::{Content, VersionValue},
    state::VersionKey,
    unsupported,
};

/// Most entries in a page. With subjects of the greatest length, they fit the header of a frame.
const PAGE_ENTRIES_MAX: usize = 2_000;

impl RegistryState {
    /// Serves a call that changes nothing, and refuses all others.
    pub fn read(&self, call: &StoreCall) -> Result<RegistryResponse, Failure> {
        let mut response = RegistryResponse::default();
        match call {
            StoreCall::Inspect { subject, digests, normalize, deleted } => {
                let subject = subject::canonical(subject)?;
                let effective = self.effective(&subject);
                let normalize = *normalize || effective.normalize == Some(true);
                if let Some((version, value)) = self.find(&subject, digests, normalize, *deleted) {
                    response = self.describe(&subject, version, value);
                }
                (response.live, response.effective) = (self.live(&subject), effective);
            }
            StoreCall::Direct(RegistryCall::Schema { key, subject }) => {
                response.schema = Some(self.stored(&self.resolve(*key, subject)?));
            }
            StoreCall::Direct(RegistryCall::Version { subject, version, deleted }) => {
                let subject = subject::canonical(subject)?;
                let (version, value) = self.version(&subject, *version, *deleted)?;
                response = self.describe(&subject, version, value);
            }
            StoreCall::Direct(RegistryCall::List { filter, after }) => {
                (response.versions, response.has_more) = page(self.list(filter, after.as_ref())?);
            }
            StoreCall::Direct(RegistryCall::Settings { scope }) => {
                response = self.describe_settings(&subject::scope(scope)?);
            }
            StoreCall::Direct(RegistryCall::Scopes { after }) => {
                let from = after.clone().map_or(Bound::Unbounded, Bound::Excluded);
                let scopes = self.settings.range((from, Bound::Unbounded));
                (response.scopes, response.has_more) =
                    page(scopes.map(|(scope, it)| (scope.clone(), *it)));
            }
            StoreCall::Direct(RegistryCall::Contexts) => {
                response.contexts = self.max_ids.clone().into_iter().collect();
            }
            StoreCall::Catalog { after, .. } => {
                response.catalog = Some(self.catalog(after.as_ref()));
            }
            _ => return Err(unsupported()),
        }
        Ok(response)
    }

    /// Whether the key is found, and no later registration could change what it resolves to.
    pub(super) fn is_unambiguous(&self, key: SchemaKey, subject: &str) -> bool {
        let (context, name) = subject::split(subject);
        let is_exact = name.is_empty() || !context.is_empty();
        self.resolve(key, subject).is_ok_and(|id| {
            is_exact || matches!(key, SchemaKey::Guid(_)) || self.is_version_of(&id, subject)
        })
    }

    /// An id is looked up in the context of `subject`. As in Confluent's registry, a subject without
    /// one also finds the id in any context where a subject of that name has it.
    fn resolve(&self, key: SchemaKey, subject: &str) -> Result<SchemaId, Failure> {
        let (context, name) = subject::split(subject);
        let exists = |id: &SchemaId| self.content(id).is_some();
        let found = match key {
            SchemaKey::Id(id) => {
                let searched =
                    self.max_ids.keys().filter(|_| context.is_empty() && !name.is_empty());
                let mut ids = searched.map(|context| SchemaId::new(context, id));
                let of_subject =
                    ids.find(|id| self.is_version_of(id, &format!("{}{name}", id.context)));
                of_subject.or_else(|| Some(SchemaId::new(context, id)).filter(exists))
            }
            SchemaKey::Guid(guid) => {
                let ids = self.with_guid(guid).filter(|id| exists(id));
                ids.min_by_key(|id| id.context != context).cloned()
            }
            _ => return Err(unsupported()),
        };
        found.ok_or_else(|| unknown_schema(key))
    }

    fn is_version_of(&self, id: &SchemaId, subject: &str) -> bool {
        let first = self.users_from(id, (subject.to_owned(), 0)).next();
        first.is_some_and(|(its, _)| its == subject)
    }

    /// A version by its number, or the latest. `deleted`: soft-deleted ones count.
    pub(super) fn version(
        &self,
        subject: &str,
        version: Option<u32>,
        deleted: bool,
    ) -> Result<(u32, VersionValue), Failure> {
        let counts = |it: &VersionValue| deleted || !it.is_deleted;
        let latest = self.versions_of(subject).rfind(|(_, it)| counts(it));
        let latest = latest.ok_or_else(|| unknown_subject(subject))?;
        let Some(version) = version else { return Ok(latest) };
        let found = self.versions.get(&(subject.to_owned(), version)).filter(|it| counts(it));
        found.map(|it| (version, *it)).ok_or_else(|| {
            let message =
                format!("subject {subject:?} has no version {version}; its latest is {}", latest.0);
            Failure::new(ErrorCode::UnknownSchemaVersion, message)
        })
    }

    /// The newest version with exactly this schema, or else with an equivalent one. Live versions come
    /// first.
    pub(super) fn find(
        &self,
        subject: &str,
        wanted: &SchemaDigests,
        normalize: bool,
        deleted: bool,
    ) -> Option<(u32, VersionValue)> {
        let mut id = SchemaId::new(context_of(subject), 0);
        let versions = self.versions_of(subject).filter(|(_, it)| deleted || !it.is_deleted);
        let ranked = versions.filter_map(|(version, value)| {
            id.id = value.id;
            let its = &self.schemas.get(&id)?.digests;
            let is_exact = its.identity == wanted.identity;
            let is_equivalent = wanted.resolved.is_some()
                && (its.resolved == wanted.resolved
                    || normalize && its.normalized == wanted.normalized);
            (is_exact || is_equivalent).then_some(((!value.is_deleted, is_exact), (version, value)))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, found)| found)
    }

    pub(super) fn describe(
        &self,
        subject: &str,
        version: u32,
        value: VersionValue,
    ) -> RegistryResponse {
        let mut response = RegistryResponse::default();
        response.versions.push(SchemaVersion::new(subject, version, value.id, value.is_deleted));
        response.schema = Some(self.stored(&SchemaId::new(context_of(subject), value.id)));
        response
    }

    fn stored(&self, id: &SchemaId) -> StoredSchema {
        let content = self.content(id).expect("the schema of a version has content").clone();
        let Content { definition, dependencies } = content;
        StoredSchema::new(id.clone(), self.schemas[id].digests.guid, definition, dependencies)
    }

    fn list<'a>(
        &'a self,
        filter: &'a VersionFilter,
        after: Option<&VersionKey>,
    ) -> Result<Box<dyn Iterator<Item = SchemaVersion> + 'a>, Failure> {
        let first = after.map(|(subject, version)| (subject.clone(), version.saturating_add(1)));
        let first = first.unwrap_or_default();
        let keys: Box<dyn Iterator<Item = VersionKey>> = match filter {
            VersionFilter::Subject(subject) => {
                let subject = subject::canonical(subject)?;
                self.version(&subject, None, true)?;
                let all = self.versions_of(&subject).map(move |(it, _)| (subject.clone(), it));
                Box::new(all.filter(move |key| *key >= first))
            }
            VersionFilter::Prefix { prefix, latest_only: false } => {
                let later = self.versions.range(first.max((prefix.clone(), 0))..);
                Box::new(
                    later
                        .map(|(key, _)| key.clone())
                        .take_while(move |it| it.0.starts_with(prefix)),
                )
            }
            VersionFilter::Prefix { prefix, latest_only: true } => {
                let after = after.map(|(subject, _)| (subject.clone(), u32::MAX));
                let first = self.next_latest(after.unwrap_or_default().max((prefix.clone(), 0)));
                let all =
                    std::iter::successors(first, |it| self.next_latest((it.0.clone(), u32::MAX)));
                Box::new(all.take_while(move |it| it.0.starts_with(prefix)))
            }
            VersionFilter::Using { key, subject } => {
                let id = self.resolve(*key, subject)?;
                let users = self.users_from(&id, first).take(PAGE_ENTRIES_MAX + 1);
                Box::new(users.cloned().collect::<Vec<_>>().into_iter())
            }
            VersionFilter::Referencing { subject, version } => {
                let key = (subject::canonical(subject)?, *version);
                self.version(&key.0, Some(*version), true)?;
                let referrers = self.referrers(&key).filter(|it| **it >= first);
                Box::new(referrers.cloned().collect::<BTreeSet<_>>().into_iter())
            }
            _ => return Err(unsupported()),
        };
        Ok(Box::new(keys.map(|key| {
            let VersionValue { id, is_deleted, .. } = self.versions[&key];
            SchemaVersion::new(key.0, key.1, id, is_deleted)
        })))
    }

    /// The latest version of the first subject from `from` on: a live one, if it has any.
    fn next_latest(&self, from: VersionKey) -> Option<VersionKey> {
        let ((subject, _), _) = self.versions.range(from..).next()?;
        let latest =
            self.version(subject, None, false).or_else(|_| self.version(subject, None, true));
        Some((subject.clone(), latest.ok()?.0))
    }
}

/// The first page, and whether there is more.
pub(super) fn page<T>(mut entries: impl Iterator<Item = T>) -> (Vec<T>, bool) {
    (entries.by_ref().take(PAGE_ENTRIES_MAX).collect(), entries.next().is_some())
}

pub fn unknown_schema(key: SchemaKey) -> Failure {
    let message = match key {
        SchemaKey::Id(id) => format!("no schema has the id {id}"),
        _ => "no schema has this GUID".to_owned(),
    };
    Failure::new(ErrorCode::UnknownSchema, message)
}

fn unknown_subject(subject: &str) -> Failure {
    Failure::new(ErrorCode::UnknownSubject, format!("there is no subject {subject:?}"))
}
