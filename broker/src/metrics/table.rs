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
    UPTIME = Kind::Gauge, "tidemark_uptime_seconds" []
        "Time since the process started.";
    READY = Kind::Gauge, "tidemark_ready" []
        "1 when /health/ready answers 200, else 0.";
    HEALTH_REASON = Kind::Gauge, "tidemark_health_reason" ["reason"]
        "1 while there is this reason, else 0: starting, stopping, disk_failed, disk_full, controller, metadata, joining, fenced, catching_up, security_files.";

    CLUSTER_BROKERS = Kind::Gauge, "tidemark_cluster_brokers" ["state"]
        "Brokers of the cluster, as this node knows them: active, read_only (the disk has failed), fenced.";
    CONTROLLER_IS_LEADER = Kind::Gauge, "tidemark_controller_is_leader" []
        "1 on the active controller, 0 on the others.";
    QUORUM_TERM = Kind::Gauge, "tidemark_quorum_term" []
        "Raft term of the quorum of controllers.";
    QUORUM_LEADER_ID = Kind::Gauge, "tidemark_quorum_leader_id" []
        "Node id of the active controller, 0 when there is none.";
    QUORUM_COMMITTED_INDEX = Kind::Gauge, "tidemark_quorum_committed_index" []
        "End of the committed part of the metadata log, as this controller knows it.";
    QUORUM_LOG_END_INDEX = Kind::Gauge, "tidemark_quorum_log_end_index" []
        "End of this controller's metadata log.";
    QUORUM_ELECTIONS = Kind::Counter, "tidemark_quorum_elections_total" []
        "Changes of the active controller that this node has seen.";
    QUORUM_COMMIT_SECONDS = Kind::Histogram(SECONDS), "tidemark_quorum_commit_seconds" []
        "Time from a request to change the metadata until the quorum has committed the change, on the active controller.";
    QUORUM_SNAPSHOT_AGE = Kind::Gauge, "tidemark_quorum_snapshot_age_seconds" []
        "Age of this controller's newest snapshot of the metadata, counted from the controller's start at most. Absent without a snapshot.";
    METADATA_APPLIED_INDEX = Kind::Gauge, "tidemark_metadata_applied_index" []
        "End (exclusive) of the metadata that this broker has applied to its partitions.";
    METADATA_LAG = Kind::Gauge, "tidemark_metadata_lag_seconds" []
        "How long this broker has had metadata that it has not applied yet; 0 when there is none.";
    UNDER_REPLICATED = Kind::Gauge, "tidemark_under_replicated_partitions" []
        "Partitions led by this broker that have replicas out of sync.";
    UNDER_MIN_ISR = Kind::Gauge, "tidemark_under_min_isr_partitions" []
        "Partitions led by this broker with fewer replicas in sync than min_insync_replicas: records with acks=all are refused.";
    AT_MIN_ISR = Kind::Gauge, "tidemark_at_min_isr_partitions" []
        "Partitions led by this broker, with several replicas, that have just min_insync_replicas in sync: one less, and records are refused.";
    OFFLINE_PARTITIONS = Kind::Gauge, "tidemark_offline_partitions" []
        "Partitions of the cluster that accept no records, as this node knows it: without a leader, or led by a broker whose disk has failed.";
    PREFERRED_LEADER_IMBALANCE = Kind::Gauge, "tidemark_preferred_leader_imbalance" []
        "Partitions of the cluster that are not led by their preferred replica.";
    REASSIGNING_PARTITIONS = Kind::Gauge, "tidemark_reassigning_partitions" []
        "Partitions of the cluster whose replicas are being moved.";
    REASSIGNING_BYTES = Kind::Gauge, "tidemark_reassigning_bytes" []
        "Approximate size of the replicas that moves in progress add to partitions led by this broker, copied or not.";
    REASSIGNING_REMAINING_BYTES = Kind::Gauge, "tidemark_reassigning_remaining_bytes" []
        "Approximate part of these bytes that is still to be copied.";
    LEADER_CHANGES = Kind::Counter, "tidemark_leader_changes_total" []
        "How often this broker has become the leader of a partition.";
    UNCLEAN_ELECTIONS = Kind::Counter, "tidemark_unclean_elections_total" []
        "How often this controller has elected a replica that was not in sync.";
    ISR_SHRINKS = Kind::Counter, "tidemark_isr_shrinks_total" []
        "How often the in-sync set of a partition led by this broker has shrunk.";
    ISR_EXPANDS = Kind::Counter, "tidemark_isr_expands_total" []
        "How often the in-sync set of a partition led by this broker has grown.";
    REPLICA_LAG_RECORDS = Kind::Gauge, "tidemark_replica_lag_max_records" []
        "Largest number of records that a follower of this broker is behind in a partition.";
    REPLICA_LAG_BYTES = Kind::Gauge, "tidemark_replica_lag_max_bytes" []
        "Largest number of bytes, about, that a follower of this broker is behind in a partition.";
    REPLICA_LAG_SECONDS = Kind::Gauge, "tidemark_replica_lag_max_seconds" []
        "Longest time that a follower of this broker has been behind in a partition.";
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
    RECORDS_OUT = Kind::Counter, "tidemark_records_out_total" ["topic", "protocol"]
        "Records sent to consumers, counted in whole batches.";
    BATCHES_OUT = Kind::Counter, "tidemark_batches_out_total" ["topic", "protocol"]
        "Record batches sent to consumers.";
    RECORDS_REJECTED = Kind::Counter, "tidemark_records_rejected_total" ["reason"]
        "Records that the broker has refused, by error code.";

    REQUESTS = Kind::Counter, "tidemark_requests_total" ["api"]
        "Requests received.";
    REQUEST_ERRORS = Kind::Counter, "tidemark_request_errors_total" ["api", "error"]
        "Requests, or partitions of one, answered with an error, by error code.";
    REQUEST_SECONDS = Kind::Histogram(SECONDS), "tidemark_request_seconds" ["api", "stage"]
        "Time of a request by stage: queue, append, flush, send, and total (including any wait that the client asked for).";
    KAFKA_REQUESTS = Kind::Counter, "tidemark_kafka_requests_total" ["api", "version"]
        "Requests received in Kafka's protocol, by API and version.";
    ACCESS_ENFORCED = Kind::Gauge, "tidemark_access_enforced" []
        "1 when brokers refuse what no rule allows, else 0.";
    ACCESS_REFUSALS = Kind::Counter, "tidemark_access_refusals_total" ["enforced"]
        "What no rule allows and a client wanted to do, by whether it was refused: `false` counts what enforcement will refuse.";
    API_UNSUPPORTED = Kind::Counter, "tidemark_api_unsupported_total" ["api"]
        "Requests for an API that this broker does not have, by its number, with `kafka` in front for Kafka's APIs. Beyond 32 different ones, api is `other`.";
    CERTIFICATES_VALID = Kind::Gauge, "tidemark_certificates_valid_seconds" []
        "Time until the first of this node's certificates expires, `tls.crt` included. The node renews its own each day. Absent without security_dir.";
    TOKEN_KEYS = Kind::Gauge, "tidemark_token_keys" ["issuer"]
        "Public keys with which this node verifies the tokens of an issuer. At 0 all its tokens are refused.";
    TOKEN_KEYS_AGE = Kind::Gauge, "tidemark_token_keys_age_seconds" ["issuer"]
        "Time since the issuer's keys were last fetched from `keys_url`, or since their file was modified. Before the first successful fetch, time since the first attempt.";
    LOGINS = Kind::Counter, "tidemark_logins_total" ["mechanism", "outcome"]
        "Logins by mechanism and outcome: accepted, refused.";

    CONNECTIONS = Kind::Gauge, "tidemark_connections" []
        "Open connections on the data port.";
    MEMORY_USED = Kind::Gauge, "tidemark_memory_used_bytes" ["purpose"]
        "Bytes of memory_bytes that are in use or reserved, by purpose: read_buffers, uploads, fast_uploads, requests, responses, conversion, decompression, compaction, replication.";
    MEMORY_LIMIT = Kind::Gauge, "tidemark_memory_limit_bytes" ["purpose"]
        "The share of memory_bytes for each purpose.";
    MEMORY_WAITING = Kind::Gauge, "tidemark_memory_waiting_requests" ["purpose"]
        "Requests that wait for memory.";
    MEMORY_EVICTIONS = Kind::Counter, "tidemark_memory_evictions_total" []
        "Connections closed because they held memory without progress while others waited for it, or waited for it too long.";
    CONNECTIONS_OPENED = Kind::Counter, "tidemark_connections_opened_total" []
        "Connections accepted on the data port.";
    CONNECTIONS_REJECTED = Kind::Counter, "tidemark_connections_rejected_total" ["reason"]
        "Connections refused at their start: limit (max_connections), preface (unknown protocol), version, quota (connection_creation_rate).";
    CONNECTIONS_ENDED = Kind::Counter, "tidemark_connections_ended_total" ["reason"]
        "Connections closed later, by reason: client, idle, stalled (the client did not read, or was evicted to free memory), protocol_error (also for a failed produce request with acks=0), io_error, shutdown, stranger (the client did not log in, or came before the node knew its users), lapsed (its user has another password).";
    THROTTLE_SECONDS = Kind::Histogram(SECONDS), "tidemark_throttle_seconds" ["traffic"]
        "Pauses of clients over their quota: produced, consumed (bytes), connections.";
    SUBSCRIPTIONS = Kind::Gauge, "tidemark_subscriptions" []
        "Open push subscriptions.";

    PARTITIONS = Kind::Gauge, "tidemark_partitions" ["role"]
        "Partitions on this broker: leader, follower.";
    SEGMENTS = Kind::Gauge, "tidemark_segments" []
        "Segments of all logs.";
    LOG_SIZE = Kind::Gauge, "tidemark_log_size_bytes" ["topic"]
        "Bytes of records stored.";
    LOG_START_OFFSET = Kind::Gauge, "tidemark_log_start_offset" ["topic", "partition"]
        "First offset that can be read. Only with ?collect[]=partition.";
    LOG_END_OFFSET = Kind::Gauge, "tidemark_log_end_offset" ["topic", "partition"]
        "Offset of the next record. Only with ?collect[]=partition.";
    HIGH_WATERMARK = Kind::Gauge, "tidemark_high_watermark" ["topic", "partition"]
        "End of what consumers can read. Only with ?collect[]=partition.";

    COORDINATORS = Kind::Gauge, "tidemark_coordinators" ["kind", "state"]
        "Coordinators on this broker, one for each partition of an internal topic that it leads, by kind (groups, transactions) and state: serving, loading (or waiting for enough replicas in sync), broken (the log cannot be read).";
    GROUP_COMMITS = Kind::Counter, "tidemark_group_commits_total" []
        "Offsets of consumer groups committed on this broker, one for each partition of a commit.";
    GROUP_LAG_RECORDS = Kind::Gauge, "tidemark_group_lag_records" ["group", "topic"]
        "Records that a group has not read, from its committed offsets to the high watermarks. The group's coordinator reports it; beyond 1000 pairs of group and topic the rest is `other`.";
    GROUP_LAG_BYTES = Kind::Gauge, "tidemark_group_lag_bytes" ["group", "topic"]
        "Approximate bytes of batches that a group has not read.";
    GROUP_LAG_SECONDS = Kind::Gauge, "tidemark_group_lag_seconds" ["group", "topic"]
        "Age of the oldest record that a group has not read; 0 when there is none.";
    GROUP_DRAINED_IN = Kind::Gauge, "tidemark_group_lag_drained_in_seconds" ["group", "topic"]
        "Time until a group has read everything, at the rates of the last seconds. Absent while its lag does not shrink.";
    GROUP_DELETED_IN = Kind::Gauge, "tidemark_group_unread_deleted_in_seconds" ["group", "topic"]
        "Time until retention may delete records that a group has not read; an estimate if the size is the limit. Absent when nothing is unread, or everything is kept.";
    GROUP_LOST_RECORDS = Kind::Gauge, "tidemark_group_lost_records" ["group", "topic"]
        "Records that were deleted before a group read them, from its committed offsets to the log starts.";
    GROUP_PARTITION_LAG_RECORDS = Kind::Gauge, "tidemark_group_partition_lag_records" ["group", "topic", "partition"]
        "Records of one partition that a group has not read. This metric and the next five need ?collect[]=partition.";
    GROUP_PARTITION_LAG_BYTES = Kind::Gauge, "tidemark_group_partition_lag_bytes" ["group", "topic", "partition"]
        "Approximate bytes of batches of one partition that a group has not read.";
    GROUP_PARTITION_LAG_SECONDS = Kind::Gauge, "tidemark_group_partition_lag_seconds" ["group", "topic", "partition"]
        "Age of the oldest record of one partition that a group has not read; 0 when there is none.";
    GROUP_PARTITION_DRAINED_IN = Kind::Gauge, "tidemark_group_partition_lag_drained_in_seconds" ["group", "topic", "partition"]
        "Time until a group has read everything in one partition. Absent while its lag does not shrink.";
    GROUP_PARTITION_DELETED_IN = Kind::Gauge, "tidemark_group_partition_unread_deleted_in_seconds" ["group", "topic", "partition"]
        "Time until retention may delete records of one partition that a group has not read; an estimate if the size is the limit. Absent when nothing is unread, or everything is kept.";
    GROUP_PARTITION_LOST_RECORDS = Kind::Gauge, "tidemark_group_partition_lost_records" ["group", "topic", "partition"]
        "Records of one partition that were deleted before a group read them.";
    GROUP_REMOVALS = Kind::Counter, "tidemark_group_removals_total" ["reason"]
        "Members that have left a group or were removed, by reason: left, missed_processing_deadline, session_timed_out, missed_rebalance_deadline, kicked, replaced.";

    GROUPS = Kind::Gauge, "tidemark_groups" ["state"]
        "Groups with their coordinator on this broker, by state: stable, rebalancing, empty (no members).";
    GROUP_MEMBERS = Kind::Gauge, "tidemark_group_members" ["group"]
        "Members of a group. The group's coordinator reports it; beyond 1000 groups the rest is `other`.";
    TRANSACTIONS = Kind::Gauge, "tidemark_transactions" ["state"]
        "Transactions with their coordinator on this broker: open, ending (decided, but not all partitions have the result).";
    TRANSACTION_OLDEST = Kind::Gauge, "tidemark_transaction_oldest_open_seconds" []
        "Age of the oldest open transaction with its coordinator on this broker; 0 without one. `read_committed` consumers wait for it.";
    TRANSACTIONS_ENDED = Kind::Counter, "tidemark_transactions_ended_total" ["outcome"]
        "Transactions that coordinators on this broker have ended: committed, aborted (by their producer), timed_out, operator (`txn abort`), fenced (another process has taken the transactional id).";
    UNDECIDED_RECORDS = Kind::Gauge, "tidemark_undecided_records" ["topic"]
        "Committed records of partitions led by this broker that `read_committed` consumers cannot see yet, because a transaction before them is open.";
    BATCHES_REPEATED = Kind::Counter, "tidemark_batches_repeated_total" []
        "Batches of idempotent producers that arrived again. The broker answers with their offsets and does not append them.";

    FSYNC_SECONDS = Kind::Histogram(SECONDS), "tidemark_fsync_seconds" []
        "Time of one group commit.";
    FSYNC_BATCH_BYTES = Kind::Histogram(BYTES), "tidemark_fsync_batch_bytes" []
        "Bytes made durable by one group commit.";
    FSYNC_BATCH_PARTITIONS = Kind::Histogram(COUNTS), "tidemark_fsync_batch_partitions" []
        "Partitions made durable by one group commit.";
    READ_BYTES = Kind::Counter, "tidemark_read_bytes_total" ["tier"]
        "Bytes read from logs: hot (in memory), cold (perhaps from the disk).";
    SCRUBBED_BYTES = Kind::Counter, "tidemark_scrubbed_bytes_total" []
        "Stored bytes that the broker has read back from the disk to verify them.";
    CHECKSUM_FAILURES = Kind::Counter, "tidemark_checksum_failures_total" []
        "How often stored data was found damaged.";
    RETENTION_DELETED = Kind::Counter, "tidemark_retention_deleted_bytes_total" ["reason"]
        "Bytes deleted from logs, by reason: size, time, trim (a client's request).";
    COMPACTION_BYTES = Kind::Counter, "tidemark_compaction_bytes_total" ["kind"]
        "Bytes that compaction has read and written.";
    RECOVERY_SECONDS = Kind::Gauge, "tidemark_recovery_seconds" []
        "Time that this process took at its start to open all logs.";
    DISK_FREE = Kind::Gauge, "tidemark_disk_free_bytes" ["dir"]
        "Space left for an unprivileged process in the file system of the data directory.";
    DISK_TOTAL = Kind::Gauge, "tidemark_disk_total_bytes" ["dir"]
        "Size of the file system of the data directory.";
    DISK_STATE = Kind::Gauge, "tidemark_disk_state" ["dir"]
        "0 ok, 2 full (records are refused), 3 failed (no writes until a restart).";
    MMAP_REGIONS = Kind::Gauge, "tidemark_mmap_regions" []
        "Mapped regions of the process; the kernel's limit is vm.max_map_count.";

    PROCESS_CPU = Kind::Counter, "process_cpu_seconds_total" []
        "User and system CPU time, in whole seconds.";
    PROCESS_RESIDENT = Kind::Gauge, "process_resident_memory_bytes" []
        "Resident memory, including mapped log data, which the kernel frees when memory is short.";
    PROCESS_ANONYMOUS = Kind::Gauge, "process_anonymous_memory_bytes" []
        "Resident memory that is not backed by files: what the broker itself uses.";
    PROCESS_VIRTUAL = Kind::Gauge, "process_virtual_memory_bytes" []
        "Address space.";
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
