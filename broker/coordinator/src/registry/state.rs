//! The registry's state: the last record of every key, and indexes over them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(super) use tidemark_protocol::subject::transfer::VersionKey;
use tidemark_protocol::{
    messages::{RegistrySettings, SchemaId},
    subject::{context_of, qualified},
};

use super::record::{Change, Content, SchemaValue, VersionValue};
use crate::LoadError;

/// The default is the empty registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistryState {
    pub(super) schemas: BTreeMap<SchemaId, Arc<SchemaValue>>,
    pub(super) versions: BTreeMap<VersionKey, VersionValue>,
    pub(super) settings: BTreeMap<String, RegistrySettings>,
    pub(super) max_ids: BTreeMap<String, u32>,
    by_guid: BTreeSet<([u8; 16], SchemaId)>,
    /// The versions that are each schema.
    users: BTreeSet<(SchemaId, VersionKey)>,
    /// The schemas that have a reference to each version.
    referrers: BTreeSet<(VersionKey, SchemaId)>,
    bytes: usize,
}

impl RegistryState {
    /// About the memory that it takes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Including soft-deleted ones.
    pub fn version_count(&self) -> usize {
        self.versions.len()
    }

    /// The result does not depend on the order of changes to different keys.
    pub(super) fn apply(&mut self, change: Change) {
        self.bytes += change.bytes();
        let replaced = match change {
            Change::Schema(id, value) => {
                let old = self.schemas.insert(id.clone(), Arc::clone(&value));
                if let Some(old) = &old {
                    self.by_guid.remove(&(old.digests.guid, id.clone()));
                    for version in references(&id, old) {
                        self.referrers.remove(&(version, id.clone()));
                    }
                }
                self.by_guid.insert((value.digests.guid, id.clone()));
                self.referrers.extend(references(&id, &value).map(|it| (it, id.clone())));
                old.map(|old| Change::Schema(id, old))
            }
            Change::Version(subject, version, value) => {
                let key = (subject, version);
                let old = replace(&mut self.versions, &key, value);
                let user =
                    |it: VersionValue| (SchemaId::new(context_of(&key.0), it.id), key.clone());
                if let Some(old) = old {
                    self.users.remove(&user(old));
                }
                self.users.extend(value.map(user));
                Some(Change::Version(key.0, version, old))
            }
            Change::Settings(scope, value) => {
                let old = replace(&mut self.settings, &scope, value);
                Some(Change::Settings(scope, old))
            }
            Change::MaxId(context, id) => {
                self.max_ids.insert(context.clone(), id).map(|old| Change::MaxId(context, old))
            }
        };
        self.bytes -= replaced.as_ref().map_or(0, Change::bytes);
    }

    /// Finds what a lost record would leave behind.
    pub(super) fn check(&self) -> Result<(), LoadError> {
        let contradiction = |what: String| Err(LoadError::Contradiction(what));
        for (id, (subject, version)) in &self.users {
            if self.content(id).is_none() {
                return contradiction(format!("version {version} of {subject:?} has no schema"));
            }
        }
        for ((subject, version), id) in &self.referrers {
            if !self.versions.contains_key(&(subject.clone(), *version)) {
                return contradiction(format!(
                    "schema {} lacks version {version} of {subject:?}",
                    id.id
                ));
            }
        }
        match self.schemas.keys().find(|it| it.id > self.max_id(&it.context)) {
            Some(id) => contradiction(format!("schema {} is above the highest id", id.id)),
            None => Ok(()),
        }
    }

    pub(super) fn content(&self, id: &SchemaId) -> Option<&Content> {
        self.schemas.get(id)?.content.as_ref()
    }

    pub(super) fn max_id(&self, context: &str) -> u32 {
        self.max_ids.get(context).copied().unwrap_or(0)
    }

    /// In the order of their numbers, including soft-deleted ones.
    pub(super) fn versions_of(
        &self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = (u32, VersionValue)> + Clone + use<'_> {
        let range = (subject.to_owned(), 0)..=(subject.to_owned(), u32::MAX);
        self.versions.range(range).map(|((_, version), value)| (*version, *value))
    }

    /// The number and id of each live version.
    pub(super) fn live(&self, subject: &str) -> Vec<(u32, u32)> {
        let live = self.versions_of(subject).filter(|(_, it)| !it.is_deleted);
        live.map(|(version, it)| (version, it.id)).collect()
    }

    /// Includes ids whose last version was deleted permanently.
    pub(super) fn with_guid(&self, guid: [u8; 16]) -> impl Iterator<Item = &SchemaId> {
        let later = self.by_guid.range((guid, SchemaId::new("", 0))..);
        later.take_while(move |(its, _)| *its == guid).map(|(_, id)| id)
    }

    /// The versions that are this schema, from `first` on.
    pub(super) fn users_from<'a>(
        &'a self,
        id: &'a SchemaId,
        first: VersionKey,
    ) -> impl Iterator<Item = &'a VersionKey> {
        let later = self.users.range((id.clone(), first)..);
        later.take_while(move |(its, _)| its == id).map(|(_, version)| version)
    }

    pub(super) fn users<'a>(&'a self, id: &'a SchemaId) -> impl Iterator<Item = &'a VersionKey> {
        self.users_from(id, VersionKey::default())
    }

    /// The versions whose schemas have a reference to this one.
    pub(super) fn referrers<'a>(
        &'a self,
        version: &'a VersionKey,
    ) -> impl Iterator<Item = &'a VersionKey> {
        let later = self.referrers.range((version.clone(), SchemaId::new("", 0))..);
        later.take_while(move |(its, _)| its == version).flat_map(|(_, id)| self.users(id))
    }
}

/// The versions that a schema has references to.
pub(super) fn references<'a>(
    id: &'a SchemaId,
    value: &'a SchemaValue,
) -> impl Iterator<Item = VersionKey> + 'a {
    let references = value.content.iter().flat_map(|content| &content.definition.references);
    references.map(|it| (qualified(&id.context, &it.subject), it.version))
}

fn replace<K: Ord + Clone, V>(map: &mut BTreeMap<K, V>, key: &K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    }
}
