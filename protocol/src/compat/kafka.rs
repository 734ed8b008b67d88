//! Functions that remain only for programs written against earlier releases.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::EpochEndOffset;

use crate::kafka::{
    apis::Api,
    fetch::{Endpoint, FetchHeader, FetchedTopic, encode_fetch_response},
};

impl Api {
    /// The lowest version that clients are told of: [`Self::min`].
    #[doc(hidden)]
    pub fn advertised_min(&self) -> i16 {
        self.min
    }
}

/// [`encode_fetch_response`] with only the topics.
pub fn encode_fetch(
    version: i16,
    correlation: i32,
    topics: &[FetchedTopic],
) -> Result<Vec<Bytes>, String> {
    encode_throttled_fetch((version, correlation), 0, topics, &[])
}

/// [`encode_fetch_response`] without a session, diverging epochs and preferred replicas.
pub fn encode_throttled_fetch(
    (version, correlation): (i16, i32),
    throttle_time_ms: i32,
    topics: &[FetchedTopic],
    endpoints: &[Endpoint],
) -> Result<Vec<Bytes>, String> {
    let header = FetchHeader { throttle_time_ms, ..FetchHeader::new(version, correlation) };
    encode_fetch_response(header, topics, endpoints, &BTreeMap::new(), &BTreeMap::new())
}

/// [`encode_fetch_response`] without a session and without preferred replicas.
pub fn encode_diverging_fetch(
    (version, correlation): (i16, i32),
    throttle_time_ms: i32,
    topics: &[FetchedTopic],
    endpoints: &[Endpoint],
    diverging: &BTreeMap<usize, EpochEndOffset>,
) -> Result<Vec<Bytes>, String> {
    let header = FetchHeader { throttle_time_ms, ..FetchHeader::new(version, correlation) };
    encode_fetch_response(header, topics, endpoints, diverging, &BTreeMap::new())
}
