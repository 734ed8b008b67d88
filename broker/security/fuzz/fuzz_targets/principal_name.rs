//! See `broker/security/src/fuzz.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| tidemark_security::fuzz::principal_name(data));
