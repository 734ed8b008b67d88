//! The samples that each broker keeps of its last hour, for the console's charts.
//!
//! Samples carry their age instead of a timestamp, so brokers' clocks need not agree.

use serde::{Deserialize, Serialize};

/// Asks a broker for its own samples of the last hour. It requires the ACL `describe cluster`, and
/// for a group also `describe` on that group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeHistoryRequest {
    /// The group whose lag to return. `None`: return the traffic.
    pub group: Option<String>,
}

impl DescribeHistoryRequest {
    /// For the lag of a group, or else for the traffic.
    pub fn new(group: Option<&str>) -> Self {
        Self { group: group.map(str::to_owned) }
    }
}

/// A broker's samples, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeHistoryResponse {
    /// Empty if the request names a group.
    pub traffic: Vec<TrafficSample>,
    /// The group's lag while this broker coordinated it.
    pub lag: Vec<LagSample>,
}

/// What a broker served in one sampling interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TrafficSample {
    /// Time since the interval ended.
    pub age_ms: u64,
    /// Length of the interval.
    pub duration_ms: u64,
    /// Written by producers.
    pub bytes_in: u64,
    pub records_in: u64,
    /// Sent to consumers.
    pub bytes_out: u64,
    pub records_out: u64,
    /// Produce requests answered.
    pub produces: u64,
    /// Their total latency, in microseconds.
    pub produces_us: u64,
}

/// A group's lag at one time, summed over its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LagSample {
    /// Time since the sample was taken.
    pub age_ms: u64,
    pub records: u64,
}

impl LagSample {
    pub const fn new(age_ms: u64, records: u64) -> Self {
        Self { age_ms, records }
    }
}
