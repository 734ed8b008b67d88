//! The JSON bodies of Confluent's Schema Registry API.
//!
//! Readers ignore nulls, and unknown fields beside a schema, because clients keep adding them. Writers
//! leave out empty fields, because old clients refuse any that they do not know.

mod remote;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::{Value, value::RawValue};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        Compatibility, RegistrySettings, SchemaDefinition, SchemaReference, SchemaType,
        SchemaVersion,
    },
};
pub use tidemark_schema::wire::{format_guid, parse_guid};

pub use self::remote::{Remote, RemoteContents, RemoteError, basic_authorization};

pub const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// A client with this request header takes responses with a GUID.
pub const ACCEPTS_UNKNOWN_HEADER: &str = "confluent-accept-unknown-properties";
/// Most bytes of a schema's `metadata`, and of its `ruleSet`.
pub const EXTRA_BYTES_MAX: usize = 256 << 10;

/// The response to `GET /v1/metadata/id`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ServerId {
    scope: ServerScope,
}

#[derive(Debug, Serialize, Deserialize)]
struct ServerScope {
    clusters: ServerClusters,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ServerClusters {
    kafka_cluster: String,
}

impl ServerId {
    pub fn of(cluster_id: &str) -> Self {
        let clusters = ServerClusters { kafka_cluster: cluster_id.to_owned() };
        Self { scope: ServerScope { clusters } }
    }

    pub fn into_cluster_id(self) -> String {
        self.scope.clusters.kafka_cluster
    }
}

/// A schema, with whatever is known of its place in a registry.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SchemaBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    references: Option<Vec<Reference>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_id: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<bool>,
    #[serde(skip_serializing)]
    schema_tags_to_add: Option<Vec<IgnoredAny>>,
    #[serde(skip_serializing)]
    schema_tags_to_remove: Option<Vec<IgnoredAny>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: Option<i32>,
}

impl SchemaBody {
    pub fn of(definition: SchemaDefinition) -> Self {
        let SchemaDefinition { schema_type, text, references, metadata, rules, .. } = definition;
        let reference = |SchemaReference { name, subject, version, .. }| Reference {
            name,
            subject,
            version: version.try_into().ok(),
        };
        let json = |text: Option<String>| RawValue::from_string(text?).ok();
        Self {
            schema_type: (schema_type != SchemaType::Avro).then(|| schema_type.name().to_owned()),
            references: (!references.is_empty())
                .then(|| references.into_iter().map(reference).collect()),
            metadata: json(metadata),
            rule_set: json(rules),
            schema: Some(text),
            ..Self::default()
        }
    }

    /// The version that the body describes, with its schema and its GUID.
    pub fn into_version(
        mut self,
    ) -> Result<(SchemaVersion, SchemaDefinition, Option<[u8; 16]>), String> {
        let number = |value: Option<i64>| u32::try_from(value?).ok();
        let (Some(subject), Some(version), Some(id)) =
            (self.subject.take(), number(self.version), number(self.id))
        else {
            return Err("a version lacks its subject, its number or its id".to_owned());
        };
        let definition = self.take_definition();
        let definition =
            definition.map_err(|it| format!("{subject} version {version}: {}", it.message))?;
        let version = SchemaVersion::new(subject, version, id, self.deleted == Some(true));
        Ok((version, definition, self.guid.as_deref().and_then(parse_guid)))
    }

    /// Takes the schema out of the body.
    pub fn take_definition(&mut self) -> Result<SchemaDefinition, Failure> {
        let mut tags = self.schema_tags_to_add.iter().chain(&self.schema_tags_to_remove);
        if tags.any(|it| !it.is_empty()) {
            return Err(invalid("changing tags is not supported; write them into the schema"));
        }
        let name = self.schema_type.take().filter(|name| !name.is_empty());
        let schema_type = name.map_or(Some(SchemaType::Avro), |name| SchemaType::from_name(&name));
        let schema_type =
            schema_type.ok_or_else(|| invalid("`schemaType` must be AVRO, PROTOBUF or JSON"))?;
        let text = self
            .schema
            .take()
            .ok_or_else(|| invalid("`schema` is missing; send it as a string"))?;
        let mut definition = SchemaDefinition::new(schema_type, text);
        for Reference { name, subject, version } in self.references.take().unwrap_or_default() {
            // -1 is the latest.
            let version = version.and_then(|it| it.try_into().ok()).unwrap_or(0);
            definition.references.push(SchemaReference::new(name, subject, version));
        }
        definition.metadata = self.metadata.take().map(|it| canonical(&it)).transpose()?;
        definition.rules = self.rule_set.take().map(|it| canonical(&it)).transpose()?;
        Ok(definition)
    }
}

/// One spelling for `metadata` or `ruleSet`, whichever client has written it.
fn canonical(json: &RawValue) -> Result<String, Failure> {
    fn drop_nulls(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                fields.retain(|_, field| !field.is_null());
                fields.values_mut().for_each(drop_nulls);
            }
            Value::Array(items) => items.iter_mut().for_each(drop_nulls),
            _ => {}
        }
    }
    if json.get().len() > EXTRA_BYTES_MAX {
        let message = format!("`metadata` and `ruleSet` can have {EXTRA_BYTES_MAX} bytes each");
        return Err(Failure::new(ErrorCode::SchemaTooLarge, message));
    }
    let value = serde_json::from_str(json.get()).ok().filter(Value::is_object);
    let mut value =
        value.ok_or_else(|| invalid("`metadata` and `ruleSet` must be JSON objects"))?;
    drop_nulls(&mut value);
    Ok(value.to_string())
}

fn invalid(message: &str) -> Failure {
    Failure::new(ErrorCode::InvalidSchema, message)
}

/// Settings. A change calls the level `compatibility`, and a description `compatibilityLevel`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ConfigBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility_level: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    compatibility_policy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    normalize: Option<bool>,
    #[serde(flatten, skip_serializing)]
    others: BTreeMap<String, Value>,
}

impl ConfigBody {
    pub fn of(settings: RegistrySettings) -> Self {
        let policy = |is_lenient| if is_lenient { "LENIENT" } else { "STRICT" }.to_owned();
        Self {
            compatibility: None,
            compatibility_level: settings.compatibility.map(|it| it.name().to_owned()),
            compatibility_policy: settings.is_lenient.map(policy),
            normalize: settings.normalize,
            others: BTreeMap::new(),
        }
    }

    /// The fields that ask for something that [`Self::settings`] leaves out.
    pub fn unsupported(&self) -> impl Iterator<Item = &str> {
        fn is_off(value: &Value) -> bool {
            match value {
                Value::Null | Value::Bool(false) => true,
                Value::String(text) => text.is_empty(),
                Value::Array(items) => items.is_empty(),
                Value::Object(fields) => fields.values().all(is_off),
                Value::Bool(true) | Value::Number(_) => false,
            }
        }
        self.others.iter().filter(|(_, value)| !is_off(value)).map(|(name, _)| name.as_str())
    }

    pub fn settings(&self) -> Result<RegistrySettings, String> {
        let mut settings = RegistrySettings::default();
        if let Some(name) = self.compatibility.as_ref().or(self.compatibility_level.as_ref()) {
            settings.compatibility = Some(compatibility(name)?);
        }
        settings.is_lenient = match &self.compatibility_policy {
            None => None,
            Some(name) if name.eq_ignore_ascii_case("strict") => Some(false),
            Some(name) if name.eq_ignore_ascii_case("lenient") => Some(true),
            Some(_) => return Err("the compatibility policy must be STRICT or LENIENT".to_owned()),
        };
        settings.normalize = self.normalize;
        Ok(settings)
    }
}

/// Parses the name of a compatibility level.
pub fn compatibility(name: &str) -> Result<Compatibility, String> {
    Compatibility::from_name(name).ok_or_else(|| {
        let names: Vec<_> = Compatibility::ALL.iter().map(|it| it.name()).collect();
        format!("the compatibility level must be one of {}", names.join(", "))
    })
}
