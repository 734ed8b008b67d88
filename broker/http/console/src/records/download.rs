//! Writes the records of a list as a file, in the formats of `tidemark consume`.

use std::collections::{BTreeMap, BTreeSet};

use axum::{body::Bytes, http::StatusCode};
use serde::{Deserialize, Serialize};
use tidemark_client::{
    Client, ConsumedRecord,
    protocol::{Offset, PartitionIndex, TimestampMs, batch::Record},
};
use tidemark_formats::{
    csv::Table,
    json::{Content, OutputRecord},
};

use super::{
    decode::{Decoding, Readable},
    permit,
    range::{Windows, read},
};
use crate::{
    failure::{Failure, Outcome, respond},
    session::Session,
    write::parse,
};

/// Most bytes of keys, values and headers in one download.
const BYTES_MAX: usize = 16 << 20;
/// The records that lie within this many offsets are read together.
const WINDOW_MAX: u64 = 2_000;

#[derive(Deserialize)]
struct Request {
    topic: String,
    format: Format,
    /// In the order of the file.
    records: Vec<Listed>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Format {
    /// As `consume -o json` prints into a file: the stored bytes.
    Json,
    /// As `consume -o csv --decode` prints.
    Csv,
}

/// The timestamp tells a record from that of a newer topic with the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Listed {
    partition: PartitionIndex,
    offset: Offset,
    timestamp_ms: TimestampMs,
}

#[derive(Serialize)]
struct File {
    text: String,
    /// CSV cannot express them.
    omitted_tombstones: usize,
}

pub(crate) async fn download(session: Session, body: Bytes) -> Outcome {
    let Request { topic, format, records: listed } = parse(&body)?;
    let _permit = permit(&session).await?;
    let client = session.client().await?;
    let decoding = match format {
        Format::Json => Decoding::Off,
        Format::Csv => Decoding::new(&session, &client),
    };
    let mut found = read_listed(&client, &topic, &listed, decoding).await?;
    let mut records = Vec::with_capacity(listed.len());
    for one in listed {
        records.push(found.remove(&one).ok_or_else(|| {
            let Listed { partition, offset, .. } = one;
            Failure::not_found(format!("record {partition}/{offset} is gone; reload the list"))
        })?);
    }
    respond(&match format {
        Format::Json => json_lines(&records),
        Format::Csv => csv(records)?,
    })
}

/// Those of the records that still exist.
async fn read_listed(
    client: &Client,
    topic: &str,
    listed: &[Listed],
    mut decoding: Decoding,
) -> Result<BTreeMap<Listed, ConsumedRecord>, Failure> {
    let mut unread: BTreeSet<Listed> = listed.iter().copied().collect();
    let mut found = BTreeMap::new();
    let mut bytes = 0;
    while !unread.is_empty() {
        let mut windows = Windows::new();
        let is_next = |&Listed { partition, offset, .. }: &Listed| {
            let window = windows.entry(partition).or_insert(offset..offset);
            let is_near = offset - window.start < WINDOW_MAX;
            if is_near {
                window.end = offset.saturating_add(1);
            }
            is_near
        };
        let wanted: BTreeSet<_> = unread.extract_if(.., is_next).collect();
        let read = read(client, topic, &windows, &mut decoding, |readable| {
            let ConsumedRecord { partition, offset, timestamp_ms, .. } = readable.record;
            let place = Listed { partition, offset, timestamp_ms };
            if wanted.contains(&place) && bytes <= BYTES_MAX {
                let record = decoded_copy(readable);
                bytes += size(&record);
                found.insert(place, record);
            }
        });
        read.await?;
        if bytes > BYTES_MAX {
            let message = format!(
                "these records have more than {} MiB; list fewer, or run the command below them \
                 with `-o json`",
                BYTES_MAX >> 20
            );
            return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
    }
    Ok(found)
}

/// A copy does not keep the whole response of a fetch in memory.
fn decoded_copy(Readable { mut record, key, value }: Readable) -> ConsumedRecord {
    record.key = key.bytes(record.key.as_deref()).map(Bytes::copy_from_slice);
    record.value = value.bytes(record.value.as_deref()).map(Bytes::copy_from_slice);
    for header in &mut record.headers {
        header.value = header.value.as_deref().map(Bytes::copy_from_slice);
    }
    record
}

fn size(record: &ConsumedRecord) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record
        .headers
        .iter()
        .map(|header| size_of_val(header) + header.key.len() + length(&header.value));
    length(&record.key) + length(&record.value) + headers.sum::<usize>()
}

fn json_lines(records: &[ConsumedRecord]) -> File {
    let line = |record: &ConsumedRecord| {
        let output = OutputRecord {
            topic: &record.topic,
            partition: record.partition,
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key: Content::Bytes(record.key.as_deref()),
            value: Content::Bytes(record.value.as_deref()),
            headers: &record.headers,
        };
        serde_json::to_string(&output).expect("all bytes have a JSON form") + "\n"
    };
    File { text: records.iter().map(line).collect(), omitted_tombstones: 0 }
}

fn csv(records: Vec<ConsumedRecord>) -> Result<File, Failure> {
    let count = records.len();
    let mut table = Table::default();
    let mut rows = Vec::with_capacity(count);
    for ConsumedRecord { partition, offset, timestamp_ms, key, value, headers, .. } in records {
        let row = table.row(&Record { offset, timestamp_ms, key, value, headers });
        rows.extend(row.map_err(|error| {
            let message = format!("record {partition}/{offset} {error}; download JSON instead");
            Failure::bad_request(message)
        })?);
    }
    // Without a byte-order mark, Excel takes UTF-8 for something else.
    let mut text = "\u{feff}".as_bytes().to_vec();
    table.push_header(&mut text);
    for row in &rows {
        table.push_row(row, &mut text);
    }
    let text = String::from_utf8(text).expect("a table holds only text");
    Ok(File { text, omitted_tombstones: count - rows.len() })
}
