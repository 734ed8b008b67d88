//! What the schema registry stores: schemas, versions of subjects, and settings.

use serde::{Deserialize, Serialize};
#[cfg(feature = "sha2")]
use sha2::{Digest as _, Sha256};

use super::data::wire_enum;

/// An enum with a number on the wire and the names of Confluent's API.
macro_rules! named_enum {
    (
        $(#[$attribute:meta])* pub enum $name:ident {
            $($(#[$of_variant:meta])* $variant:ident = $code:literal, $text:literal;)+
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(into = "u8", try_from = "u8")]
        #[non_exhaustive]
        pub enum $name { $($(#[$of_variant])* $variant,)+ }

        wire_enum!($name { $($variant = $code),+ });

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// The name in Confluent's API.
            pub const fn name(self) -> &'static str { match self { $(Self::$variant => $text,)+ } }

            /// Ignores case, and takes `-` for `_`.
            pub fn from_name(name: &str) -> Option<Self> {
                let name = name.replace('-', "_");
                Self::ALL.iter().copied().find(|it| it.name().eq_ignore_ascii_case(&name))
            }
        }
    };
}

named_enum! {
    pub enum SchemaType {
        #[default]
        Avro = 0, "AVRO";
        Protobuf = 1, "PROTOBUF";
        Json = 2, "JSON";
    }
}

named_enum! {
    /// What a new version of a subject must be compatible with. The transitive levels check all live
    /// versions, the others only the latest.
    pub enum Compatibility {
        None = 0, "NONE";
        /// The new schema reads old data.
        #[default]
        Backward = 1, "BACKWARD";
        BackwardTransitive = 2, "BACKWARD_TRANSITIVE";
        /// Old schemas read new data.
        Forward = 3, "FORWARD";
        ForwardTransitive = 4, "FORWARD_TRANSITIVE";
        /// Both.
        Full = 5, "FULL";
        FullTransitive = 6, "FULL_TRANSITIVE";
    }
}

impl Compatibility {
    pub const fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    pub const fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    pub const fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }
}

named_enum! {
    pub enum RegistryMode {
        #[default]
        ReadWrite = 0, "READWRITE";
        ReadOnly = 1, "READONLY";
        /// Read-only, whatever the modes of the subjects in its scope are.
        ReadOnlyOverride = 2, "READONLY_OVERRIDE";
        /// Registrations bring their own ids, and are not checked.
        Import = 3, "IMPORT";
    }
}

/// The settings of a subject, a context or the registry. `None`: inherited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegistrySettings {
    pub compatibility: Option<Compatibility>,
    /// Whether optional properties can be added to and removed from any JSON Schema object.
    pub is_lenient: Option<bool>,
    /// Whether schemas are normalized even if a request does not ask for it.
    pub normalize: Option<bool>,
    pub mode: Option<RegistryMode>,
}

impl RegistrySettings {
    /// These settings, with those of `parent` where they have none.
    #[must_use]
    pub fn or(self, parent: Self) -> Self {
        Self {
            compatibility: self.compatibility.or(parent.compatibility),
            is_lenient: self.is_lenient.or(parent.is_lenient),
            normalize: self.normalize.or(parent.normalize),
            mode: self.mode.or(parent.mode),
        }
    }

    /// What applies to a scope, with its compatibility and its mode. `own` has the settings that each scope sets.
    pub fn effective(scope: &str, own: impl Fn(&str) -> Self) -> Self {
        let chain = [scope, crate::subject::context_of(scope), ""].map(own);
        let mut effective = chain.into_iter().fold(Self::default(), Self::or);
        if chain.iter().any(|it| it.mode == Some(RegistryMode::ReadOnlyOverride)) {
            effective.mode = Some(RegistryMode::ReadOnlyOverride);
        }
        effective.compatibility.get_or_insert_default();
        effective.mode.get_or_insert_default();
        effective
    }
}

/// A schema that another one imports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SchemaReference {
    /// An Avro full name, a Protobuf import path, or the URL of a `$ref`.
    pub name: String,
    pub subject: String,
    /// 0 in a request: the latest.
    pub version: u32,
}

impl SchemaReference {
    pub fn new(name: impl Into<String>, subject: impl Into<String>, version: u32) -> Self {
        Self { name: name.into(), subject: subject.into(), version }
    }
}

/// Everything that makes up the identity of a schema.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SchemaDefinition {
    pub schema_type: SchemaType,
    pub text: String,
    pub references: Vec<SchemaReference>,
    /// Confluent's `metadata` and `ruleSet` as JSON. They are stored for clients, which apply them.
    pub metadata: Option<String>,
    /// Confluent's `ruleSet`, as JSON.
    pub rules: Option<String>,
}

impl SchemaDefinition {
    pub fn new(schema_type: SchemaType, text: impl Into<String>) -> Self {
        Self { schema_type, text: text.into(), ..Self::default() }
    }

    /// The length of all its text, in bytes.
    pub fn bytes(&self) -> usize {
        let references = self.references.iter().map(|it| it.name.len() + it.subject.len());
        let extras = self.metadata.iter().chain(&self.rules).map(String::len);
        self.text.len() + references.chain(extras).sum::<usize>()
    }

    /// A SHA-256 of it and of the schemas that its references resolve to. It is stored, and so must never
    /// change. A GUID would not do: it is an MD5, and the number of a deleted version can be reused.
    #[cfg(feature = "sha2")]
    pub fn identity(&self, dependencies: &[SchemaId]) -> [u8; 32] {
        let mut hash = Sha256::new();
        let mut add = |tag: u8, part: &[u8]| {
            hash.update([tag]);
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        };
        add(self.schema_type.into(), self.text.as_bytes());
        for reference in &self.references {
            add(b'n', reference.name.as_bytes());
            add(b's', reference.subject.as_bytes());
            add(b'v', &reference.version.to_be_bytes());
        }
        for dependency in dependencies {
            add(b'c', dependency.context.as_bytes());
            add(b'i', &dependency.id.to_be_bytes());
        }
        for (tag, part) in [(b'm', &self.metadata), (b'r', &self.rules)] {
            if let Some(part) = part {
                add(tag, part.as_bytes());
            }
        }
        hash.finalize().into()
    }
}

/// Hashes by which the coordinator, which parses nothing, recognizes a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SchemaDigests {
    /// A SHA-256 of the definition and its dependencies. See [`SchemaDefinition::identity`].
    #[serde(with = "serde_bytes")]
    pub identity: [u8; 32],
    #[serde(with = "serde_bytes")]
    pub guid: [u8; 16],
    /// The same for all spellings of a schema. `None`: it cannot be parsed.
    #[serde(with = "serde_bytes")]
    pub resolved: Option<[u8; 16]>,
    /// The same for all schemas with one normal form.
    #[serde(with = "serde_bytes")]
    pub normalized: Option<[u8; 16]>,
}

/// How a record names its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SchemaKey {
    Id(u32),
    Guid(#[serde(with = "serde_bytes")] [u8; 16]),
}

/// An id with its context, which is empty or like `:.staging:`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SchemaId {
    pub context: String,
    pub id: u32,
}

impl SchemaId {
    pub fn new(context: impl Into<String>, id: u32) -> Self {
        Self { context: context.into(), id }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoredSchema {
    pub id: SchemaId,
    #[serde(with = "serde_bytes")]
    pub guid: [u8; 16],
    pub definition: SchemaDefinition,
    /// The schema of each of the definition's references.
    pub dependencies: Vec<SchemaId>,
}

impl StoredSchema {
    pub fn new(
        id: SchemaId,
        guid: [u8; 16],
        definition: SchemaDefinition,
        dependencies: Vec<SchemaId>,
    ) -> Self {
        Self { id, guid, definition, dependencies }
    }
}

/// A version of a subject. Its id is in the subject's context.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SchemaVersion {
    pub subject: String,
    pub version: u32,
    pub id: u32,
    /// Soft-deleted: hidden from lists and checks, but its id still resolves.
    pub is_deleted: bool,
}

impl SchemaVersion {
    pub fn new(subject: impl Into<String>, version: u32, id: u32, is_deleted: bool) -> Self {
        Self { subject: subject.into(), version, id, is_deleted }
    }
}
