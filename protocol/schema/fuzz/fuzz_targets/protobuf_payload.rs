//! See `entry.rs`.
#![no_main]

use std::sync::LazyLock;

use tidemark_schema::{Format, Schema};
use tidemark_schema_fuzz::{payload, sample};

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| sample(Format::Protobuf));

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    payload(&SCHEMA, data);
});
