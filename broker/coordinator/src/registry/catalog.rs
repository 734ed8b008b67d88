//! Lists a registry without the text of its schemas, so that a mirror can compare two of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
};

use tidemark_protocol::{
    messages::{CatalogEntry, CatalogPage, RegistrySettings, SchemaId, SchemaVersion},
    subject::context_of,
};

use super::{RegistryState, read::page, record::VersionValue, state::VersionKey};

/// All pages of a registry's listing.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The highest id that is used or reserved in each context.
    pub(super) max_ids: BTreeMap<String, u32>,
    pub(super) versions: BTreeMap<VersionKey, VersionValue>,
    pub(super) identities: BTreeMap<SchemaId, [u8; 32]>,
    /// The ids whose last version was deleted permanently.
    pub(super) retired: BTreeSet<SchemaId>,
    pub(super) settings: BTreeMap<String, RegistrySettings>,
}

impl Catalog {
    /// A catalog without entries, which is enough to decide on reservations and open claims.
    pub fn of_contexts(max_ids: Vec<(String, u32)>) -> Self {
        Self { max_ids: max_ids.into_iter().collect(), ..Self::default() }
    }

    /// Returns the entry after which the next page begins, unless this is the last one.
    pub fn add(&mut self, page: CatalogPage) -> Option<CatalogEntry> {
        let after = page.entries.last().filter(|_| page.has_more).cloned();
        for (context, max_id) in page.max_ids {
            self.note_id(context, max_id);
        }
        for entry in page.entries {
            match entry {
                CatalogEntry::Version { version, identity, origin } => {
                    let SchemaVersion { subject, version, id, is_deleted, .. } = version;
                    self.note_id(context_of(&subject).to_owned(), id);
                    self.identities.insert(SchemaId::new(context_of(&subject), id), identity);
                    self.versions
                        .insert((subject, version), VersionValue { id, is_deleted, origin });
                }
                CatalogEntry::Retired { id, identity } => {
                    self.identities.insert(id.clone(), identity);
                    self.retired.insert(id);
                }
                CatalogEntry::Settings { scope, settings } => {
                    self.settings.insert(scope, settings);
                }
                _ => {}
            }
        }
        after
    }

    fn note_id(&mut self, context: String, id: u32) {
        let max_id = self.max_ids.entry(context).or_default();
        *max_id = id.max(*max_id);
    }

    /// See [`tidemark_protocol::messages::SchemaDefinition::identity`].
    pub fn identity(&self, id: &SchemaId) -> Option<[u8; 32]> {
        self.identities.get(id).copied()
    }

    /// The highest id that is used or reserved in any context.
    pub(super) fn max_id(&self) -> u32 {
        self.max_ids.values().copied().max().unwrap_or(0)
    }
}

impl From<&RegistryState> for Catalog {
    fn from(state: &RegistryState) -> Self {
        let mut catalog = Self::default();
        let mut after = catalog.add(state.catalog(None));
        while let Some(last) = after {
            after = catalog.add(state.catalog(Some(&last)));
        }
        catalog
    }
}

impl RegistryState {
    /// The entries after one: first versions, then retired ids, then settings.
    pub(super) fn catalog(&self, after: Option<&CatalogEntry>) -> CatalogPage {
        let (mut versions, mut ids, mut scopes) = (Some(Unbounded), Some(Unbounded), Unbounded);
        match after {
            Some(CatalogEntry::Version { version, .. }) => {
                versions = Some(Excluded((version.subject.clone(), version.version)));
            }
            Some(CatalogEntry::Retired { id, .. }) => {
                (versions, ids) = (None, Some(Excluded(id.clone())));
            }
            Some(CatalogEntry::Settings { scope, .. }) => {
                (versions, ids, scopes) = (None, None, Excluded(scope.clone()));
            }
            _ => {}
        }
        let versions = versions.into_iter().flat_map(|from| self.versions.range((from, Unbounded)));
        let versions = versions.map(|((subject, version), value)| CatalogEntry::Version {
            version: SchemaVersion::new(subject, *version, value.id, value.is_deleted),
            identity: self.schemas[&SchemaId::new(context_of(subject), value.id)].digests.identity,
            origin: value.origin,
        });
        let schemas = ids.into_iter().flat_map(|from| self.schemas.range((from, Unbounded)));
        let retired = schemas.filter(|(_, it)| it.content.is_none()).map(|(id, it)| {
            CatalogEntry::Retired { id: id.clone(), identity: it.digests.identity }
        });
        let settings = self.settings.range((scopes, Unbounded));
        let settings = settings
            .map(|(scope, it)| CatalogEntry::Settings { scope: scope.clone(), settings: *it });
        let mut listed = CatalogPage::default();
        (listed.entries, listed.has_more) = page(versions.chain(retired).chain(settings));
        if after.is_none() {
            listed.max_ids = self.max_ids.clone().into_iter().collect();
        }
        listed
    }
}
