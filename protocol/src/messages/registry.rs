//! The schema registry. Any broker serves a [`RegistryRequest`]: it parses and compares schemas itself,
//! and sends [`RegistryStoreRequest`]s to the registry's coordinator, which only stores them.

use serde::{Deserialize, Serialize};

use super::schemas::{
    RegistryMode, RegistrySettings, SchemaDefinition, SchemaDigests, SchemaId, SchemaKey,
    SchemaVersion, StoredSchema,
};

/// Reads or changes the schema registry. Any broker answers, with the ACLs in
/// `docs/operations/schema-registry.md`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegistryRequest {
    pub call: RegistryCall,
    /// How long to wait for the coordinator.
    pub timeout_ms: u32,
}

impl RegistryRequest {
    pub fn new(call: RegistryCall, timeout_ms: u32) -> Self {
        Self { call, timeout_ms }
    }
}

/// Each variant names the fields of [`RegistryResponse`] that it fills in. A `scope` is a subject, a
/// context such as `:.staging:`, or empty for the whole registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RegistryCall {
    /// `schema`. `subject` may be empty; it selects the context of an id.
    Schema { key: SchemaKey, subject: String },
    /// One of `versions`, and `schema`. Without `version`, the latest.
    Version { subject: String, version: Option<u32>, deleted: bool },
    /// A page of `versions` in order, including soft-deleted ones.
    List { filter: VersionFilter, after: Option<(String, u32)> },
    /// `own` and `effective`.
    Settings { scope: String },
    /// A page of the `scopes` that have settings, in order.
    Scopes { after: Option<String> },
    /// `contexts`.
    Contexts,
    /// Finds the version with this schema: one of `versions`, and `schema`.
    LookUp { subject: String, definition: SchemaDefinition, normalize: bool, deleted: bool },
    /// `reasons`, which are empty if the schema is compatible.
    Check { subject: String, definition: SchemaDefinition, normalize: bool, against: Versions },
    /// Adds a version unless the subject has this schema: one of `versions`, `schema` and `is_new`,
    /// and warnings in `reasons`.
    Register { subject: String, definition: SchemaDefinition, normalize: bool },
    /// Like `Register`, with a given id and without checks. It never replaces anything.
    Import { subject: String, definition: SchemaDefinition, import: SchemaImport },
    /// The deleted `versions`, without the name of their subject.
    Delete { subject: String, versions: Versions, permanent: bool },
    /// `own` and `effective`, as they were before the change.
    Configure { scope: String, change: SettingsChange },
    /// Makes new schemas in a context get ids above `max_id`.
    ReserveIds { context: String, max_id: u32 },
}

impl RegistryCall {
    /// Whether a second attempt is harmless if the first one took effect.
    pub fn is_idempotent(&self) -> bool {
        !matches!(self, Self::Delete { .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum VersionFilter {
    Subject(String),
    /// With `latest_only`, each subject's latest live version, or else its latest soft-deleted one.
    Prefix {
        prefix: String,
        latest_only: bool,
    },
    /// The versions that are this schema. The fields are those of [`RegistryCall::Schema`].
    Using {
        key: SchemaKey,
        subject: String,
    },
    /// The versions whose schemas have a reference to this version.
    Referencing {
        subject: String,
        version: u32,
    },
}

/// Some of a subject's versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Versions {
    /// In a check: those that a registration would be checked against.
    All,
    Latest,
    One(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SchemaImport {
    pub id: u32,
    /// `None`: the subject's next version.
    pub version: Option<u32>,
    pub is_deleted: bool,
    /// Whether the subject has to be in the mode `IMPORT`.
    pub needs_mode: bool,
    /// The source's GUID, if it is to be kept. Ignored with `needs_mode`.
    #[serde(with = "serde_bytes")]
    pub guid: Option<[u8; 16]>,
}

impl SchemaImport {
    /// For a version of another registry, whatever the mode is here.
    pub fn of(version: &SchemaVersion) -> Self {
        let SchemaVersion { id, version, is_deleted, .. } = *version;
        Self { id, version: Some(version), is_deleted, needs_mode: false, guid: None }
    }

    pub fn in_import_mode(id: u32, version: Option<u32>) -> Self {
        Self { id, version, is_deleted: false, needs_mode: true, guid: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SettingsChange {
    /// Sets the given settings, except the mode, and keeps the others.
    Set(RegistrySettings),
    /// Removes all settings except the mode.
    Unset,
    /// Without `force`, the mode `IMPORT` needs a scope without live versions.
    SetMode {
        mode: RegistryMode,
        force: bool,
    },
    UnsetMode,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegistryResponse {
    pub versions: Vec<SchemaVersion>,
    /// Whether another page follows.
    pub has_more: bool,
    pub schema: Option<StoredSchema>,
    /// Whether the call added a version.
    pub is_new: bool,
    /// Incompatibilities, or warnings.
    pub reasons: Vec<String>,
    /// The settings of the scope itself.
    pub own: RegistrySettings,
    /// The same with inherited settings and defaults.
    pub effective: RegistrySettings,
    pub scopes: Vec<(String, RegistrySettings)>,
    /// Each context with the highest id that is used or reserved in it.
    pub contexts: Vec<(String, u32)>,
    /// Only for [`StoreCall::Inspect`]: the number and id of each live version.
    pub live: Vec<(u32, u32)>,
    /// Only for [`StoreCall::Catalog`].
    #[serde(default)]
    pub catalog: Option<CatalogPage>,
    /// Only for [`RegistryCall::List`]: the highest id of the versions that ACLs have kept from this page, or 0.
    #[serde(default)]
    pub hidden_max_id: u32,
}

/// From a broker to the registry's coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegistryStoreRequest {
    pub call: StoreCall,
}

impl RegistryStoreRequest {
    pub fn new(call: StoreCall) -> Self {
        Self { call }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StoreCall {
    /// A call that has no schema to parse.
    Direct(RegistryCall),
    /// `live` and `effective`; and one of `versions`, with `schema`, if a version has these digests.
    Inspect { subject: String, digests: SchemaDigests, normalize: bool, deleted: bool },
    /// Responds like [`RegistryCall::Register`], or with `RegistryChanged` if `basis` or
    /// `dependencies` are out of date.
    Add {
        subject: String,
        definition: SchemaDefinition,
        digests: SchemaDigests,
        /// The schema of each reference.
        dependencies: Vec<SchemaId>,
        basis: AddBasis,
    },
    /// The page of `catalog` after an entry, unless the registry still has the `known` revision.
    Catalog { known: Option<u64>, after: Option<CatalogEntry> },
    /// A mirror follows its source, for which `origin` stands.
    Follow { origin: u64, change: SchemaChange },
}

/// A part of a registry's listing, which has everything but the definitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CatalogPage {
    /// Differs after every change of the registry.
    pub revision: u64,
    /// In the first page: each context with the highest id that is used or reserved in it.
    pub max_ids: Vec<(String, u32)>,
    /// The versions come first, then the retired ids, and then the settings.
    pub entries: Vec<CatalogEntry>,
    pub has_more: bool,
}

/// `identity` is that of [`SchemaDigests`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CatalogEntry {
    /// `origin` stands for the source from which a mirror has copied it.
    Version {
        version: SchemaVersion,
        #[serde(with = "serde_bytes")]
        identity: [u8; 32],
        origin: Option<u64>,
    },
    /// An id whose last version was deleted permanently.
    Retired {
        id: SchemaId,
        #[serde(with = "serde_bytes")]
        identity: [u8; 32],
    },
    Settings {
        scope: String,
        settings: RegistrySettings,
    },
}

/// What a mirror changes in a registry, besides importing versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SchemaChange {
    /// Notes that these versions are copies, and whether they are soft-deleted.
    Mark(Vec<SchemaVersion>),
    /// Deletes a copied version permanently. With `keeps_schema`, its id still resolves.
    Remove { version: SchemaVersion, keeps_schema: bool },
    /// Replaces all settings of a scope but its mode.
    Settings { scope: String, settings: RegistrySettings },
}

/// Why a version may be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AddBasis {
    /// It is compatible with what [`StoreCall::Inspect`] returned.
    Checked {
        live: Vec<(u32, u32)>,
        effective: RegistrySettings,
    },
    Imported(SchemaImport),
}
