//! Encodes the JSON keys and values of a request with their schemas.

use std::time::Duration;

use tidemark_formats::{
    json::InputRecord,
    schemas::{Encoder, Part},
};
use tidemark_protocol::{ErrorCode, messages::SchemaDefinition};
use tokio::time::Instant;

use super::Write;
use crate::{
    ApiError, Call, REQUEST_BYTES_MAX,
    sessions::{Session, lock},
};

/// How long `latest` keeps its meaning, unless a record does not match it.
const ENCODER_MAX_AGE: Duration = Duration::from_secs(5);
const ENCODERS_KEPT: usize = 16;

impl Call {
    pub(super) async fn encode(
        &self,
        session: &Session,
        write: &Write,
    ) -> Result<Vec<InputRecord>, ApiError> {
        match self.encode_within(session, write, ENCODER_MAX_AGE).await {
            Err(error) if error.failure().code == ErrorCode::InvalidBatch => {
                self.encode_within(session, write, Duration::ZERO).await
            }
            outcome => outcome,
        }
    }

    async fn encode_within(
        &self,
        session: &Session,
        write: &Write,
        max_age: Duration,
    ) -> Result<Vec<InputRecord>, ApiError> {
        let key =
            self.encoder(session, &write.topic, Part::Key, &write.key_schema, max_age).await?;
        let value =
            self.encoder(session, &write.topic, Part::Value, &write.schema, max_age).await?;
        self.encode_with(write, key, value).await
    }

    /// Fails if the records do not match their schemas. Those that are `given` need not be registered, and
    /// `write` names the others.
    pub(crate) async fn check_encoding(
        &self,
        write: &Write,
        given_key: Option<&SchemaDefinition>,
        given_value: Option<&SchemaDefinition>,
    ) -> Result<(), ApiError> {
        let session = self.session().await?;
        let key = self.trial_encoder(&session, write, Part::Key, given_key).await?;
        let value = self.trial_encoder(&session, write, Part::Value, given_value).await?;
        self.encode_with(write, key, value).await.map(drop)
    }

    async fn trial_encoder(
        &self,
        session: &Session,
        write: &Write,
        part: Part,
        given: Option<&SchemaDefinition>,
    ) -> Result<Option<Encoder>, ApiError> {
        if let Some(definition) = given {
            return Ok(Some(self.shared.schemas.trial_encoder(part, definition.clone()).await?));
        }
        let choice = if part == Part::Key { &write.key_schema } else { &write.schema };
        self.encoder(session, &write.topic, part, choice, ENCODER_MAX_AGE).await
    }

    async fn encode_with(
        &self,
        write: &Write,
        key: Option<Encoder>,
        value: Option<Encoder>,
    ) -> Result<Vec<InputRecord>, ApiError> {
        let [key, value] = [key, value].map(|encoder| match (encoder, write.standard) {
            (Some(encoder), Some(schema_type)) => encoder.standard(schema_type).map(Some),
            (encoder, _) => Ok(encoder),
        });
        let (key, value) = (key.map_err(ApiError::invalid)?, value.map_err(ApiError::invalid)?);
        let (records, has_bare_keys) = (write.records.clone(), write.has_bare_keys);
        let _turn = self.shared.encodings.acquire().await;
        let encoding = move || encode_all(records, key.as_ref(), value.as_ref(), has_bare_keys);
        let stopped = |_| ApiError::new(ErrorCode::NotReady, "the broker is stopping");
        tokio::task::spawn_blocking(encoding).await.map_err(stopped)?
    }

    async fn encoder(
        &self,
        session: &Session,
        topic: &str,
        part: Part,
        choice: &str,
        max_age: Duration,
    ) -> Result<Option<Encoder>, ApiError> {
        if choice.is_empty() {
            return Ok(None);
        }
        let key = (topic.to_owned(), part, choice.to_owned());
        if let Some((_, known)) =
            lock(&session.encoders).get(&key).filter(|(at, _)| at.elapsed() < max_age)
        {
            return Ok(Some(known.clone()));
        }
        let (admin, choice) = (session.admin(), choice.parse().map_err(ApiError::invalid)?);
        let encoder = self.shared.schemas.encoder(&admin, (topic, part), &choice).await?;
        let mut encoders = lock(&session.encoders);
        encoders.retain(|_, (at, _)| at.elapsed() < ENCODER_MAX_AGE);
        if encoders.len() < ENCODERS_KEPT || encoders.contains_key(&key) {
            encoders.insert(key, (Instant::now(), encoder.clone()));
        }
        Ok(Some(encoder))
    }
}

fn encode_all(
    mut records: Vec<InputRecord>,
    key: Option<&Encoder>,
    value: Option<&Encoder>,
    has_bare_keys: bool,
) -> Result<Vec<InputRecord>, ApiError> {
    let mut encoded_bytes = 0;
    for (index, record) in records.iter_mut().enumerate() {
        let parts = [(key, &mut record.key, has_bare_keys), (value, &mut record.value, false)];
        for (encoder, bytes, is_bare) in parts {
            let (Some(encoder), Some(bytes)) = (encoder, bytes) else { continue };
            let encoded = if is_bare { encoder.encode_text(bytes) } else { encoder.encode(bytes) };
            *bytes = encoded.map_err(|why| {
                ApiError::new(ErrorCode::InvalidBatch, format!("record {index}: {why}"))
            })?;
            encoded_bytes += bytes.len();
        }
        // The defaults of a schema can make a record far larger than its JSON.
        if encoded_bytes > REQUEST_BYTES_MAX {
            let message =
                format!("the encoded records exceed {} MiB; send fewer", REQUEST_BYTES_MAX >> 20);
            return Err(ApiError::new(ErrorCode::TooLarge, message));
        }
    }
    Ok(records)
}
