//! See `entry.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    tidemark_schema_fuzz::schema(tidemark_schema::Format::Avro, data);
});
