//! Concepts with one implementation. Each row is text that a second one would probably contain.

use tidemark_tidy::repository::{read, root, tracked};

/// The text, and the files or folders that may contain it. The first has the implementation.
const SINGLE: &[(&str, &[&str])] = &[
    ("saturating_mul(1 <<", BACKOFF),
    ("pause * 2", BACKOFF),
    ("pause_ms * 2", BACKOFF),
    ("rmp_serde", &["protocol/src/messagepack.rs", "client/src/topic/format.rs"]),
    ("not start with the magic number", &["storage/src/envelope.rs"]),
    ("0xbf58_476d_1ce4_e5b9", &["protocol/src/random.rs"]),
    // Zigzag encoding, as in records. Avro and Protobuf have their own in an independent crate.
    (">> 63)", &["protocol/src/batch/", "protocol/schema/"]),
    ("[17..21]", &["protocol/src/batch/header.rs"]),
    // Kafka's compact lengths.
    ("[0] | 0x80", &["protocol/src/kafka/writer.rs", "protocol/src/batch/", "protocol/schema/"]),
    // The HTTP server and the client cache.
    ("serve_connection(", &["broker/http/src/connection.rs"]),
    ("Client::connect_for(", &["broker/http/gateway/src/sessions.rs"]),
];
const BACKOFF: &[&str] = &["protocol/src/backoff.rs"];

#[test]
fn product_code_uses_the_existing_implementation() {
    let is_product =
        |path: &String| !["test", "fuzz", "benches/"].iter().any(|it| path.contains(it));
    for allowed in SINGLE.iter().flat_map(|(_, allowed)| *allowed) {
        assert!(root().join(allowed).exists(), "{allowed} is gone; update its row");
    }
    for path in tracked(".rs").into_iter().filter(is_product) {
        let text = read(&path);
        let (text, _) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&text, ""));
        for (sign, allowed) in SINGLE.iter().filter(|(sign, _)| text.contains(sign)) {
            let is_allowed = allowed.iter().any(|it| path.starts_with(it));
            assert!(is_allowed, "{path} contains `{sign}`: use {} instead", allowed[0]);
        }
    }
}
