//! The JSON envelope of manifests, pages and catalogs: a format version and a checksum.

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};
use tidemark_protocol::batch::crc32c;

use crate::BucketError;

/// Enough for the manifest of a partition of 200 TiB, and the catalog of 200,000 topics.
pub(crate) const BYTES_MAX: u64 = 128 << 20;
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    version: u32,
    /// Of the text of `content`.
    crc32c: u32,
    #[serde(borrow)]
    content: &'a RawValue,
}

pub(crate) fn encode(content: &impl Serialize) -> Bytes {
    let content = to_raw_value(content).expect("plain data encodes as JSON");
    let crc32c = crc32c(content.get().as_bytes());
    let envelope = Envelope { version: VERSION, crc32c, content: &content };
    serde_json::to_vec(&envelope).expect("plain data encodes as JSON").into()
}

pub(crate) fn decode<T: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<T, BucketError> {
    // The parser's own message may quote the input, whatever its length.
    let malformed = |error: serde_json::Error| {
        BucketError::corrupt(name, format!("it is malformed at column {}", error.column()))
    };
    let envelope: Envelope<'_> = serde_json::from_slice(bytes).map_err(malformed)?;
    if envelope.version > VERSION {
        return Err(BucketError::Newer { name: name.to_owned(), version: envelope.version });
    }
    if crc32c(envelope.content.get().as_bytes()) != envelope.crc32c {
        return Err(BucketError::corrupt(name, "its checksum does not match"));
    }
    serde_json::from_str(envelope.content.get()).map_err(malformed)
}
