//! The routes for one schema or version.

use serde_json::json;
use tidemark_formats::confluent::{SchemaBody, format_guid, parse_guid};
use tidemark_protocol::messages::{
    RegistryCall, RegistryResponse, SchemaDefinition, SchemaImport, SchemaKey, SchemaType,
    SchemaVersion, StoredSchema, Versions,
};
use tidemark_schema::with_map_entries_last;
use tidemark_service::registry;

use super::{
    CLIENT_HEADER, Error, Exchange, Outcome, TIMEOUT_MS,
    error::{INVALID_SCHEMA, INVALID_VERSION, SCHEMA_NOT_FOUND},
    json, text,
};

pub(super) fn parse_id(text: &str) -> Result<SchemaKey, Error> {
    let id = text
        .parse()
        .map_err(|_| Error::new(SCHEMA_NOT_FOUND, format!("no schema has the id {text:?}")));
    id.map(SchemaKey::Id)
}

/// `None`: the latest.
pub(super) fn parse_version(text: &str) -> Result<Option<u32>, Error> {
    match text.parse::<i32>() {
        Ok(version @ 1..) => Ok(Some(version.unsigned_abs())),
        Ok(-1) => Ok(None),
        _ if text.eq_ignore_ascii_case("latest") => Ok(None),
        _ => Err(Error::new(
            INVALID_VERSION,
            format!("{text:?} is not a version; use a number from 1, or `latest`"),
        )),
    }
}

fn parse_versions(text: Option<&str>) -> Result<Versions, Error> {
    Ok(text
        .map(parse_version)
        .transpose()?
        .map_or(Versions::All, |it| it.map_or(Versions::Latest, Versions::One)))
}

fn incomplete() -> Error {
    Error::new(50001, "the registry's response is incomplete")
}

impl Exchange<'_> {
    pub(super) async fn schema_by_id(&mut self, id: &str, is_bare: bool) -> Outcome {
        let (key, subject) = (parse_id(id)?, self.target.text("subject"));
        let stored = self.stored(key, self.subject(&subject)).await?;
        let (id, mut body) = (stored.id.clone(), self.describe(None, stored).await?);
        if self.target.flag("fetchMaxId")? {
            let contexts = self.call(RegistryCall::Contexts).await?.contexts;
            body.max_id =
                contexts.into_iter().find(|(it, _)| *it == id.context).map(|(_, max_id)| max_id);
        }
        Ok(if is_bare { text(body.schema.unwrap_or_default()) } else { json(&body) })
    }

    pub(super) async fn schema_by_guid(&mut self, guid: &str) -> Outcome {
        let key = parse_guid(guid).map(SchemaKey::Guid);
        let key =
            key.ok_or_else(|| Error::new(SCHEMA_NOT_FOUND, format!("{guid:?} is not a GUID")))?;
        let stored = self.stored(key, self.subject("")).await?;
        Ok(json(&self.describe(None, stored).await?))
    }

    pub(super) async fn stored(
        &self,
        key: SchemaKey,
        subject: String,
    ) -> Result<StoredSchema, Error> {
        self.call(RegistryCall::Schema { key, subject }).await?.schema.ok_or_else(incomplete)
    }

    pub(super) async fn version(&mut self, name: &str, version: &str, is_bare: bool) -> Outcome {
        let (subject, version, deleted) =
            (self.subject(name), parse_version(version)?, self.target.flag("deleted")?);
        let response = self.call(RegistryCall::Version { subject, version, deleted }).await?;
        let body = self.describe_version(response).await?;
        Ok(if is_bare { text(body.schema.unwrap_or_default()) } else { json(&body) })
    }

    pub(super) async fn look_up(&mut self, name: &str) -> Outcome {
        let (subject, (definition, _)) = (self.subject(name), self.definition()?);
        let (normalize, deleted) = (self.target.flag("normalize")?, self.target.flag("deleted")?);
        let mut found = None;
        if let Some(meant) = self.as_meant(&definition) {
            found = self.find(&subject, meant, normalize, deleted).await?;
        }
        let response = match found {
            Some(found) => found,
            None => {
                self.call(RegistryCall::LookUp { subject, definition, normalize, deleted }).await?
            }
        };
        Ok(json(&self.describe_version(response).await?))
    }

    /// Confluent's JavaScript client skips map entries in its message indexes, although its descriptor
    /// has them. Returns the schema that its indexes do refer to, if that is another.
    fn as_meant(&self, definition: &SchemaDefinition) -> Option<SchemaDefinition> {
        let client = self.parts.headers.get(CLIENT_HEADER)?.as_bytes();
        if !client.starts_with(b"javascript/") || definition.schema_type != SchemaType::Protobuf {
            return None;
        }
        let (text, mut meant) = (with_map_entries_last(&definition.text)?, definition.clone());
        meant.text = text;
        Some(meant)
    }

    async fn find(
        &self,
        subject: &str,
        definition: SchemaDefinition,
        normalize: bool,
        deleted: bool,
    ) -> Result<Option<RegistryResponse>, Error> {
        let call =
            RegistryCall::LookUp { subject: subject.to_owned(), definition, normalize, deleted };
        match self.call(call).await {
            Err(error) if error.is_not_found() => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    async fn add(
        &mut self,
        subject: String,
        definition: SchemaDefinition,
    ) -> Result<RegistryResponse, Error> {
        let (normalize, meant) = (self.target.flag("normalize")?, self.as_meant(&definition));
        // Only a look-up finds what an earlier release has stored for this client.
        if let Some(meant) = meant.clone()
            && let Some(found) = self.find(&subject, meant, normalize, false).await?
        {
            return Ok(found);
        }
        let definition = meant.unwrap_or(definition);
        self.call(RegistryCall::Register { subject, definition, normalize }).await
    }

    pub(super) async fn register(&mut self, name: &str) -> Outcome {
        let (subject, (definition, body)) = (self.subject(name), self.definition()?);
        // Clients send 0 or -1 for none.
        let number = |value: Option<i64>| {
            value.filter(|it| *it > 0).map(|it| it.try_into().unwrap_or(u32::MAX))
        };
        let response = match number(body.id) {
            Some(id) => {
                let import = SchemaImport::in_import_mode(id, number(body.version));
                self.call(RegistryCall::Import { subject, definition, import }).await?
            }
            None => Box::pin(self.add(subject, definition)).await?,
        };
        if self.takes_new_fields {
            return Ok(json(&self.describe_version(response).await?));
        }
        Ok(json(&json!({ "id": response.versions.first().ok_or_else(incomplete)?.id })))
    }

    pub(super) async fn check(&mut self, name: &str, version: Option<&str>) -> Outcome {
        let (subject, against, (definition, _)) =
            (self.subject(name), parse_versions(version)?, self.definition()?);
        let (normalize, is_verbose) =
            (self.target.flag("normalize")?, self.target.flag("verbose")?);
        let reasons = self
            .call(RegistryCall::Check { subject, definition, normalize, against })
            .await?
            .reasons;
        let mut body = json!({ "is_compatible": reasons.is_empty() });
        if is_verbose {
            body["messages"] = reasons.into();
        }
        Ok(json(&body))
    }

    pub(super) async fn delete(&mut self, name: &str, version: Option<&str>) -> Outcome {
        let (subject, versions, permanent) =
            (self.subject(name), parse_versions(version)?, self.target.flag("permanent")?);
        let deleted = self.call(RegistryCall::Delete { subject, versions, permanent }).await;
        let deleted =
            deleted.map_err(|error| if version.is_some() { error.of_version() } else { error })?;
        let numbers: Vec<_> = deleted.versions.iter().map(|it| it.version).collect();
        Ok(if version.is_some() { json(&numbers.first()) } else { json(&numbers) })
    }

    fn definition(&self) -> Result<(SchemaDefinition, SchemaBody), Error> {
        let mut body: SchemaBody = self.body(INVALID_SCHEMA)?;
        Ok((body.take_definition()?, body))
    }

    async fn describe_version(
        &mut self,
        mut response: RegistryResponse,
    ) -> Result<SchemaBody, Error> {
        let (version, stored) =
            response.versions.pop().zip(response.schema).ok_or_else(incomplete)?;
        self.describe(Some(version), stored).await
    }

    pub(super) async fn describe(
        &mut self,
        version: Option<SchemaVersion>,
        mut stored: StoredSchema,
    ) -> Result<SchemaBody, Error> {
        let asked = (stored.definition.schema_type, self.target.peek("format"));
        if matches!(asked, (SchemaType::Protobuf, "serialized") | (SchemaType::Avro, "resolved")) {
            let text = registry::reformatted(self.broker, stored.clone(), TIMEOUT_MS).await?;
            stored.definition.text = text.unwrap_or(stored.definition.text);
        }
        let mut body = SchemaBody::of(stored.definition);
        body.guid = self.takes_new_fields.then(|| format_guid(&stored.guid));
        if let Some(SchemaVersion { subject, version, id, .. }) = version {
            (body.subject, body.version, body.id) =
                (Some(subject), Some(version.into()), Some(id.into()));
        }
        Ok(body)
    }
}
