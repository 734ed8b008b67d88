//! See `kafka.rs` in the parent directory.
#![no_main]

#[path = "../kafka.rs"]
mod entry;

libfuzzer_sys::fuzz_target!(|data: &[u8]| entry::kafka(data));
