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
    pub(super) async fn encoders(
        &self,
        session: &Session,
        topic: &str,
        input: Input,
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
        Ok(Encoders { key, value: encoder(Part::Value, &self.schema).await?, input })
    }
}

/// How the input writes keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Input {
    #[default]
    Plain,
    /// JSON records, whose keys and values are JSON as they are written.
    Json,
    /// Each value is an object of strings.
    Csv,
}

/// The default encodes nothing.
#[derive(Debug, Default)]
pub(super) struct Encoders {
    key: Option<Encoder>,
    value: Option<Encoder>,
    input: Input,
}

impl Encoders {
    pub(super) fn literal(&self) -> Literal {
        Literal { key: self.key.is_some(), value: self.value.is_some() }
    }

    pub(super) fn encode(&self, record: &mut InputRecord) -> Result<(), String> {
        self.encode_key(&mut record.key)?;
        if let (Some(encoder), Some(value)) = (&self.value, &mut record.value) {
            *value = if self.input == Input::Csv {
                encoder.encode_cells(value)
            } else {
                encoder.encode(value)
            }?;
        }
        Ok(())
    }

    /// What to do about a record that [`Self::encode`] has refused.
    pub(super) fn cure(&self, record: &InputRecord) -> &'static str {
        let ends_early = |value: &Bytes| {
            matches!(value.trim_ascii_start().first(), Some(b'{' | b'['))
                && serde_json::from_slice::<serde::de::IgnoredAny>(value)
                    .is_err_and(|it| it.is_eof())
        };
        if self.input == Input::Plain
            && self.value.is_some()
            && record.value.as_ref().is_some_and(ends_early)
        {
            "each line is one record; if the file is one JSON value on several lines, pass --whole"
        } else {
            "correct the record"
        }
    }

    /// Outside of JSON records, a key that is a string needs no quotation marks.
    pub(super) fn encode_key(&self, key: &mut Option<Bytes>) -> Result<(), String> {
        if let (Some(encoder), Some(key)) = (&self.key, key) {
            *key = if self.input == Input::Json {
                encoder.encode(key)
            } else {
                encoder.encode_text(key)
            }?;
        }
        Ok(())
    }
}
