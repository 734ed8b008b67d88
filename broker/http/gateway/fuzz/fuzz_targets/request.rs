//! See `broker/http/gateway/src/fuzz.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    tidemark_gateway::fuzz::request(data);
});
