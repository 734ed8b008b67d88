//! The contents of a registry, and the file that holds them. See `docs/data-directory.md`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_formats::confluent::{ConfigBody, SchemaBody};
use tidemark_protocol::messages::{SchemaDefinition, SchemaVersion};

const FORMAT: &str = "tidemark/schemas/1";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Snapshot {
    format: String,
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
pub(super) struct Entry {
    pub(super) version: SchemaVersion,
    pub(super) definition: SchemaDefinition,
    pub(super) guid: Option<[u8; 16]>,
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

impl TryFrom<SchemaBody> for Entry {
    type Error = String;

    fn try_from(body: SchemaBody) -> Result<Self, String> {
        body.into_version().map(|(version, definition, guid)| Self { version, definition, guid })
    }
}
