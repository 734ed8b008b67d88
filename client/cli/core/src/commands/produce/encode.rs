//! `produce --schema`: encodes JSON with a schema of the registry.

use bytes::Bytes;
use clap::Args;
use tidemark_formats::schemas::{Encoder, Part, SchemaChoice, Schemas};

use crate::{
    exit::CliError,
    format::{
        input::{InputRecord, Literal},
        output,
    },
    session::Session,
};

#[derive(Debug, Args)]
pub(super) struct SchemaArgs {
    /// Encode each value, which is JSON, with this schema: `latest` of the subject TOPIC-value, an id, or
    /// another subject; append `#NAME` to choose a Protobuf message
    #[arg(long, value_name = "SCHEMA")]
    schema: Option<SchemaChoice>,

    /// The same for keys, with the subject TOPIC-key
    #[arg(long, value_name = "SCHEMA")]
    key_schema: Option<SchemaChoice>,
}

impl SchemaArgs {
    /// `is_json`: the input is JSON records, whose keys and values are JSON as they are written.
    pub(super) async fn encoders(
        &self,
        session: &Session,
        topic: &str,
        is_json: bool,
    ) -> Result<Encoders, CliError> {
        let encoder = async |part, choice: &Option<SchemaChoice>| {
            let Some(choice) = choice else { return Ok::<_, CliError>(None) };
            let (admin, schemas) = (session.admin().await?, Schemas::new(0));
            let encoder = schemas.encoder(&admin, (topic, part), choice).await?;
            if let Some(warning) = encoder.warning() {
                output::note(format_args!("warning: {warning}"));
            }
            Ok(Some(encoder))
        };
        let key = encoder(Part::Key, &self.key_schema).await?;
        Ok(Encoders { key, value: encoder(Part::Value, &self.schema).await?, is_json })
    }
}

/// The default encodes nothing.
#[derive(Debug, Default)]
pub(super) struct Encoders {
    key: Option<Encoder>,
    value: Option<Encoder>,
    is_json: bool,
}

impl Encoders {
    pub(super) fn literal(&self) -> Literal {
        Literal { key: self.key.is_some(), value: self.value.is_some() }
    }

    pub(super) fn encode(&self, record: &mut InputRecord) -> Result<(), String> {
        self.encode_key(&mut record.key)?;
        if let (Some(encoder), Some(value)) = (&self.value, &mut record.value) {
            *value = encoder.encode(value)?;
        }
        Ok(())
    }

    /// Outside of JSON records, a key that is a string needs no quotation marks.
    pub(super) fn encode_key(&self, key: &mut Option<Bytes>) -> Result<(), String> {
        if let (Some(encoder), Some(key)) = (&self.key, key) {
            *key = if self.is_json { encoder.encode(key) } else { encoder.encode_text(key) }?;
        }
        Ok(())
    }
}
