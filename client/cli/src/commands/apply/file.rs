//! The YAML format that `apply` reads and `cluster export` writes. The comments of its fields are the descriptions in its JSON
//! Schema.

mod acls;
mod values;

use std::{collections::BTreeMap, path::PathBuf};

use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error as _, IgnoredAny},
};
use tidemark_protocol::messages::{
    Compatibility, QuotaEntity, RegistryMode, RegistrySettings, SchemaType,
};

pub(super) use self::{
    acls::{Acl, ShortAcl},
    values::{Located, Named, Origin, Scalar, Size, Word},
};

/// Settings by Tidemark's or Kafka's names.
pub(super) type Settings = BTreeMap<String, Located<Scalar>>;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The objects of a Tidemark cluster.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct File {
    /// A place for YAML anchors. It has no effect.
    #[serde(skip_serializing)]
    #[schemars(with = "serde_json::Value")]
    pub(super) anchors: IgnoredAny,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) scope: Scope,
    /// All defaults of topic settings that are set by command. Without this key, they stay as they are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topic_defaults: Option<Located<Settings>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) topics: BTreeMap<String, Located<Topic>>,
    /// By user name, certificate subject, `ANONYMOUS` or `*`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) users: BTreeMap<String, Located<User>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) quotas: Vec<Located<Quota>>,
    /// The settings of the schema registry, which subjects inherit. Without this key, they stay as they are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) schema_defaults: Option<Located<SchemaSettings>>,
    /// By subject or context.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) schemas: BTreeMap<String, Located<Subject>>,
    /// All settings of share groups and Streams groups, by group.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) groups: BTreeMap<String, Located<Settings>>,
}

/// What `--prune` removes unless it is listed. `*` is a wildcard.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Scope {
    /// These users, and their ACLs that allow something.
    pub(super) users: Vec<String>,
    /// The ACLs that deny something to these users.
    pub(super) denials: Vec<String>,
    /// The quotas whose user, client id and IP address each match.
    pub(super) quotas: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Topic {
    /// Delete the topic and its records.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) absent: bool,
    /// It can only grow. Default: the broker's for a new topic, and any for an existing one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) partitions: Option<u32>,
    /// `tidemark partition move` changes that of an existing topic. Default: as for `partitions`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) replication_factor: Option<u16>,
    /// All settings of its own. Others are reset to their defaults.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) settings: Settings,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct User {
    /// Read only to create the user. An existing one keeps its password.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "password")]
    pub(super) password: Option<Password>,
    /// It logs in with a token or a certificate, and needs no password.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) external: bool,
    /// Topics, as for `tidemark user grant --produce`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) produce: Vec<String>,
    /// Topics, as for `tidemark user grant --consume`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) consume: Vec<String>,
    /// Groups besides those that are named after the user.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) groups: Vec<String>,
    /// Allow every operation.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) admin: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) allow: Vec<ShortAcl>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) deny: Vec<ShortAcl>,
    /// The ACLs that `allow` and `deny` cannot express, such as those for one host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) acls: Vec<Acl>,
}

/// Where a password is. Give one of the two keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Password {
    /// Its first line is the password. The path is relative to this file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) file: Option<PathBuf>,
    /// The name of an environment variable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) env: Option<String>,
}

/// The error repeats nothing of the value, which may be a password.
fn password<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Password>, D::Error> {
    let cure = "a password must not be written in this file; expected `password: {file: PATH}` or `password: {env: VARIABLE}`";
    Option::deserialize(from).map_err(|_| D::Error::custom(cure))
}

/// A name that was left empty would widen its quota to all names.
fn name<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    let name = Option::<String>::deserialize(from)?.filter(|name| !name.is_empty());
    name.map(Some)
        .ok_or_else(|| D::Error::custom("the name is empty; give one, `'*'`, or remove the key"))
}

/// Rates for each broker. A name of `*` stands for each without a quota of its own.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Quota {
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "name")]
    pub(super) user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "name")]
    pub(super) client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "name")]
    pub(super) ip: Option<String>,
    /// Bytes per second, such as `5MiB`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) produce: Option<Size>,
    /// Bytes per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) consume: Option<Size>,
    /// New connections per second, only for an IP address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) connections: Option<u64>,
}

impl Quota {
    pub(super) fn entity(&self) -> QuotaEntity {
        crate::commands::quota::entity([&self.user, &self.client_id, &self.ip].map(Option::clone))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct SchemaSettings {
    #[serde(skip_serializing_if = "Option::is_none")]
    compatibility: Option<Named<Compatibility>>,
    /// Whether optional properties can be added to and removed from any JSON Schema object.
    #[serde(skip_serializing_if = "Option::is_none")]
    lenient: Option<bool>,
    /// Whether schemas are normalized when they are registered.
    #[serde(skip_serializing_if = "Option::is_none")]
    normalize: Option<bool>,
    /// Without this key, it stays as it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<Named<RegistryMode>>,
}

impl SchemaSettings {
    pub(super) fn mode(self) -> Option<RegistryMode> {
        self.mode.map(|named| named.0)
    }

    pub(super) fn without_mode(self) -> Self {
        Self { mode: None, ..self }
    }
}

impl From<RegistrySettings> for SchemaSettings {
    fn from(settings: RegistrySettings) -> Self {
        let RegistrySettings { compatibility, is_lenient, normalize, mode, .. } = settings;
        Self {
            compatibility: compatibility.map(Named),
            lenient: is_lenient,
            normalize,
            mode: mode.map(Named),
        }
    }
}

impl From<SchemaSettings> for RegistrySettings {
    fn from(written: SchemaSettings) -> Self {
        let mut settings = Self::default();
        settings.compatibility = written.compatibility.map(|named| named.0);
        settings.is_lenient = written.lenient;
        settings.normalize = written.normalize;
        settings.mode = written.mode();
        settings
    }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Subject {
    /// Soft-delete all its versions.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) absent: bool,
    /// All settings of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) settings: SchemaSettings,
    /// Oldest first. Versions that are not listed stay.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) versions: Vec<Located<Version>>,
}

/// A schema. Give `file` or `text`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Version {
    /// With `id`: the schema gets exactly these numbers, or nothing is applied.
    #[serde(rename = "version", skip_serializing_if = "Option::is_none")]
    pub(super) number: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<u32>,
    /// Only with `id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) guid: Option<String>,
    /// It is soft-deleted. Only with `id`.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) deleted: bool,
    /// Default: by the extension of `file`.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub(super) schema_type: Option<Named<SchemaType>>,
    /// The path is relative to this file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) text: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) references: Vec<Reference>,
    /// Confluent's `metadata`, as JSON text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) metadata: Option<String>,
    /// Confluent's `ruleSet`, as JSON text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rules: Option<String>,
}

/// A schema that another one imports.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Reference {
    /// An Avro type, an import path or a `$ref`.
    pub(super) name: String,
    pub(super) subject: String,
    pub(super) version: u32,
}
