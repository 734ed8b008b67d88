//! Conformance to Apache Kafka's responses. The tests with Kafka's clients are in `tests/interop/`.

mod conformance;
mod failover;
