//! The Kafka APIs that the broker supports, with their versions and request layouts.
//!
//! Every version down to 0 is served, including those that Kafka 4 removed (KIP-896), because old
//! clients send them without negotiating. The maximum versions are those that Kafka 4.4 advertises,
//! because clients configured with a broker version do not negotiate either. The `ApiVersions`
//! response is built from these rows.

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;

use super::{
    layout::{self, LayoutError},
    produce,
    rewrite::{response_layout, rewrite},
};

/// One supported API.
#[derive(Debug)]
pub struct Api {
    pub key: ApiKey,
    pub min: i16,
    pub max: i16,
    pub(super) layout: &'static str,
}

const fn api(key: ApiKey, min: i16, max: i16, layout: &'static str) -> Api {
    Api { key, min, max, layout }
}

/// In the order of their keys.
#[rustfmt::skip]
pub const APIS: &[Api] = &[
    api(ApiKey::Produce, 0, 13, "N@3.. 2 4 {T@..12 {4 B}}"),
    api(ApiKey::Fetch, 0, 18, "4@..14 4 4 4@3.. 1@4.. 4@7.. 4@7.. {S@..12 16@13.. {4 4@9.. 8 4@12.. 8@5.. 4}} {S@..12 16@13.. [4]}@7.. S@11.."),
    api(ApiKey::ListOffsets, 0, 11, "4 1@2.. {S {4 4@4.. 8 4@..0}} 4@10.."),
    api(ApiKey::Metadata, 0, 13, "{16@10.. S} 1@4.. 1@8..10 1@8.."),
    api(ApiKey::OffsetCommit, 0, 10, "S 4@1.. S@1.. N@7.. 8@2..4 {T@..9 {4 8 8@1..1 4@6.. N}}"),
    api(ApiKey::OffsetFetch, 0, 10, "S@..7 {S [4]}@..7 {S S@9.. 4@9.. {T@..9 [4]}}@8.. 1@7.."),
    api(ApiKey::FindCoordinator, 0, 6, "S@..3 1@1.. [S]@4.."),
    api(ApiKey::JoinGroup, 0, 9, "S 4 4@1.. S S@5.. S {S B} S@8.."),
    api(ApiKey::Heartbeat, 0, 4, "S 4 S S@3.."),
    api(ApiKey::LeaveGroup, 0, 5, "S S@..2 {S S S@5..}@3.."),
    api(ApiKey::SyncGroup, 0, 5, "S 4 S S@3.. S@5.. S@5.. {S B}"),
    api(ApiKey::DescribeGroups, 0, 6, "[S] 1@3.."),
    api(ApiKey::ListGroups, 0, 5, "[S]@4.. [S]@5.."),
    api(ApiKey::SaslHandshake, 0, 1, "S"),
    api(ApiKey::ApiVersions, 0, 5, "S@3.. S@3.. N@5.. 4@5.."),
    api(ApiKey::CreateTopics, 0, 7, "{S 4 2 {4 [4]} {S S}} 4 1@1.."),
    api(ApiKey::DeleteTopics, 0, 6, "{S 16}@6.. [S]@..5 4"),
    api(ApiKey::DeleteRecords, 0, 2, "{S {4 8}} 4"),
    api(ApiKey::InitProducerId, 0, 5, "S 4 8@3.. 2@3.."),
    api(ApiKey::OffsetForLeaderEpoch, 0, 4, "4@3.. {S {4 4@2.. 4}}"),
    api(ApiKey::AddPartitionsToTxn, 0, 5, "{S 8 2 1 {S [4]}}@4.. S@..3 8@..3 2@..3 {S [4]}@..3"),
    api(ApiKey::AddOffsetsToTxn, 0, 4, "S 8 2 S"),
    api(ApiKey::EndTxn, 0, 5, "S 8 2 1"),
    api(ApiKey::WriteTxnMarkers, 1, 2, "{8 2 1 {S [4]} 4 1@2..}"),
    api(ApiKey::TxnOffsetCommit, 0, 6, "S S 8 2 4@3.. S@3.. S@3.. {T@..5 {4 8 4@2.. S}}"),
    api(ApiKey::DescribeAcls, 0, 3, "1 N 1@1.. N N 1 1"),
    api(ApiKey::CreateAcls, 0, 3, "{1 S 1@1.. S S 1 1}"),
    api(ApiKey::DeleteAcls, 0, 3, "{1 N 1@1.. N N 1 1}"),
    api(ApiKey::DescribeConfigs, 0, 4, "{1 S [S]} 1@1.. 1@3.."),
    api(ApiKey::AlterConfigs, 0, 2, "{1 S {S S}} 1"),
    api(ApiKey::AlterReplicaLogDirs, 0, 2, "{S {S [4]}}"),
    api(ApiKey::DescribeLogDirs, 0, 5, "{S [4]}"),
    api(ApiKey::SaslAuthenticate, 0, 2, "B"),
    api(ApiKey::CreatePartitions, 0, 3, "{S 4 {[4]}} 4 1"),
    api(ApiKey::CreateDelegationToken, 0, 3, "N@3.. N@3.. {S S} 8"),
    api(ApiKey::RenewDelegationToken, 0, 2, "B 8"),
    api(ApiKey::ExpireDelegationToken, 0, 2, "B 8"),
    api(ApiKey::DescribeDelegationToken, 0, 3, "{S S}"),
    api(ApiKey::DeleteGroups, 0, 3, "[S]"),
    api(ApiKey::ElectLeaders, 0, 2, "1@1.. {S [4]} 4"),
    api(ApiKey::IncrementalAlterConfigs, 0, 1, "{1 S {S 1 S}} 1"),
    api(ApiKey::AlterPartitionReassignments, 0, 1, "4 1@1.. {S {4 [4]}}"),
    api(ApiKey::ListPartitionReassignments, 0, 0, "4 {S [4]}"),
    api(ApiKey::OffsetDelete, 0, 0, "S {S {4}}"),
    api(ApiKey::DescribeClientQuotas, 0, 1, "{S 1 N} 1"),
    api(ApiKey::AlterClientQuotas, 0, 1, "{{S N} {S 8 1}} 1"),
    api(ApiKey::DescribeUserScramCredentials, 0, 0, "{S}"),
    api(ApiKey::AlterUserScramCredentials, 0, 0, "{S 1} {S 1 4 B B}"),
    api(ApiKey::DescribeQuorum, 0, 2, "{S {4}}"),
    api(ApiKey::UpdateFeatures, 0, 2, "4 {S 2 1} 1@1.."),
    api(ApiKey::DescribeCluster, 0, 2, "1 1@1.. 1@2.."),
    api(ApiKey::DescribeProducers, 0, 0, "{S [4]}"),
    api(ApiKey::UnregisterBroker, 0, 0, "4"),
    api(ApiKey::DescribeTransactions, 0, 0, "[S]"),
    api(ApiKey::ListTransactions, 0, 2, "[S] [8] 8@1.. S@2.."),
    api(ApiKey::ConsumerGroupHeartbeat, 0, 1, "S S 4 S S 4 [S] S@1.. S {16 [4]}"),
    api(ApiKey::ConsumerGroupDescribe, 0, 1, "[S] 1"),
    api(ApiKey::ListConfigResources, 0, 1, "[1]@1.."),
    api(ApiKey::DescribeTopicPartitions, 0, 0, "{S} 4 (S 4)"),
    api(ApiKey::ShareGroupHeartbeat, 1, 1, "S S 4 N [S]"),
    api(ApiKey::ShareGroupDescribe, 1, 1, "[S] 1"),
    api(ApiKey::ShareFetch, 1, 2, "N N 4 4 4 4 4 4 1@2.. 1@2.. {16 {4 {8 8 [1]}}} {16 [4]}"),
    api(ApiKey::ShareAcknowledge, 1, 2, "N N 4 1@2.. {16 {4 {8 8 [1]}}}"),
    api(ApiKey::DescribeShareGroupOffsets, 0, 1, "{S {S [4]}}"),
    api(ApiKey::AlterShareGroupOffsets, 0, 0, "S {S {4 8}}"),
    api(ApiKey::DeleteShareGroupOffsets, 0, 0, "S {S}"),
];

/// The API of a key, if it is supported.
pub fn find(key: i16) -> Option<&'static Api> {
    APIS.iter().find(|api| api.key as i16 == key)
}

impl Api {
    pub fn serves(&self, version: i16) -> bool {
        (self.min..=self.max).contains(&version)
    }

    fn is_flexible(&self, version: i16) -> bool {
        self.key.request_header_version(version) >= 2
    }

    /// Checks all lengths in a request's body. Returns how many bytes follow its last field.
    pub(super) fn check(&self, version: i16, body: &[u8]) -> Result<usize, LayoutError> {
        match self.key {
            ApiKey::Produce => produce::check(body, version),
            _ => layout::check(self.layout, version, self.is_flexible(version), body),
        }
    }

    /// The body of a request in version `to`, made from that in version `from`. Texts in it are
    /// UTF-8.
    pub fn request_in(&self, from: i16, to: i16, body: &[u8]) -> Result<Bytes, LayoutError> {
        debug_assert_eq!(self.is_flexible(from), self.is_flexible(to), "{:?}", self.key);
        Ok(rewrite(self.layout, self.is_flexible(from), (from, to), body)?.freeze())
    }

    /// The same for a response.
    pub fn response_in(&self, from: i16, to: i16, body: &[u8]) -> Result<Bytes, LayoutError> {
        let layout = response_layout(self.key).ok_or(LayoutError::Response(to))?;
        Ok(rewrite(layout, self.is_flexible(from), (from, to), body)?.freeze())
    }

    /// The version next to this one in which `kafka-protocol` reads and writes the API.
    #[cfg(any(test, feature = "kafka-examples"))]
    pub fn known(&self, version: i16) -> i16 {
        let known = self.key.valid_versions();
        let max = match self.key {
            // It claims one more.
            ApiKey::OffsetCommit | ApiKey::OffsetFetch => 9,
            _ => known.max,
        };
        version.clamp(known.min, max)
    }

    /// The body of a request with something in every field: `abc` in strings, two elements in
    /// arrays, and `byte` in all else.
    #[cfg(any(test, feature = "kafka-examples"))]
    pub fn example(&self, version: i16, byte: u8) -> Vec<u8> {
        layout::example(self.layout, version, self.is_flexible(version), byte)
    }
}
