//! Tells a client whether a topic that validates schemas would accept a record.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_client::{Admin, AdminError, ProducerRecord};
use tidemark_protocol::{
    ErrorCode,
    messages::{SchemaKey, SettingValue, VersionFilter},
    subject,
};
use tidemark_schema::Schema;

use super::{Part, Schemas, describe, payload, schema_key};

/// Validates the records for one topic.
#[derive(Debug)]
pub struct Validator {
    admin: Admin,
    topic: String,
    schemas: Arc<Schemas>,
    rules: Vec<Rule>,
    /// The schemas that the topic accepts; parsed if payloads are checked.
    admitted: BTreeMap<(Part, SchemaKey), Option<Arc<Schema>>>,
}

#[derive(Clone, Copy, Debug)]
struct Rule {
    part: Part,
    /// Whether the payload is checked, and not only its schema id.
    is_full: bool,
    subjects: Subjects,
}

/// The subjects whose schemas a topic accepts.
#[derive(Clone, Copy, Debug)]
enum Subjects {
    Own,
    Prefixed,
    Any,
}

impl Validator {
    /// `settings` are the topic's effective ones.
    pub fn new(admin: Admin, topic: &str, settings: &[SettingValue]) -> Self {
        let rules = [Part::Key, Part::Value].into_iter();
        Self {
            admin,
            topic: topic.to_owned(),
            schemas: Schemas::new(0),
            rules: rules.filter_map(|part| Rule::of(part, settings)).collect(),
            admitted: BTreeMap::new(),
        }
    }

    /// The inner error says why the topic rejects the record. Fails if the registry cannot be asked.
    pub async fn validate(
        &mut self,
        record: &ProducerRecord,
    ) -> Result<Result<(), String>, AdminError> {
        for rule in self.rules.clone() {
            let bytes = match rule.part {
                Part::Key => record.key.as_deref(),
                Part::Value => record.value.as_deref(),
            };
            let Some(bytes) = bytes else { continue };
            let header = record.headers.iter().rfind(|it| it.key == rule.part.header());
            let header = header.and_then(|it| it.value.as_deref());
            if let Err(why) = self.validate_part(rule, bytes, header).await? {
                let part = rule.part.name();
                return Ok(Err(format!("{} validates schemas, and its {part} {why}", self.topic)));
            }
        }
        Ok(Ok(()))
    }

    async fn validate_part(
        &mut self,
        rule: Rule,
        bytes: &[u8],
        header: Option<&[u8]>,
    ) -> Result<Result<(), String>, AdminError> {
        let Some(key) = schema_key(bytes, header) else {
            return Ok(Err("names no schema".to_owned()));
        };
        if !self.admitted.contains_key(&(rule.part, key)) && !self.admit(rule, key).await? {
            return Ok(Err(format!("names the {}, which is not registered for it", describe(key))));
        }
        let Some(schema) = &self.admitted[&(rule.part, key)] else { return Ok(Ok(())) };
        let valid = schema.validate(&payload(bytes, header));
        Ok(valid.map_err(|error| format!("does not match the {}: {error}", describe(key))))
    }

    /// Returns whether the topic accepts the schema, and then remembers it.
    async fn admit(&mut self, rule: Rule, key: SchemaKey) -> Result<bool, AdminError> {
        let own = rule.part.subject(&self.topic);
        let filter = VersionFilter::Using { key, subject: own.clone() };
        let versions = match self.admin.schema_versions(filter).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownSchema) => Vec::new(),
            versions => versions?,
        };
        let counts = |name: &str| match rule.subjects {
            Subjects::Own => name == own,
            Subjects::Prefixed => name.starts_with(&format!("{}-", self.topic)),
            Subjects::Any => true,
        };
        if !versions.iter().any(|it| !it.is_deleted && counts(subject::split(&it.subject).1)) {
            return Ok(false);
        }
        let schema = if rule.is_full {
            let stored = self.admin.schema(key, &own).await?;
            Some(self.schemas.parsed(&self.admin, stored).await?)
        } else {
            None
        };
        self.admitted.insert((rule.part, key), schema);
        Ok(true)
    }
}

impl Rule {
    /// `None`: the topic does not validate this part.
    fn of(part: Part, settings: &[SettingValue]) -> Option<Self> {
        let value = |name: String| Some(&*settings.iter().find(|it| it.name == name)?.value);
        let name = part.name();
        let confluents = value(format!("confluent.{name}.schema.validation"));
        let is_full = match (value(format!("{name}_schema")), confluents) {
            (Some("full"), _) => true,
            (Some("id"), _) | (_, Some("true")) => false,
            _ => return None,
        };
        let strategy = value(format!("confluent.{name}.subject.name.strategy"));
        let subjects = match strategy.and_then(|class| class.rsplit('.').next()) {
            Some("RecordNameStrategy") => Subjects::Any,
            Some("TopicRecordNameStrategy") => Subjects::Prefixed,
            _ => Subjects::Own,
        };
        Some(Self { part, is_full, subjects })
    }
}
