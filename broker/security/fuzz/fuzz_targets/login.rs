//! See `broker/security/src/fuzz.rs`.
#![no_main]

const TERMS: &[u8] = include_bytes!("../../../../tests/data/tokens/token-issuer.toml");
const KEYS: &[u8] = include_bytes!("../../../../tests/data/tokens/token-keys.json");

libfuzzer_sys::fuzz_target!(|data: &[u8]| tidemark_security::fuzz::login(data, TERMS, KEYS));
