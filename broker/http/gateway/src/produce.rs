//! Writes the records of one request.

mod encode;
mod stream;

use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use tidemark_client::{Delivered, ProduceError, ProducerRecord};
use tidemark_formats::json::InputRecord;
use tidemark_protocol::{
    ErrorCode,
    messages::{Operation, ResourceKind, SchemaType},
};

pub(crate) use self::stream::produce_stream;
use crate::{
    ApiError, Call,
    messages::{ProduceResponse, RecordResult},
    sessions::Session,
};

/// Most records in a request, and most headers of all its records.
pub(crate) const RECORDS_MAX: usize = 10_000;
pub(crate) const HEADERS_MAX: usize = 100_000;

/// A request to write, in either encoding. Empty strings are absent options.
#[derive(Debug, Default)]
pub(crate) struct Write {
    pub(crate) topic: String,
    pub(crate) records: Vec<InputRecord>,
    pub(crate) idempotency_key: Vec<u8>,
    pub(crate) schema: String,
    pub(crate) key_schema: String,
    /// Whether a key that is a string may lack its quotation marks.
    pub(crate) has_bare_keys: bool,
    /// If set, the schemas must have this type, and records are in the JSON of its specification.
    pub(crate) standard: Option<SchemaType>,
}

/// A write that is authorized and encoded.
struct Prepared {
    records: Vec<ProducerRecord>,
    key: Option<u64>,
}

pub(crate) fn no_records() -> ApiError {
    ApiError::invalid("the request has no records")
}

pub(crate) fn too_many() -> ApiError {
    let message =
        format!("a request can have {RECORDS_MAX} records and {HEADERS_MAX} headers; split it");
    ApiError::new(ErrorCode::TooLarge, message)
}

impl Call {
    pub(crate) async fn produce(&self, write: Write) -> Result<ProduceResponse, ApiError> {
        let session = self.session().await?;
        let Prepared { records, key } = self.prepare(&session, write).await?;
        respond(session.client.send_all(&records, key).await?)
    }

    async fn prepare(&self, session: &Session, mut write: Write) -> Result<Prepared, ApiError> {
        self.caller.require(Operation::Write, ResourceKind::Topic, &write.topic)?;
        if write.records.is_empty() {
            return Err(no_records());
        }
        let user = self.caller.principal().map_or("", |principal| &principal.user);
        let key = (!write.idempotency_key.is_empty()).then(|| write.digest(user));
        if !write.schema.is_empty() || !write.key_schema.is_empty() {
            write.records = Box::pin(self.encode(session, &write)).await?;
        }
        let blank = ProducerRecord::to(Arc::from(write.topic));
        let record = |InputRecord { key, value, headers, timestamp_ms, partition }| {
            ProducerRecord { partition, timestamp_ms, key, value, headers, ..blank.clone() }
        };
        Ok(Prepared { records: write.records.into_iter().map(record).collect(), key })
    }
}

impl Write {
    /// Identifies the write among those of all users. All brokers, of all releases, must agree on it.
    fn digest(&self, user: &str) -> u64 {
        let mut hash = Sha256::new();
        let mut add = |part: Option<&[u8]>| {
            hash.update(part.map_or(u64::MAX, |part| part.len() as u64).to_be_bytes());
            hash.update(part.unwrap_or_default());
        };
        for part in [user.as_bytes(), self.topic.as_bytes(), &self.idempotency_key] {
            add(Some(part));
        }
        for InputRecord { key, value, headers, partition, .. } in &self.records {
            add(key.as_deref());
            add(value.as_deref());
            add(partition.map(u32::to_be_bytes).as_ref().map(|it| &it[..]));
            // Timestamps and the values of headers, such as a trace id, can differ between attempts.
            add(Some(&(headers.len() as u64).to_be_bytes()));
        }
        let digest: [u8; 32] = hash.finalize().into();
        u64::from_be_bytes(*digest.first_chunk().expect("it has 32 bytes"))
    }
}

/// A response only if all records were written.
fn respond(outcomes: Vec<Result<Delivered, ProduceError>>) -> Result<ProduceResponse, ApiError> {
    let (mut error, mut may_be_written) = (None::<ApiError>, false);
    let mut results = Vec::with_capacity(outcomes.len());
    for outcome in outcomes {
        results.push(match outcome {
            Ok(Delivered { partition, offset, .. }) => {
                may_be_written = true;
                RecordResult { partition: Some(partition), offset, error: None }
            }
            Err(failed) => {
                let failed = ApiError::from(failed);
                may_be_written |= failed.may_be_written;
                let code = failed.failure().code.name().to_owned();
                // An error that a retry cannot cure says the most.
                if error.as_ref().is_none_or(|it| it.is_retriable() && !failed.is_retriable()) {
                    error = Some(failed);
                }
                RecordResult { error: Some(code), ..RecordResult::default() }
            }
        });
    }
    let Some(mut error) = error else { return Ok(ProduceResponse { results }) };
    error.may_be_written = may_be_written;
    if results.iter().any(|result| result.error.is_none()) {
        error.results = results;
    }
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_is_stable_and_covers_user_topic_key_and_records() {
        let write = |topic: &str, key: &str, value: &'static str| Write {
            topic: topic.to_owned(),
            idempotency_key: key.into(),
            records: vec![InputRecord { value: Some(value.into()), ..InputRecord::default() }],
            ..Write::default()
        };
        let digest = write("t", "k", "v").digest("u");
        assert_eq!(digest, 0x6092_440d_8a7f_046f);
        let others = [write("tk", "", "v"), write("t", "l", "v"), write("t", "k", "w")];
        assert!(others.iter().all(|other| other.digest("u") != digest));
        assert_ne!(write("t", "k", "v").digest("w"), digest);
    }
}
