//! Follower reads: the requests of consumers that name their rack, and of the followers that serve
//! them. Each adds a field to a released request, and an older broker ignores that field.

use serde::{Deserialize, Serialize};

use super::{
    FetchPartition, FetchRequest, Isolation, ReplicaPosition, SubscribePartition, SubscribeRequest,
};

/// The fields of a [`FetchRequest`], followed by the consumer's rack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RackFetchRequest {
    pub max_wait_ms: u32,
    pub min_bytes: u32,
    pub max_bytes: u32,
    pub partitions: Vec<FetchPartition>,
    #[serde(default)]
    pub isolation: Isolation,
    /// If present, an in-sync follower serves the request too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
}

impl RackFetchRequest {
    pub fn new(request: FetchRequest, rack: Option<String>) -> Self {
        let FetchRequest { max_wait_ms, min_bytes, max_bytes, partitions, isolation } = request;
        Self { max_wait_ms, min_bytes, max_bytes, partitions, isolation, rack }
    }

    /// The arguments of [`Self::new`].
    pub fn into_parts(self) -> (FetchRequest, Option<String>) {
        let Self { max_wait_ms, min_bytes, max_bytes, partitions, isolation, rack } = self;
        (FetchRequest { max_wait_ms, min_bytes, max_bytes, partitions, isolation }, rack)
    }
}

/// The fields of a [`SubscribeRequest`], followed by the consumer's rack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RackSubscribeRequest {
    pub credit_bytes: u32,
    pub max_push_bytes: u32,
    pub partitions: Vec<SubscribePartition>,
    #[serde(default)]
    pub isolation: Isolation,
    /// If present, an in-sync follower serves the request too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
}

impl RackSubscribeRequest {
    pub fn new(request: SubscribeRequest, rack: Option<String>) -> Self {
        let SubscribeRequest { credit_bytes, max_push_bytes, partitions, isolation } = request;
        Self { credit_bytes, max_push_bytes, partitions, isolation, rack }
    }

    /// The arguments of [`Self::new`].
    pub fn into_parts(self) -> (SubscribeRequest, Option<String>) {
        let Self { credit_bytes, max_push_bytes, partitions, isolation, rack } = self;
        (SubscribeRequest { credit_bytes, max_push_bytes, partitions, isolation }, rack)
    }
}

/// The fields of a [`ReplicaPositionsRequest`](super::ReplicaPositionsRequest), followed by the
/// partitions in which consumers wait at the follower.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AwaitedPositionsRequest {
    pub stream: u32,
    pub positions: Vec<ReplicaPosition>,
    /// For each position, whether a consumer waits for the partition's high watermark. The leader
    /// then sends it without delay. Missing entries are `false`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<bool>,
    /// For each position, the offset below which the log's open transactions may have lost their
    /// markers. Missing entries are 0. Set it with [`Self::with_unconfirmed_ends`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed_ends: Vec<u64>,
}

impl AwaitedPositionsRequest {
    pub fn new(stream: u32, positions: Vec<ReplicaPosition>, mut awaited: Vec<bool>) -> Self {
        awaited.truncate(awaited.iter().rposition(|is| *is).map_or(0, |last| last + 1));
        Self { stream, positions, awaited, unconfirmed_ends: Vec::new() }
    }

    /// Adds one end for each position, unless all are 0.
    #[must_use]
    pub fn with_unconfirmed_ends(mut self, ends: impl Iterator<Item = u64> + Clone) -> Self {
        if ends.clone().any(|end| end > 0) {
            self.unconfirmed_ends = ends.collect();
            // Fields are identified by their place, so the one before must be encoded too.
            self.awaited.resize(self.awaited.len().max(1), false);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::{messagepack, messages::ReplicaPositionsRequest};

    fn received<T: DeserializeOwned>(sent: &impl Serialize) -> T {
        let mut bytes = Vec::new();
        messagepack::encode(sent, &mut bytes).unwrap();
        messagepack::decode(&bytes, 10).unwrap()
    }

    #[test]
    fn released_and_extended_requests_are_read_as_each_other() {
        for isolation in [Isolation::ReadUncommitted, Isolation::ReadCommitted] {
            let (rack, partitions) = (Some("a".to_owned()), Vec::new());
            let fetch =
                FetchRequest { max_wait_ms: 1, min_bytes: 2, max_bytes: 3, partitions, isolation };
            let extended = RackFetchRequest::new(fetch.clone(), rack.clone());
            assert_eq!(received::<FetchRequest>(&extended), fetch);
            assert_eq!(received::<RackFetchRequest>(&fetch).into_parts(), (fetch, None));

            let partitions = Vec::new();
            let subscribe =
                SubscribeRequest { credit_bytes: 1, max_push_bytes: 2, partitions, isolation };
            let extended = RackSubscribeRequest::new(subscribe.clone(), rack);
            assert_eq!(received::<SubscribeRequest>(&extended), subscribe);
            let parts = received::<RackSubscribeRequest>(&subscribe).into_parts();
            assert_eq!(parts, (subscribe, None));
        }
        let positions = ReplicaPositionsRequest { stream: 7, positions: Vec::new() };
        let extended = |awaited| AwaitedPositionsRequest::new(7, Vec::new(), awaited);
        assert_eq!(received::<ReplicaPositionsRequest>(&extended(vec![true])), positions);
        assert_eq!(received::<AwaitedPositionsRequest>(&positions), extended(vec![false]));
        let doubting = extended(Vec::new()).with_unconfirmed_ends([0, 5].into_iter());
        assert_eq!(received::<ReplicaPositionsRequest>(&doubting), positions);
        assert_eq!(received::<AwaitedPositionsRequest>(&doubting).unconfirmed_ends, [0, 5]);
    }
}
