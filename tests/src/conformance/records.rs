//! Records in requests and responses.
//!
//! In a request, records are a list either of values (`[one, two]`), which form one batch, or of
//! batches, each with the fields that differ from the defaults (`[{values: [one], magic: 1}]`).

use anyhow::{Context, Result};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use tidemark_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record, batches, crc32c};

use super::connection::now_ms;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Batch {
    /// Each record is `value` or `key=value`.
    values: Vec<String>,
    /// The timestamp in milliseconds. It defaults to the current time.
    timestamp: Option<i64>,
    #[serde(default = "none")]
    producer_id: i64,
    #[serde(default = "none")]
    producer_epoch: i64,
    #[serde(default = "none")]
    base_sequence: i64,
    #[serde(default)]
    is_transactional: bool,
    #[serde(default)]
    is_control: bool,
    /// The version of the format.
    magic: Option<u8>,
    /// How many bytes to cut off the end of the batch.
    #[serde(default)]
    missing: usize,
    /// Overrides the correct checksum.
    crc: Option<u32>,
}

fn none() -> i64 {
    -1
}

/// Encodes the batches. Returns `None` for null.
pub fn encode(records: &Value) -> Result<Option<Vec<u8>>> {
    let Some(items) = records.as_array() else { return Ok(None) };
    if items.iter().all(Value::is_string) && !items.is_empty() {
        return encode(&json!([{ "values": records }]));
    }
    let batches = items.iter().map(|item| Batch::deserialize(item)?.encode());
    Ok(Some(batches.collect::<Result<Vec<_>>>()?.concat()))
}

impl Batch {
    fn encode(&self) -> Result<Vec<u8>> {
        let (epoch, sequence) = (self.producer_epoch.try_into()?, self.base_sequence.try_into()?);
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_producer(self.producer_id, epoch, sequence);
        if self.is_transactional {
            builder.set_transactional();
        }
        let timestamp = self.timestamp.unwrap_or_else(now_ms);
        for record in &self.values {
            let (key, value) = match record.split_once('=') {
                Some((key, value)) => (Some(key.as_bytes()), value),
                None => (None, record.as_str()),
            };
            builder.push(timestamp, key, Some(value.as_bytes()), &[]);
        }
        if self.is_control {
            builder = builder.into_control();
        }
        let mut batch = builder.build()?.to_vec();
        if let Some(magic) = self.magic {
            batch[16] = magic;
        }
        let crc = self.crc.unwrap_or_else(|| crc32c(&batch[21..]));
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
        batch.truncate(batch.len().saturating_sub(self.missing));
        Ok(batch)
    }
}

/// Decodes the batches of a response into JSON.
pub fn decode(bytes: &[u8]) -> Result<Value> {
    batches(Bytes::copy_from_slice(bytes))
        .map(|batch| {
            let Ok(batch) = batch else { return Ok("part of a batch".into()) };
            batch.verify_crc()?;
            let values: Vec<_> = batch.records()?.iter().map(show).collect();
            let BatchHeader { base_offset, leader_epoch, attributes, .. } = batch.header;
            let BatchHeader { producer_epoch, base_sequence, max_timestamp, .. } = batch.header;
            Ok(json!({
                "offset": base_offset,
                "leaderEpoch": leader_epoch,
                "attributes": attributes,
                "producerId": batch.header.producer_id,
                "producerEpoch": producer_epoch,
                "baseSequence": base_sequence,
                "timestamp": max_timestamp,
                "values": values,
            }))
        })
        .collect::<Result<_>>()
        .context("records")
}

fn show(record: &Record) -> String {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let value = record.value.as_ref().map_or_else(|| "(null)".to_owned(), text);
    match &record.key {
        Some(key) => format!("{}={value}", text(key)),
        None => value,
    }
}
