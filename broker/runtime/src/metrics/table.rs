//! Every metric the broker exposes: name, kind, labels, meaning. The only such list.
//!
//! Nothing can be registered that is not here, and a test holds this list and the table in
//! `docs/operations/metrics.md` equal. Names carry their unit last; counters end in `_total`. Labels have few values:
//! topics by default, partitions only when a scrape asks for them, clients never.

/// What a metric is, and for histograms the upper bounds of its buckets.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram(&'static [f64]),
}

impl Kind {
    /// `counter`, `gauge` or `histogram`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram(_) => "histogram",
        }
    }
}

/// One family of series.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    pub name: &'static str,
    pub kind: Kind,
    /// Names of the labels, in the order in which values are given.
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

/// 50 µs to 10 s: below lies the clock's noise, above lies a timeout.
const SECONDS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5,
    1.0, 2.5, 5.0, 10.0,
];
/// 4 KiB to 256 MiB by factors of four.
const BYTES: &[f64] = &[
    4_096.0,
    16_384.0,
    65_536.0,
    262_144.0,
    1_048_576.0,
    4_194_304.0,
    16_777_216.0,
    67_108_864.0,
    268_435_456.0,
];
const COUNTS: &[f64] = &[1.0, 2.0, 5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 1_000.0, 10_000.0];

macro_rules! metrics {
    ($($id:ident = $kind:expr, $name:literal [$($label:literal),*] $help:literal;)+) => {
        $(#[doc = concat!("`", $name, "`")] pub const $id: Metric =
            Metric { name: $name, kind: $kind, labels: &[$($label),*], help: $help };)+

        /// Every metric, in the order of the documents.
        pub const METRICS: &[Metric] = &[$($id,)+];
    };
}

metrics! {
    BUILD_INFO = Kind::Gauge, "tidemark_build_info" ["version"]
        "Always 1; the version is in the label.";
    NODE_INFO = Kind::Gauge, "tidemark_node_info" ["cluster_id", "node_id"]
        "Always 1; the labels identify the node and its cluster. Absent until the node knows its cluster and has replayed its journal.";
    UPTIME = Kind::Gauge, "tidemark_uptime_seconds" []
        "Time since the process started.";
    READY = Kind::Gauge, "tidemark_ready" []
        "1 if /health/ready returns 200, otherwise 0.";
    HEALTH_REASON = Kind::Gauge, "tidemark_health_reason" ["reason"]
        "1 while this health condition applies, otherwise 0: starting, stopping, disk_failed, disk_full, controller, metadata, joining, fenced, catching_up, security_files.";

    CLUSTER_BROKERS = Kind::Gauge, "tidemark_cluster_brokers" ["state"]
        "Brokers in the cluster as seen by this node, by state: active, read_only (failed disk), fenced.";
    CLUSTER_NODES = Kind::Gauge, "tidemark_cluster_nodes" []
        "Nodes that the cluster should have, as seen by this node: registered brokers and the nodes in `controllers`.";
    FEATURE_LEVEL = Kind::Gauge, "tidemark_feature_level" []
        "Feature level of the cluster, as seen by this node. A release below it can no longer join.";
    CONTROLLER_IS_LEADER = Kind::Gauge, "tidemark_controller_is_leader" []
        "1 on the active controller, 0 on the others.";
    QUORUM_TERM = Kind::Gauge, "tidemark_quorum_term" []
        "Raft term of the controller quorum.";
    QUORUM_LEADER_ID = Kind::Gauge, "tidemark_quorum_leader_id" []
        "Node id of the active controller, 0 when there is none.";
    QUORUM_VOTER_SILENT = Kind::Gauge, "tidemark_quorum_voter_silent" ["voter"]
        "For each voter, by node id: 1 if it has not responded within an election timeout, otherwise 0. Reported by the active controller.";
    QUORUM_VOTER_MISSING = Kind::Gauge, "tidemark_quorum_voter_missing" ["voter"]
        "For each voter and each node in `controllers`, by node id: 1 if it has no vote, otherwise 0. Reported by the active controller.";
    QUORUM_COMMITTED_INDEX = Kind::Gauge, "tidemark_quorum_committed_index" []
        "End of the committed metadata log, as seen by this controller.";
    QUORUM_LOG_END_INDEX = Kind::Gauge, "tidemark_quorum_log_end_index" []
        "End of this controller's metadata log.";
    QUORUM_ELECTIONS = Kind::Counter, "tidemark_quorum_elections_total" []
        "Controller elections seen by this node.";
    QUORUM_COMMIT_SECONDS = Kind::Histogram(SECONDS), "tidemark_quorum_commit_seconds" []
        "Time from a metadata change request until the quorum commits it, measured on the active controller.";
    QUORUM_SNAPSHOT_AGE = Kind::Gauge, "tidemark_quorum_snapshot_age_seconds" []
        "Age of this controller's latest metadata snapshot, capped at the controller's uptime. Absent if there is no snapshot.";
    METADATA_APPLIED_INDEX = Kind::Gauge, "tidemark_metadata_applied_index" []
        "End (exclusive) of the metadata that this broker has applied to its partitions.";
    METADATA_LAG = Kind::Gauge, "tidemark_metadata_lag_seconds" []
        "Age of the oldest metadata that this broker has received but not applied; 0 if there is \
         none.";
    CLUSTER_HEALTH = Kind::Gauge, "tidemark_cluster_health" ["verdict"]
        "1 for this node's verdict on the whole cluster, otherwise 0: healthy, unknown or degraded.";
    CLOCK_OFFSET = Kind::Gauge, "tidemark_clock_offset_seconds" []
        "How far this node's clock is ahead of the time on which the nodes agree; 0 without one.";
    RETENTION_PAUSED = Kind::Gauge, "tidemark_retention_paused_partitions" []
        "Partitions led here whose retention waits for other nodes to confirm this one.";
    UNDER_REPLICATED = Kind::Gauge, "tidemark_under_replicated_partitions" []
        "Partitions led by this broker that have replicas outside the ISR.";
    UNDER_MIN_ISR = Kind::Gauge, "tidemark_under_min_isr_partitions" []
        "Partitions led by this broker whose ISR is smaller than min_insync_replicas. They reject writes with acks=all.";
    AT_MIN_ISR = Kind::Gauge, "tidemark_at_min_isr_partitions" []
        "Replicated partitions led by this broker whose ISR size equals min_insync_replicas. One more failure blocks writes with acks=all.";
    OFFLINE_PARTITIONS = Kind::Gauge, "tidemark_offline_partitions" []
        "Partitions in the cluster that cannot accept writes, as seen by this node: they have no leader, or the leader's disk has failed.";
    PREFERRED_LEADER_IMBALANCE = Kind::Gauge, "tidemark_preferred_leader_imbalance" []
        "Partitions in the cluster that are not led by their preferred leader.";
    REASSIGNING_PARTITIONS = Kind::Gauge, "tidemark_reassigning_partitions" []
        "Partitions in the cluster that are being reassigned.";
    REASSIGNING_BYTES = Kind::Gauge, "tidemark_reassigning_bytes" []
        "Approximate total size of the replicas that ongoing reassignments add to partitions led by this broker.";
    REASSIGNING_REMAINING_BYTES = Kind::Gauge, "tidemark_reassigning_remaining_bytes" []
        "Approximate bytes that those reassignments have yet to copy.";
    BALANCER_STATE = Kind::Gauge, "tidemark_balancer_state" ["state"]
        "1 for the state of the continuous balancer, otherwise 0: off, paused, moving, balanced, limited. Reported by the active controller, which adds the next five once the balancer has been used.";
    BALANCER_PAUSED = Kind::Gauge, "tidemark_balancer_paused" ["reason"]
        "1 for the reason why the balancer is paused, otherwise 0: broker_down, draining, under_replicated, reassigning, damage, no_report, stale_reports, settling.";
    BALANCER_MOVES = Kind::Counter, "tidemark_balancer_moves_total" ["goal"]
        "Moves of replicas and preferred leaders that the balancer on this node has begun, by goal: full_disk, leader_racks, disk, traffic, replicas, leaders.";
    BALANCER_CANCELLED = Kind::Counter, "tidemark_balancer_cancelled_moves_total" []
        "Moves that the balancer on this node has cancelled.";
    BALANCER_RUNNING = Kind::Gauge, "tidemark_balancer_running_moves" []
        "Replicas that are being copied for the balancer.";
    BALANCER_IMBALANCE = Kind::Gauge, "tidemark_balancer_imbalance_ratio" ["resource"]
        "The load of the most loaded broker after the running moves, divided by the mean, by resource: disk, traffic. Absent while the balancer is paused or off.";
    LEADER_CHANGES = Kind::Counter, "tidemark_leader_changes_total" []
        "Number of times this broker became the leader of a partition.";
    UNCLEAN_ELECTIONS = Kind::Counter, "tidemark_unclean_elections_total" []
        "Unclean leader elections (of a replica outside the ISR) by this controller.";
    ISR_SHRINKS = Kind::Counter, "tidemark_isr_shrinks_total" []
        "ISR shrinks of partitions led by this broker.";
    ISR_EXPANDS = Kind::Counter, "tidemark_isr_expands_total" []
        "ISR expansions of partitions led by this broker.";
    REPLICA_LAG_RECORDS = Kind::Gauge, "tidemark_replica_lag_max_records" []
        "Maximum follower lag, in records, over the partitions led by this broker.";
    REPLICA_LAG_BYTES = Kind::Gauge, "tidemark_replica_lag_max_bytes" []
        "Approximate maximum follower lag, in bytes, over the partitions led by this broker.";
    REPLICA_LAG_SECONDS = Kind::Gauge, "tidemark_replica_lag_max_seconds" []
        "Maximum follower lag, in seconds, over the partitions led by this broker. These three metrics count at most from the last leader change for a follower that has not reported since.";
    REPLICATION_BYTES = Kind::Counter, "tidemark_replication_bytes_total" ["direction"]
        "Bytes of record batches replicated between brokers: in (from leaders), out (to followers).";

    BYTES_IN = Kind::Counter, "tidemark_bytes_in_total" ["topic", "protocol"]
        "Bytes of record batches appended.";
    RECORDS_IN = Kind::Counter, "tidemark_records_in_total" ["topic", "protocol"]
        "Records appended.";
    BATCHES_IN = Kind::Counter, "tidemark_batches_in_total" ["topic", "protocol"]
        "Record batches appended.";
    BYTES_OUT = Kind::Counter, "tidemark_bytes_out_total" ["topic", "protocol"]
        "Bytes of record batches sent to consumers.";
    RACK_BYTES_OUT = Kind::Counter, "tidemark_rack_bytes_out_total" ["role", "locality"]
        "The part of tidemark_bytes_out_total sent to consumers that name their rack, by this broker's role (leader, follower) and by locality: local (the consumer is in this broker's rack), remote.";
    RACK_TRAFFIC = Kind::Counter, "tidemark_rack_traffic_bytes_total" ["traffic", "source_rack", "destination_rack"]
        "Bytes of record batches between racks and within them, by traffic: replication (counted by the follower), consume (to consumers that name their rack). A rack that no broker has is `other`.";
    RECORDS_OUT = Kind::Counter, "tidemark_records_out_total" ["topic", "protocol"]
        "Records sent to consumers, counted in whole batches.";
    BATCHES_OUT = Kind::Counter, "tidemark_batches_out_total" ["topic", "protocol"]
        "Record batches sent to consumers.";
    RECORDS_REJECTED = Kind::Counter, "tidemark_records_rejected_total" ["reason"]
        "Records rejected, by error code.";

    REQUESTS = Kind::Counter, "tidemark_requests_total" ["api"]
        "Requests received.";
    ERROR_RESPONSES = Kind::Counter, "tidemark_error_responses_total" ["error"]
        "Error responses, per request or per partition, by error code. Every code starts at 0, so `rate` sees its first error.";
    REQUEST_ERRORS = Kind::Counter, "tidemark_request_errors_total" ["api", "error"]
        "The same error responses, by API and error code. A series appears with its first error.";
    REQUEST_SECONDS = Kind::Histogram(SECONDS), "tidemark_request_seconds" ["api", "stage"]
        "Request latency by stage: queue, append, flush, send, and total (including any wait that the client requested). A produce request's flush consists of fsync, on the leader, and replicate, the remaining wait for followers.";
    KAFKA_REQUESTS = Kind::Counter, "tidemark_kafka_requests_total" ["api", "version"]
        "Kafka protocol requests received, by API and version.";
    ACCESS_ENFORCED = Kind::Gauge, "tidemark_access_enforced" []
        "1 if ACLs are enforced, otherwise 0.";
    ACCESS_REFUSALS = Kind::Counter, "tidemark_access_refusals_total" ["enforced"]
        "Requests that no ACL allows, by whether they were denied. `false` counts requests that enforcement would deny.";
    API_UNSUPPORTED = Kind::Counter, "tidemark_api_unsupported_total" ["api"]
        "Requests for an unsupported API, by API number (prefixed with `kafka` for Kafka APIs). After 32 distinct values, api is `other`.";
    CERTIFICATES_VALID = Kind::Gauge, "tidemark_certificates_valid_seconds" []
        "Time until the earliest expiry among this node's certificates, including `tls.crt`. Self-issued certificates are renewed daily. Absent without security_dir.";
    TOKEN_KEYS = Kind::Gauge, "tidemark_token_keys" ["issuer"]
        "Public keys available to verify an issuer's OAUTHBEARER tokens. At 0, all its tokens are rejected.";
    TOKEN_KEYS_AGE = Kind::Gauge, "tidemark_token_keys_age_seconds" ["issuer"]
        "Time since the issuer's keys were last fetched from `keys_url`, or since their file was modified. Before the first successful fetch, time since the first attempt.";
    LOGINS = Kind::Counter, "tidemark_logins_total" ["mechanism", "outcome"]
        "SASL authentication attempts, by mechanism and outcome: accepted, refused.";
    AUDIT_EVENTS = Kind::Counter, "tidemark_audit_events_total" ["outcome"]
        "Audited requests, including repeats, by outcome: success, failure, denied, unknown.";
    AUDIT_PENDING = Kind::Gauge, "tidemark_audit_pending_events" []
        "Audit events that this node has yet to store in the audit topic.";
    AUDIT_DROPPED = Kind::Counter, "tidemark_audit_dropped_events_total" []
        "Audit events that were replaced by a gap event, because the node's queue was full or a client caused too many.";

    CONNECTIONS = Kind::Gauge, "tidemark_connections" []
        "Open connections on the data port.";
    MEMORY_USED = Kind::Gauge, "tidemark_memory_used_bytes" ["purpose"]
        "Bytes of memory_bytes that are in use or reserved, by purpose: read_buffers, uploads, fast_uploads, requests, responses, conversion, decompression, compaction, fetch_sessions, replication.";
    MEMORY_LIMIT = Kind::Gauge, "tidemark_memory_limit_bytes" ["purpose"]
        "The share of memory_bytes for each purpose.";
    MEMORY_WAITING = Kind::Gauge, "tidemark_memory_waiting_requests" ["purpose"]
        "Requests waiting for memory (backpressure).";
    MEMORY_EVICTIONS = Kind::Counter, "tidemark_memory_evictions_total" []
        "Connections closed because they held memory without progress while others waited for it, or waited for it too long.";
    STATE_USED = Kind::Gauge, "tidemark_state_used_bytes" ["kind"]
        "Estimated bytes of state_memory_bytes that are in use, by kind: producers, groups, transactions, indexes.";
    STATE_LIMIT = Kind::Gauge, "tidemark_state_limit_bytes" ["kind"]
        "The share of state_memory_bytes for each kind.";
    STATE_REFUSALS = Kind::Counter, "tidemark_state_refusals_total" ["kind"]
        "Requests that were refused because they would add a producer, group, member, offset or transactional ID beyond a limit.";
    STATE_EVICTIONS = Kind::Counter, "tidemark_state_evictions_total" ["kind"]
        "Idle producers and transactional IDs that were evicted, and indexes that were evicted or made sparser.";
    CONNECTIONS_OPENED = Kind::Counter, "tidemark_connections_opened_total" []
        "Connections accepted on the data port.";
    CONNECTIONS_REJECTED = Kind::Counter, "tidemark_connections_rejected_total" ["reason"]
        "Connections rejected on arrival, by reason: limit (max_connections), preface (unknown protocol), version, quota (connection_creation_rate).";
    CONNECTIONS_ENDED = Kind::Counter, "tidemark_connections_ended_total" ["reason"]
        "Established connections closed, by reason: client, idle, stalled (the client did not read, or was evicted to free memory), protocol_error (also for a failed produce request with acks=0), io_error, shutdown, stranger (the client did not authenticate, or connected before the node had loaded its users), lapsed (the user's password changed).";
    THROTTLE_SECONDS = Kind::Histogram(SECONDS), "tidemark_throttle_seconds" ["traffic"]
        "Time for which clients were throttled by a quota, by traffic: produced, consumed (bytes), connections.";
    SUBSCRIPTIONS = Kind::Gauge, "tidemark_subscriptions" []
        "Open push subscriptions.";

    PARTITIONS = Kind::Gauge, "tidemark_partitions" ["role"]
        "Partitions on this broker: leader, follower.";
    SEGMENTS = Kind::Gauge, "tidemark_segments" []
        "Segments of all logs.";
    LOG_SIZE = Kind::Gauge, "tidemark_log_size_bytes" ["topic"]
        "Bytes of records stored.";
    LOG_START_OFFSET = Kind::Gauge, "tidemark_log_start_offset" ["topic", "partition"]
        "Log start offset. Only with ?collect[]=partition.";
    LOG_END_OFFSET = Kind::Gauge, "tidemark_log_end_offset" ["topic", "partition"]
        "Log end offset (the offset of the next record). Only with ?collect[]=partition.";
    HIGH_WATERMARK = Kind::Gauge, "tidemark_high_watermark" ["topic", "partition"]
        "High watermark, up to which consumers can read. Only with ?collect[]=partition.";

    COORDINATORS = Kind::Gauge, "tidemark_coordinators" ["kind", "state"]
        "Coordinators on this broker, one for each partition of an internal topic that it leads, by kind (groups, transactions, registry) and state: serving, loading (or waiting for the ISR to reach its minimum size), broken (the log cannot be read).";
    GROUP_COMMITS = Kind::Counter, "tidemark_group_commits_total" []
        "Consumer group offsets committed on this broker, counted per partition.";
    GROUP_LAG_RECORDS = Kind::Gauge, "tidemark_group_lag_records" ["group", "topic"]
        "Consumer lag in records: high watermarks minus committed offsets. Reported by the group's coordinator; group and topic pairs beyond 1000 are reported as `other`.";
    GROUP_LAG_BYTES = Kind::Gauge, "tidemark_group_lag_bytes" ["group", "topic"]
        "Approximate consumer lag in bytes.";
    GROUP_LAG_SECONDS = Kind::Gauge, "tidemark_group_lag_seconds" ["group", "topic"]
        "Consumer lag in time: the age of the oldest unconsumed record; 0 if there is none.";
    GROUP_DRAINED_IN = Kind::Gauge, "tidemark_group_lag_drained_in_seconds" ["group", "topic"]
        "Estimated time until a group's lag reaches zero, at recent rates. Absent unless the lag is shrinking.";
    GROUP_DELETED_IN = Kind::Gauge, "tidemark_group_unread_deleted_in_seconds" ["group", "topic"]
        "Time until retention may delete records that a group has not consumed; an estimate for size-based retention. Absent if there is no lag or retention is unlimited.";
    GROUP_LOST_RECORDS = Kind::Gauge, "tidemark_group_lost_records" ["group", "topic"]
        "Records deleted before a group consumed them: log start offsets minus committed offsets.";
    GROUP_PARTITION_LAG_RECORDS = Kind::Gauge, "tidemark_group_partition_lag_records" ["group", "topic", "partition"]
        "Consumer lag of one partition, in records. This metric and the next five need ?collect[]=partition.";
    GROUP_PARTITION_LAG_BYTES = Kind::Gauge, "tidemark_group_partition_lag_bytes" ["group", "topic", "partition"]
        "Approximate consumer lag of one partition, in bytes.";
    GROUP_PARTITION_LAG_SECONDS = Kind::Gauge, "tidemark_group_partition_lag_seconds" ["group", "topic", "partition"]
        "Age of the oldest unconsumed record of one partition; 0 if there is none.";
    GROUP_PARTITION_DRAINED_IN = Kind::Gauge, "tidemark_group_partition_lag_drained_in_seconds" ["group", "topic", "partition"]
        "Estimated time until the lag of one partition reaches zero. Absent unless the lag is shrinking.";
    GROUP_PARTITION_DELETED_IN = Kind::Gauge, "tidemark_group_partition_unread_deleted_in_seconds" ["group", "topic", "partition"]
        "Time until retention may delete unconsumed records of one partition; an estimate for size-based retention. Absent if there is no lag or retention is unlimited.";
    GROUP_PARTITION_LOST_RECORDS = Kind::Gauge, "tidemark_group_partition_lost_records" ["group", "topic", "partition"]
        "Records of one partition that were deleted before a group consumed them.";
    GROUP_REMOVALS = Kind::Counter, "tidemark_group_removals_total" ["reason"]
        "Members that left or were removed from a group, by reason: left, missed_processing_deadline, session_timed_out, missed_rebalance_deadline, kicked, replaced.";

    GROUPS = Kind::Gauge, "tidemark_groups" ["state"]
        "Groups coordinated by this broker, by state: stable, rebalancing, empty (no members).";
    GROUP_MEMBERS = Kind::Gauge, "tidemark_group_members" ["group"]
        "Members of a group. Reported by the group's coordinator; groups beyond 1000 are reported as `other`.";
    TRANSACTIONS = Kind::Gauge, "tidemark_transactions" ["state"]
        "Transactions coordinated by this broker: open, ending (committed or aborted, but some markers are not written yet).";
    TRANSACTION_OLDEST = Kind::Gauge, "tidemark_transaction_oldest_open_seconds" []
        "Age of the oldest open transaction coordinated by this broker; 0 if there is none. It blocks `read_committed` consumers.";
    TRANSACTION_OLDEST_ENDING = Kind::Gauge, "tidemark_transaction_oldest_ending_seconds" []
        "Longest time for which a decided transaction coordinated by this broker has waited for its markers; 0 if there is none.";
    STABLE_OFFSET_HELD = Kind::Gauge, "tidemark_stable_offset_held_seconds" []
        "Longest time for which one transaction has held back the last stable offset of a partition while this broker has led it, whether or not a coordinator knows that transaction.";
    TRANSACTIONS_ENDED = Kind::Counter, "tidemark_transactions_ended_total" ["outcome"]
        "Transactions that coordinators on this broker have ended: committed, aborted (by their producer), timed_out, operator (`txn abort`), fenced (another producer took over the transactional id).";
    UNDECIDED_RECORDS = Kind::Gauge, "tidemark_undecided_records" ["topic"]
        "Last stable offset lag: committed records in partitions led by this broker that `read_committed` consumers cannot see yet, because an earlier transaction is open.";
    BATCHES_REPEATED = Kind::Counter, "tidemark_batches_repeated_total" []
        "Duplicate batches from idempotent producers. The broker returns their original offsets and does not append them again.";

    FSYNC_SECONDS = Kind::Histogram(SECONDS), "tidemark_fsync_seconds" []
        "Duration of one group commit (fsync).";
    FSYNC_BATCH_BYTES = Kind::Histogram(BYTES), "tidemark_fsync_batch_bytes" []
        "Bytes made durable by one group commit.";
    FSYNC_BATCH_PARTITIONS = Kind::Histogram(COUNTS), "tidemark_fsync_batch_partitions" []
        "Partitions made durable by one group commit.";
    JOURNAL_COMMIT_SECONDS = Kind::Histogram(SECONDS), "tidemark_journal_commit_seconds" []
        "Duration of one write and fsync of the write-ahead journal.";
    JOURNAL_WRITTEN_BYTES = Kind::Counter, "tidemark_journal_written_bytes_total" []
        "Bytes of entries committed to the write-ahead journal.";
    JOURNAL_FULL = Kind::Counter, "tidemark_journal_full_total" []
        "Flushes that fsynced their own segment because the journal had no room.";
    JOURNAL_USED_BYTES = Kind::Gauge, "tidemark_journal_used_bytes" []
        "Space in the journal that cannot be reused until segments are fsynced.";
    JOURNAL_ALLOCATED_BYTES = Kind::Gauge, "tidemark_journal_allocated_bytes" []
        "Size of the journal's files. It grows on demand up to `journal_bytes`.";
    READ_BYTES = Kind::Counter, "tidemark_read_bytes_total" ["tier"]
        "Bytes read from logs: hot (from the page cache), cold (possibly from disk), bucket.";
    BUCKET_LAG = Kind::Gauge, "tidemark_bucket_lag_seconds" []
        "The recovery point: the age of the oldest committed record or metadata change that this node has yet to copy to the bucket.";
    BUCKET_TARGET_LAG = Kind::Gauge, "tidemark_bucket_target_lag_seconds" []
        "The setting bucket_lag.";
    BUCKET_PARTITIONS = Kind::Gauge, "tidemark_bucket_partitions" ["state"]
        "Partitions led here: copied (all that are backed up), unprotected (the bucket has not caught up since the election), failing.";
    BUCKET_CUT_LAG = Kind::Gauge, "tidemark_bucket_cut_lag_seconds" []
        "On the active controller's node: the age of the last consistent cut. A restore would leave out at most this much.";
    BUCKET_CONSISTENT_LAG = Kind::Gauge, "tidemark_bucket_consistent_cut_lag_seconds" []
        "The same as tidemark_bucket_cut_lag_seconds.";
    BUCKET_CUT_PAUSE = Kind::Gauge, "tidemark_bucket_consistent_cut_pause_seconds" []
        "On the active controller's node: how long writes have waited for the last consistent cut.";
    BUCKET_DAMAGED = Kind::Gauge, "tidemark_bucket_damaged_objects" []
        "Objects of the partitions led here that were found missing or corrupt, and are not replaced yet.";
    BUCKET_REPAIRED = Kind::Counter, "tidemark_bucket_repaired_objects_total" []
        "Missing or corrupt objects that were uploaded again.";
    BUCKET_VERIFIED_AGE = Kind::Gauge, "tidemark_bucket_verified_age_seconds" []
        "Every object of the partitions led here was uploaded or read back within this time.";
    BUCKET_PROBLEMS = Kind::Gauge, "tidemark_bucket_node_problems" []
        "Problems of the backup that concern this node and no single partition.";
    BUCKET_SIZE = Kind::Gauge, "tidemark_bucket_size_bytes" ["topic"]
        "Size in the bucket of the partitions led here, without deleted records.";
    BUCKET_REQUESTS = Kind::Counter, "tidemark_bucket_requests_total" ["operation", "outcome"]
        "Operations on the bucket (create, get, head, list, delete) by outcome: ok, failed. One operation may take several requests.";
    BUCKET_REQUEST_SECONDS = Kind::Histogram(SECONDS), "tidemark_bucket_request_seconds" ["operation"]
        "Duration of operations on the bucket.";
    BUCKET_TRANSFERRED = Kind::Counter, "tidemark_bucket_transferred_bytes_total" ["direction"]
        "Bytes of objects, by direction: upload, download.";
    BUCKET_OFFLOADED = Kind::Counter, "tidemark_bucket_offloaded_bytes_total" []
        "Bytes that leaders dropped from local disk because the bucket has them.";
    MIRROR_LAG_RECORDS = Kind::Gauge, "tidemark_mirror_lag_records" ["mirror", "topic"]
        "Offsets that the source had in its last response, and that the partitions led here lack.";
    MIRROR_LAG_SECONDS = Kind::Gauge, "tidemark_mirror_lag_seconds" ["mirror", "topic"]
        "The partitions led here have everything that the source had this long ago.";
    MIRROR_OFFSETS_AGE = Kind::Gauge, "tidemark_mirror_offsets_age_seconds" ["mirror"]
        "How long ago the stored group offsets were read from the source. Only the mirror's supervisor reports it.";
    MIRROR_SCHEMAS_UNREAD = Kind::Gauge, "tidemark_mirror_schemas_unread_seconds" ["mirror"]
        "For how long the source's schemas could not be read, or 0. Only the mirror's supervisor reports it.";
    MIRROR_PROBLEMS = Kind::Gauge, "tidemark_mirror_problems" ["mirror"]
        "Partitions led here that are not being copied, and problems of the supervisor.";
    MIRROR_BYTES = Kind::Counter, "tidemark_mirror_copied_bytes_total" ["mirror"]
        "Bytes of record batches copied from the source.";
    API_REQUESTS = Kind::Counter, "tidemark_api_requests_total" ["api", "outcome"]
        "Requests over HTTP on the data port, by API (registry, http, grpc) and outcome: ok, refused (the caller's error, or backpressure), failed. A stream counts when it begins.";
    QUEUE_RECORDS = Kind::Gauge, "tidemark_queue_records" ["group", "topic", "state"]
        "Unfinished records of a share group in the open queues here, by state: available, acquired, delayed, blocked, archiving, parked.";
    QUEUE_KEPT_RECORDS = Kind::Gauge, "tidemark_queue_kept_records" ["group", "topic"]
        "Failed records that a share group coordinated here keeps for a redrive. There is no series without any.";
    QUEUE_STALLED = Kind::Gauge, "tidemark_queue_stalled" ["group", "topic", "reason"]
        "Partitions led here in which delivery has stopped for this reason: locks, waiting, memory, parked, coordinator, dead_letters, unreadable, leader.";
    QUEUE_DELIVERIES = Kind::Counter, "tidemark_queue_deliveries_total" ["group", "topic"]
        "Records sent to workers, including retries.";
    QUEUE_ACKNOWLEDGEMENTS = Kind::Counter, "tidemark_queue_acknowledgements_total" ["group", "topic", "type"]
        "Records acknowledged by workers, by type: accept, release, reject, renew.";
    QUEUE_LOCK_TIMEOUTS = Kind::Counter, "tidemark_queue_lock_timeouts_total" ["group", "topic"]
        "Records whose lock expired.";
    QUEUE_DEAD_LETTERS = Kind::Counter, "tidemark_queue_dead_letters_total" ["group", "topic"]
        "Dead letters written.";
    QUEUE_DISCARDED = Kind::Counter, "tidemark_queue_discarded_total" ["group", "topic", "reason"]
        "Records finished without an accept or a dead letter, by reason: retention (also compaction), skipped.";
    QUEUE_MALFORMED_DELAYS = Kind::Counter, "tidemark_queue_malformed_delays_total" ["group", "topic"]
        "Records delivered at once because their tidemark-deliver-at header is not a number.";
    SCRUBBED_BYTES = Kind::Counter, "tidemark_scrubbed_bytes_total" []
        "Bytes that the scrubber has read from disk and verified.";
    CHECKSUM_FAILURES = Kind::Counter, "tidemark_checksum_failures_total" []
        "Number of times that corrupt data was detected on disk.";
    DAMAGED_REPLICAS = Kind::Gauge, "tidemark_damaged_replicas" ["kind"]
        "Replicas on this broker with damage that is not repaired yet, by kind: corrupt, incomplete, unconfirmed_transaction, unopened, no_intact_copy, leader_lacks_committed.";
    SEGMENTS_REPAIRED = Kind::Counter, "tidemark_segments_repaired_total" []
        "Number of corrupt or missing segments that were rewritten with intact records.";
    RETENTION_DELETED = Kind::Counter, "tidemark_retention_deleted_bytes_total" ["reason"]
        "Bytes deleted from logs, by reason: size, time, trim (a client's request).";
    COMPACTION_BYTES = Kind::Counter, "tidemark_compaction_bytes_total" ["kind"]
        "Bytes that compaction has read and written.";
    RECOVERY_SECONDS = Kind::Gauge, "tidemark_recovery_seconds" []
        "Time taken to replay the journal and recover all logs at startup.";
    DISK_FREE = Kind::Gauge, "tidemark_disk_free_bytes" ["dir"]
        "Space available to unprivileged processes in the data directory's file system.";
    DISK_TOTAL = Kind::Gauge, "tidemark_disk_total_bytes" ["dir"]
        "Size of the file system of the data directory.";
    DISK_STATE = Kind::Gauge, "tidemark_disk_state" ["dir"]
        "0 ok, 2 full (writes are rejected), 3 failed (no writes until a restart).";
    DISK_WAIT = Kind::Gauge, "tidemark_disk_wait_seconds" []
        "The longest wait for the disk in the last three times `stall_timeout`, even if it has not \
         ended.";
    MMAP_REGIONS = Kind::Gauge, "tidemark_mmap_regions" []
        "Memory mappings of the process; the kernel's limit is vm.max_map_count.";

    PROCESS_CPU = Kind::Counter, "process_cpu_seconds_total" []
        "User and system CPU time.";
    PROCESS_RESIDENT = Kind::Gauge, "process_resident_memory_bytes" []
        "Resident set size (RSS), including mapped log data, which the kernel reclaims under \
         memory pressure.";
    PROCESS_ANONYMOUS = Kind::Gauge, "process_anonymous_memory_bytes" []
        "Anonymous RSS: resident memory excluding mapped files.";
    PROCESS_VIRTUAL = Kind::Gauge, "process_virtual_memory_bytes" []
        "Virtual memory size.";
    PROCESS_OPEN_FDS = Kind::Gauge, "process_open_fds" []
        "Open file descriptors.";
    PROCESS_MAX_FDS = Kind::Gauge, "process_max_fds" []
        "Limit on open file descriptors.";
    PROCESS_THREADS = Kind::Gauge, "process_threads" []
        "Threads.";
    PROCESS_START = Kind::Gauge, "process_start_time_seconds" []
        "When the process started, in seconds since the Unix epoch.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_conventions() {
        for metric in METRICS {
            let Metric { name, kind, help, .. } = metric;
            assert!(name.starts_with("tidemark_") || name.starts_with("process_"), "{name}");
            assert_eq!(*kind == Kind::Counter, name.ends_with("_total"), "{name}");
            assert!(help.ends_with('.'), "{name}: help is a sentence");
        }
        let mut names: Vec<_> = METRICS.iter().map(|metric| metric.name).collect();
        names.sort_unstable();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "a name is used twice");
    }
}
