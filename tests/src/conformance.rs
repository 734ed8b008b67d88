//! Conformance tests: the same requests to a real Apache Kafka and with Tidemark, and what
//! differs in the answers.
//!
//! | What | Where |
//! |---|---|
//! | What is asked, one file an API | `tests/data/kafka/conversation` |
//! | What Kafka answered | `tests/data/kafka/answers`; `cargo run -p tidemark-tests --bin judge -- renew` writes it |
//! | What differs on purpose | the table in `docs/kafka.md`; `tests/data/kafka/differences.yaml` says where answers show it |
//! | What Kafka's command-line tools say | `tests/data/kafka/tools-1.txt`, `tools-3.txt` |
//! | Kafka's own description of its messages | `tests/data/kafka/messages.json` |
//!
//! Requests and answers are JSON here, read and written by Kafka's description of its messages. So
//! a new case needs no code, and nothing that is compared went through the product's decoders.

pub mod answers;
pub mod apache;
pub mod codec;
pub mod commands;
pub mod compare;
pub mod conversation;
pub mod differences;
pub mod normal;
pub mod records;
pub mod schema;
pub mod talk;

use std::path::{Path, PathBuf};

/// A file of the conformance test data.
pub fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data/kafka").join(name)
}
