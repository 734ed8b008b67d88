//! The Kafka APIs that the broker supports, with their versions and request layouts.
//!
//! Every version down to 0 is served, including those that Kafka 4 removed (KIP-896), because old
//! clients send them without negotiating. The maximum versions are those that Kafka 4.4 advertises,
//! because clients configured with a broker version do not negotiate either. The `ApiVersions`
//! response is built from these rows.

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use uuid::Uuid;

use super::{
    layout::{self, Field, Kind, Layout, LayoutError, layout},
    produce,
    rewrite::{response_layout, rewrite},
};

/// One supported API.
#[derive(Debug)]
pub struct Api {
    pub key: ApiKey,
    pub min: i16,
    pub max: i16,
    pub(super) layout: Layout,
}

macro_rules! apis {
    ($($key:ident $min:literal - $max:literal {$($fields:tt)*})*) => {
        &[$(Api { key: ApiKey::$key, min: $min, max: $max, layout: layout!($($fields)*) }),*]
    };
}

/// In the order of their keys. The [`mod@layout`] module explains the notation.
pub const APIS: &[Api] = apis! {
    Produce 0-13 {transactional_id: Nullable @3+, acks: i16, timeout_ms: i32,
        topic_data: {name: String @0-12, topic_id: Uuid @13+, partition_data: {index: i32, records: Bytes}}}
    Fetch 0-18 {replica_id: i32 @0-14, max_wait_ms: i32, min_bytes: i32, max_bytes: i32 @3+, isolation_level: i8 @4+,
        session_id: i32 @7+, session_epoch: i32 @7+,
        topics: {topic: String @0-12, topic_id: Uuid @13+,
            partitions: {partition: i32, current_leader_epoch: i32 @9+, fetch_offset: i64, last_fetched_epoch: i32 @12+,
                log_start_offset: i64 @5+, partition_max_bytes: i32}},
        forgotten_topics_data: {topic: String @0-12, topic_id: Uuid @13+, partitions: [i32]} @7+, rack_id: String @11+}
    ListOffsets 0-11 {replica_id: i32, isolation_level: i8 @2+,
        topics: {name: String,
            partitions: {partition_index: i32, current_leader_epoch: i32 @4+, timestamp: i64, max_num_offsets: i32 @0-0}},
        timeout_ms: i32 @10+}
    Metadata 0-13 {topics: {topic_id: Uuid @10+, name: String}, allow_auto_topic_creation: bool @4+,
        include_cluster_authorized_operations: bool @8-10, include_topic_authorized_operations: bool @8+}
    OffsetCommit 0-10 {group_id: String, generation_id_or_member_epoch: i32 @1+, member_id: String @1+,
        group_instance_id: Nullable @7+, retention_time_ms: i64 @2-4,
        topics: {name: String @0-9, topic_id: Uuid @10+,
            partitions: {partition_index: i32, committed_offset: i64, commit_timestamp: i64 @1-1,
                committed_leader_epoch: i32 @6+, committed_metadata: Nullable}}}
    OffsetFetch 0-10 {group_id: String @0-7, topics: {name: String, partition_indexes: [i32]} @0-7,
        groups: {group_id: String, member_id: String @9+, member_epoch: i32 @9+,
            topics: {name: String @0-9, topic_id: Uuid @10+, partition_indexes: [i32]}} @8+,
        require_stable: bool @7+}
    FindCoordinator 0-6 {key: String @0-3, key_type: i8 @1+, coordinator_keys: [String] @4+}
    JoinGroup 0-9 {group_id: String, session_timeout_ms: i32, rebalance_timeout_ms: i32 @1+, member_id: String,
        group_instance_id: String @5+, protocol_type: String, protocols: {name: String, metadata: Bytes}, reason: String @8+}
    Heartbeat 0-4 {group_id: String, generation_id: i32, member_id: String, group_instance_id: String @3+}
    LeaveGroup 0-5 {group_id: String, member_id: String @0-2,
        members: {member_id: String, group_instance_id: String, reason: String @5+} @3+}
    SyncGroup 0-5 {group_id: String, generation_id: i32, member_id: String, group_instance_id: String @3+,
        protocol_type: String @5+, protocol_name: String @5+, assignments: {member_id: String, assignment: Bytes}}
    DescribeGroups 0-6 {groups: [String], include_authorized_operations: bool @3+}
    ListGroups 0-5 {states_filter: [String] @4+, types_filter: [String] @5+}
    SaslHandshake 0-1 {mechanism: String}
    ApiVersions 0-5 {client_software_name: String @3+, client_software_version: String @3+, cluster_id: Nullable @5+,
        node_id: i32 @5+}
    CreateTopics 0-7 {topics: {name: String, num_partitions: i32, replication_factor: i16,
            assignments: {partition_index: i32, broker_ids: [i32]}, configs: {name: String, value: String}},
        timeout_ms: i32, validate_only: bool @1+}
    DeleteTopics 0-6 {topics: {name: String, topic_id: Uuid} @6+, topic_names: [String] @0-5, timeout_ms: i32}
    DeleteRecords 0-2 {topics: {name: String, partitions: {partition_index: i32, offset: i64}}, timeout_ms: i32}
    InitProducerId 0-5 {transactional_id: String, transaction_timeout_ms: i32, producer_id: i64 @3+, producer_epoch: i16 @3+}
    OffsetForLeaderEpoch 0-4 {replica_id: i32 @3+,
        topics: {topic: String, partitions: {partition: i32, current_leader_epoch: i32 @2+, leader_epoch: i32}}}
    AddPartitionsToTxn 0-5 {transactions: {transactional_id: String, producer_id: i64, producer_epoch: i16, verify_only: bool,
            topics: {name: String, partitions: [i32]}} @4+,
        v3_and_below_transactional_id: String @0-3, v3_and_below_producer_id: i64 @0-3, v3_and_below_producer_epoch: i16 @0-3,
        v3_and_below_topics: {name: String, partitions: [i32]} @0-3}
    AddOffsetsToTxn 0-4 {transactional_id: String, producer_id: i64, producer_epoch: i16, group_id: String}
    EndTxn 0-5 {transactional_id: String, producer_id: i64, producer_epoch: i16, committed: bool}
    WriteTxnMarkers 1-2 {markers: {producer_id: i64, producer_epoch: i16, transaction_result: bool,
            topics: {name: String, partition_indexes: [i32]}, coordinator_epoch: i32, transaction_version: i8 @2+}}
    TxnOffsetCommit 0-6 {transactional_id: String, group_id: String, producer_id: i64, producer_epoch: i16,
        generation_id_or_member_epoch: i32 @3+, member_id: String @3+, group_instance_id: String @3+,
        topics: {name: String @0-5, topic_id: Uuid @6+,
            partitions: {partition_index: i32, committed_offset: i64, committed_leader_epoch: i32 @2+,
                committed_metadata: String}}}
    DescribeAcls 0-3 {resource_type_filter: i8, resource_name_filter: Nullable, pattern_type_filter: i8 @1+,
        principal_filter: Nullable, host_filter: Nullable, operation: i8, permission_type: i8}
    CreateAcls 0-3 {creations: {resource_type: i8, resource_name: String, resource_pattern_type: i8 @1+, principal: String,
            host: String, operation: i8, permission_type: i8}}
    DeleteAcls 0-3 {filters: {resource_type_filter: i8, resource_name_filter: Nullable, pattern_type_filter: i8 @1+,
            principal_filter: Nullable, host_filter: Nullable, operation: i8, permission_type: i8}}
    DescribeConfigs 0-4 {resources: {resource_type: i8, resource_name: String, configuration_keys: [String]},
        include_synonyms: bool @1+, include_documentation: bool @3+}
    AlterConfigs 0-2 {resources: {resource_type: i8, resource_name: String, configs: {name: String, value: String}},
        validate_only: bool}
    AlterReplicaLogDirs 0-2 {dirs: {path: String, topics: {name: String, partitions: [i32]}}}
    DescribeLogDirs 0-5 {topics: {topic: String, partitions: [i32]}}
    SaslAuthenticate 0-2 {auth_bytes: Bytes}
    CreatePartitions 0-3 {topics: {name: String, count: i32, assignments: {broker_ids: [i32]}}, timeout_ms: i32,
        validate_only: bool}
    CreateDelegationToken 0-3 {owner_principal_type: Nullable @3+, owner_principal_name: Nullable @3+,
        renewers: {principal_type: String, principal_name: String}, max_lifetime_ms: i64}
    RenewDelegationToken 0-2 {hmac: Bytes, renew_period_ms: i64}
    ExpireDelegationToken 0-2 {hmac: Bytes, expiry_time_period_ms: i64}
    DescribeDelegationToken 0-3 {owners: {principal_type: String, principal_name: String}}
    DeleteGroups 0-3 {groups_names: [String]}
    ElectLeaders 0-2 {election_type: i8 @1+, topic_partitions: {topic: String, partitions: [i32]}, timeout_ms: i32}
    IncrementalAlterConfigs 0-1 {
        resources: {resource_type: i8, resource_name: String, configs: {name: String, config_operation: i8, value: String}},
        validate_only: bool}
    AlterPartitionReassignments 0-1 {timeout_ms: i32, allow_replication_factor_change: bool @1+,
        topics: {name: String, partitions: {partition_index: i32, replicas: [i32]}}}
    ListPartitionReassignments 0-0 {timeout_ms: i32, topics: {name: String, partition_indexes: [i32]}}
    OffsetDelete 0-0 {group_id: String, topics: {name: String, partitions: {partition_index: i32}}}
    DescribeClientQuotas 0-1 {components: {entity_type: String, match_type: i8, match: Nullable}, strict: bool}
    AlterClientQuotas 0-1 {
        entries: {entity: {entity_type: String, entity_name: Nullable}, ops: {key: String, value: f64, remove: bool}},
        validate_only: bool}
    DescribeUserScramCredentials 0-0 {users: {name: String}}
    AlterUserScramCredentials 0-0 {deletions: {name: String, mechanism: i8},
        upsertions: {name: String, mechanism: i8, iterations: i32, salt: Bytes, salted_password: Bytes}}
    DescribeQuorum 0-2 {topics: {topic_name: String, partitions: {partition_index: i32}}}
    UpdateFeatures 0-2 {timeout_ms: i32, feature_updates: {feature: String, max_version_level: i16, upgrade_type: i8},
        validate_only: bool @1+}
    DescribeCluster 0-2 {include_cluster_authorized_operations: bool, endpoint_type: i8 @1+, include_fenced_brokers: bool @2+}
    DescribeProducers 0-0 {topics: {name: String, partition_indexes: [i32]}}
    UnregisterBroker 0-0 {broker_id: i32}
    DescribeTransactions 0-0 {transactional_ids: [String]}
    ListTransactions 0-2 {state_filters: [String], producer_id_filters: [i64], duration_filter: i64 @1+,
        transactional_id_pattern: String @2+}
    ConsumerGroupHeartbeat 0-1 {group_id: String, member_id: String, member_epoch: i32, instance_id: String, rack_id: String,
        rebalance_timeout_ms: i32, subscribed_topic_names: [String], subscribed_topic_regex: String @1+,
        server_assignor: String, topic_partitions: {topic_id: Uuid, partitions: [i32]}}
    ConsumerGroupDescribe 0-1 {group_ids: [String], include_authorized_operations: bool}
    ListConfigResources 0-1 {resource_types: [i8] @1+}
    DescribeTopicPartitions 0-0 {topics: {name: String}, response_partition_limit: i32,
        cursor: (topic_name: String, partition_index: i32)}
    ShareGroupHeartbeat 1-1 {group_id: String, member_id: String, member_epoch: i32, rack_id: Nullable,
        subscribed_topic_names: [String]}
    ShareGroupDescribe 1-1 {group_ids: [String], include_authorized_operations: bool}
    ShareFetch 1-2 {group_id: Nullable, member_id: Nullable, share_session_epoch: i32, max_wait_ms: i32, min_bytes: i32,
        max_bytes: i32, max_records: i32, batch_size: i32, share_acquire_mode: i8 @2+, is_renew_ack: bool @2+,
        topics: {topic_id: Uuid,
            partitions: {partition_index: i32,
                acknowledgement_batches: {first_offset: i64, last_offset: i64, acknowledge_types: [i8]}}},
        forgotten_topics_data: {topic_id: Uuid, partitions: [i32]}}
    ShareAcknowledge 1-2 {group_id: Nullable, member_id: Nullable, share_session_epoch: i32, is_renew_ack: bool @2+,
        topics: {topic_id: Uuid,
            partitions: {partition_index: i32,
                acknowledgement_batches: {first_offset: i64, last_offset: i64, acknowledge_types: [i8]}}}}
    DescribeShareGroupOffsets 0-1 {groups: {group_id: String, topics: {topic_name: String, partitions: [i32]}}}
    AlterShareGroupOffsets 0-0 {group_id: String,
        topics: {topic_name: String, partitions: {partition_index: i32, start_offset: i64}}}
    DeleteShareGroupOffsets 0-0 {group_id: String, topics: {topic_name: String}}
};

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
    pub(super) fn check(&self, version: i16, body: &[u8]) -> Result<usize, String> {
        let by_layout = || layout::check(self.layout, version, self.is_flexible(version), body);
        match self.key {
            // Its own codec is faster and stricter, but only the layout can name the field.
            ApiKey::Produce => produce::check(body, version)
                .or_else(|error| by_layout().and(Err(error.to_string()))),
            _ => by_layout(),
        }
    }

    /// The body of a request in version `to`, made from that in version `from`. Texts in it are
    /// UTF-8.
    pub fn request_in(&self, from: i16, to: i16, body: &[u8]) -> Result<Bytes, LayoutError> {
        debug_assert_eq!(self.is_flexible(from), self.is_flexible(to), "{:?}", self.key);
        Ok(rewrite(self.layout, self.is_flexible(from), from, to, body)?.freeze())
    }

    /// The same for a response.
    pub fn response_in(&self, from: i16, to: i16, body: &[u8]) -> Result<Bytes, LayoutError> {
        let layout = response_layout(self.key).ok_or(LayoutError::Response(to))?;
        Ok(rewrite(layout, self.is_flexible(from), from, to, body)?.freeze())
    }

    /// `version`, or the oldest in which `kafka-protocol` has the API if it has removed that one.
    #[cfg(any(test, feature = "kafka-examples"))]
    pub fn known(&self, version: i16) -> i16 {
        version.max(self.key.valid_versions().min)
    }

    /// The body of a request with something in every field: `abc` in strings, two elements in
    /// arrays, and `byte` in all else.
    #[cfg(any(test, feature = "kafka-examples"))]
    pub fn example(&self, version: i16, byte: u8) -> Vec<u8> {
        layout::example(self.layout, version, self.is_flexible(version), byte)
    }
}
