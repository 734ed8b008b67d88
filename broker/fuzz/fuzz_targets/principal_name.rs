//! See `broker/src/fuzz.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| tidemark_broker::fuzz::principal_name(data));
