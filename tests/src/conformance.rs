//! Conformance tests: send the same requests to Apache Kafka and to Tidemark, and compare the
//! responses.
//!
//! | What | Where |
//! |---|---|
//! | The requests, one file per API | `tests/data/kafka/conversation` |
//! | Kafka's responses | `tests/data/kafka/answers`, written by `cargo run -p tidemark-tests --bin judge -- renew` |
//! | Intended differences | `docs/kafka.md` and `tests/data/kafka/differences.md`; `differences.yaml` maps them to responses |
//! | Output of Kafka's command-line tools | `tests/data/kafka/tools-1.txt`, `tools-3.txt` |
//! | Kafka's message schemas | `tests/data/kafka/messages.json` |
//!
//! Requests and responses are represented as JSON, and are encoded and decoded from Kafka's message
//! schemas. A new case therefore needs no code, and nothing that is compared passes through
//! Tidemark's own decoders.

pub mod answers;
pub mod apache;
pub mod codec;
pub mod commands;
pub mod compare;
pub mod connection;
pub mod conversation;
pub mod differences;
pub mod normal;
pub mod records;
pub mod schema;

use std::path::{Path, PathBuf};

/// The path of a file in the conformance test data.
pub fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data/kafka").join(name)
}
