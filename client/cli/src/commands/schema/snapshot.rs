//! The contents of a registry, and the file that holds them. See `docs/data-directory.md`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_formats::confluent::{ConfigBody, SchemaBody, format_guid};
use tidemark_protocol::{
    messages::{SchemaDefinition, SchemaVersion, StoredSchema},
    subject::{context_of, qualified, transfer::VersionKey},
};

const FORMAT: &str = "tidemark/schemas/1";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Snapshot {
    format: String,
    /// The cluster whose registry this is. Release 0.5.0 and some other registries do not tell it.
    pub(super) cluster_id: Option<String>,
    /// By context.
    pub(super) max_ids: BTreeMap<String, u32>,
    /// By subject or context; the registry's under the empty name.
    pub(super) settings: BTreeMap<String, ConfigBody>,
    pub(super) versions: Vec<SchemaBody>,
    /// The subjects that another registry lists, but has no versions for.
    #[serde(skip)]
    pub(super) empty_subjects: Vec<String>,
}

/// A version with its schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SchemaBody", into = "SchemaBody")]
pub(crate) struct Entry {
    pub(crate) version: SchemaVersion,
    pub(crate) definition: SchemaDefinition,
    pub(crate) guid: Option<[u8; 16]>,
}

impl Snapshot {
    pub(super) fn new() -> Self {
        Self { format: FORMAT.to_owned(), ..Self::default() }
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let snapshot: Self = serde_json::from_str(text)
            .map_err(|error| format!("it is not a file of `tidemark schema export`: {error}"))?;
        if snapshot.format != FORMAT {
            let found = &snapshot.format;
            return Err(format!(
                "its format is {found:?}, and this release reads {FORMAT}; upgrade"
            ));
        }
        Ok(snapshot)
    }
}

impl Entry {
    pub(crate) fn new(version: &SchemaVersion, schema: &StoredSchema) -> Self {
        Self {
            version: version.clone(),
            definition: schema.definition.clone(),
            guid: Some(schema.guid),
        }
    }

    pub(crate) fn key(&self) -> VersionKey {
        (self.version.subject.clone(), self.version.version)
    }

    pub(crate) fn references(&self) -> Vec<VersionKey> {
        let context = context_of(&self.version.subject);
        let references = self.definition.references.iter();
        references.map(|it| (qualified(context, &it.subject), it.version)).collect()
    }

    /// Whether `stored` is another schema. Registries spell references differently, so a difference beside
    /// the text counts only if the GUIDs differ too.
    pub(super) fn differs_from(&self, stored: &StoredSchema) -> bool {
        let has_other_guid = self.guid.is_some_and(|guid| guid != stored.guid);
        self.definition.text != stored.definition.text
            || (has_other_guid && self.definition != stored.definition)
    }
}

impl From<Entry> for SchemaBody {
    fn from(Entry { version, definition, guid }: Entry) -> Self {
        let mut body = Self::of(definition);
        body.subject = Some(version.subject);
        body.version = Some(version.version.into());
        body.id = Some(version.id.into());
        body.guid = guid.as_ref().map(format_guid);
        body.deleted = version.is_deleted.then_some(true);
        body
    }
}

impl TryFrom<SchemaBody> for Entry {
    type Error = String;

    fn try_from(body: SchemaBody) -> Result<Self, String> {
        body.into_version().map(|(version, definition, guid)| Self { version, definition, guid })
    }
}
