//! Decodes keys and values by their schemas before they are searched and printed.

use std::sync::Arc;

use clap::Args;
use tidemark_client::Client;
use tidemark_formats::{
    json::Content,
    schemas::{Decoded, Decoder, Part, Schemas},
};
use tidemark_protocol::{PartitionIndex, batch::Record};

use crate::{exit::CliError, format::output};

const CACHE_BYTES: usize = 64 << 20;
/// Records that cannot be decoded get a note each, up to this many.
const NOTES_MAX: u32 = 3;
const WARNINGS_MAX: usize = 100;

#[derive(Debug, Args)]
pub(super) struct DecodeArgs {
    /// Print keys and values that name a schema as JSON, also into a pipe or a file
    #[arg(long, conflicts_with = "raw")]
    decode: bool,

    /// Print the stored bytes, also on a terminal
    #[arg(long)]
    raw: bool,
}

impl DecodeArgs {
    /// Scripts get the stored bytes unless they ask for more. `is_for_people`: it goes to a terminal, or into a table.
    pub(super) fn decoding(&self, client: &Client, is_for_people: bool) -> Option<Decoding> {
        (self.decode || is_for_people && !self.raw).then(|| Decoding {
            decoder: Some(Decoder::new(Schemas::new(CACHE_BYTES), client.admin())),
            is_required: self.decode,
            notes: 0,
            warnings: Vec::new(),
        })
    }
}

/// A record as it is printed.
pub(super) struct Shown {
    pub(super) record: Record,
    /// For its key and its value: the schema, if it was replaced by its JSON.
    schema_ids: [Option<u32>; 2],
}

impl From<Record> for Shown {
    fn from(record: Record) -> Self {
        Self { record, schema_ids: [None; 2] }
    }
}

impl Shown {
    /// Its key and its value.
    pub(super) fn contents(&self) -> [Content<'_>; 2] {
        [(&self.record.key, self.schema_ids[0]), (&self.record.value, self.schema_ids[1])].map(
            |(bytes, schema_id)| {
                let bytes = bytes.as_deref();
                let decoded =
                    schema_id.and_then(|id| Some((id, std::str::from_utf8(bytes?).ok()?)));
                decoded.map_or(Content::Bytes(bytes), |(schema_id, json)| Content::Decoded {
                    schema_id,
                    json,
                })
            },
        )
    }
}

#[derive(Debug)]
pub(super) struct Decoding {
    /// `None` once the registry has turned out to be unavailable.
    decoder: Option<Decoder>,
    /// Whether that is an error.
    is_required: bool,
    notes: u32,
    /// Those that were shown.
    warnings: Vec<String>,
}

impl Decoding {
    /// The fields that other values of the topic may have. `None`: this one has no schema.
    pub(super) async fn fields_beside(&self, topic: &str, shown: &Shown) -> Option<Vec<String>> {
        Some(self.decoder.as_ref()?.value_fields(topic, shown.schema_ids[1]?).await)
    }

    pub(super) async fn decode(
        &mut self,
        topic: &Arc<str>,
        partition: PartitionIndex,
        mut record: Record,
    ) -> Result<Shown, CliError> {
        let Some(decoder) = &mut self.decoder else { return Ok(record.into()) };
        let parts = [record.key.as_deref(), record.value.as_deref()];
        let [key, value] = match decoder.decode(topic, parts, &record.headers).await {
            Ok(decoded) => decoded,
            Err(error) if self.is_required => {
                return Err(CliError::from(error).context("cannot look up a schema"));
            }
            Err(error) => {
                output::note(format_args!("warning: records are not decoded: {error}"));
                self.decoder = None;
                return Ok(record.into());
            }
        };
        let parts = [(Part::Key, key, &mut record.key), (Part::Value, value, &mut record.value)];
        let schema_ids = parts.map(|(part, decoded, bytes)| match decoded {
            Decoded::Json { schema_id, json } => {
                *bytes = Some(json.into());
                Some(schema_id)
            }
            Decoded::Ambiguous { schema_id, json, warning } => {
                if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
                    let (part, offset) = (part.name(), record.offset);
                    output::note(format_args!(
                        "warning: the {part} at {topic}/{partition} offset {offset}, and any like it: {warning}"
                    ));
                    self.warnings.push(warning);
                }
                *bytes = Some(json.into());
                Some(schema_id)
            }
            Decoded::Failed(reason) if self.notes < NOTES_MAX => {
                self.notes += 1;
                let (part, offset) = (part.name(), record.offset);
                let last = if self.notes == NOTES_MAX { "; further ones get no note" } else { "" };
                output::note(format_args!(
                    "note: the {part} at {topic}/{partition} offset {offset} is not decoded: {reason}{last}"
                ));
                None
            }
            Decoded::Plain | Decoded::Failed(_) => None,
        });
        Ok(Shown { record, schema_ids })
    }
}
