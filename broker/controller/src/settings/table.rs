//! The single table of topic settings: Tidemark's own with their Kafka names, and the remaining
//! settings of Kafka 4.4.

use super::kind::{Kind, NONE, Unit};
use crate::definitions::REPLICAS_MAX;

/// Longest span of time that is in force as it was given: 100 years, and far from overflowing a
/// timestamp.
const SPAN_MS_MAX: u64 = 36_500 * 24 * 60 * 60 * 1000;
const INT_MAX: u64 = i32::MAX as u64;
const LONG_MAX: u64 = i64::MAX as u64;
/// No bound in practice, as Kafka writes it.
pub(crate) const LONGEST: &str = "9223372036854775807";

/// The only setting whose default depends on the number of replicas.
pub const MIN_INSYNC_REPLICAS: &str = "min_insync_replicas";
pub const LEADER_RACKS: &str = "leader_racks";
pub(super) const SEGMENT_BYTES: &str = "segment_bytes";
pub(crate) const MAX_BATCH_BYTES: &str = "max_batch_bytes";
pub(super) const CLEANUP_POLICY: &str = "cleanup_policy";
pub(super) const RETENTION_MS: &str = "retention_ms";
pub(super) const RETENTION_BYTES: &str = "retention_bytes";
pub(crate) const TIMESTAMP_TYPE: &str = "message_timestamp_type";
pub(crate) const TIMESTAMP_BEFORE_MAX_MS: &str = "message_timestamp_before_max_ms";
pub(crate) const TIMESTAMP_AFTER_MAX_MS: &str = "message_timestamp_after_max_ms";
/// Kafka's former name for the two before.
pub(super) const TIMESTAMP_DIFFERENCE_MAX_MS: &str = "message.timestamp.difference.max.ms";
pub(super) const MAX_COMPACTION_LAG_MS: &str = "max_compaction_lag_ms";
pub(super) const MIN_CLEANABLE_DIRTY_RATIO: &str = "min_cleanable_dirty_ratio";
pub(super) const MIN_COMPACTION_LAG_MS: &str = "min_compaction_lag_ms";
pub const COPY_TO_BUCKET: &str = "copy_to_bucket";
pub(super) const REMOTE_STORAGE: &str = "remote.storage.enable";
pub(super) const LOCAL_RETENTION_MS: &str = "local.retention.ms";
pub(super) const LOCAL_RETENTION_BYTES: &str = "local.retention.bytes";
/// A value of [`TIMESTAMP_TYPE`].
pub(crate) const LOG_APPEND_TIME: &str = "LogAppendTime";

/// One topic setting: its names, its documentation and the values that it takes.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Tidemark's name. A setting that only Kafka has keeps Kafka's.
    pub name: &'static str,
    /// Kafka's name. Empty: Kafka has no such setting.
    pub kafka: &'static str,
    /// Kafka's name for the broker's setting that holds the default. Empty: there is none.
    pub server: &'static str,
    /// In canonical form.
    pub default: &'static str,
    pub doc: &'static str,
    pub(super) kind: Kind,
}

const fn milliseconds(low: u64, min: u64) -> Kind {
    Kind::Number { unit: Unit::Milliseconds, low, high: LONG_MAX, min, max: SPAN_MS_MAX }
}

/// A span of time that is in force however long it is.
const fn any_milliseconds(low: u64) -> Kind {
    Kind::Number { unit: Unit::Milliseconds, low, high: LONG_MAX, min: low, max: LONG_MAX }
}

/// The settings that have an effect, in the order in which they are listed. The first
/// [`ORIGINAL`] of them are as old as the first release.
pub const SETTINGS: &[Setting] = &[
    Setting {
        name: RETENTION_MS,
        kafka: "retention.ms",
        server: "log.retention.ms",
        default: "604800000",
        doc: "Records older than this are deleted, a whole segment at a time. A duration (`7d`) \
             or `unlimited`.",
        kind: Kind::Limit { unit: Unit::Milliseconds, lowest: -1, min: 1, max: SPAN_MS_MAX },
    },
    Setting {
        name: RETENTION_BYTES,
        kafka: "retention.bytes",
        server: "log.retention.bytes",
        default: "unlimited",
        doc: "The oldest segments are deleted while a partition is larger than this. A size \
             (`10GiB`) or `unlimited`.",
        kind: Kind::Limit { unit: Unit::Bytes, lowest: i64::MIN, min: 0, max: LONG_MAX },
    },
    Setting {
        name: CLEANUP_POLICY,
        kafka: "cleanup.policy",
        server: "log.cleanup.policy",
        default: "delete",
        doc: "How old records are removed: `delete` drops old segments, `compact` keeps the last \
              record of every key, `compact,delete` does both, `none` keeps everything.",
        kind: Kind::Policies,
    },
    Setting {
        name: "durability",
        kafka: "",
        server: "",
        default: "disk",
        doc: "When a write counts as stored: `disk` after fsync, `memory` once it is in the page \
             cache (survives a process crash, but not a machine crash).",
        kind: Kind::OneOf(&["disk", "memory"]),
    },
    Setting {
        name: MIN_INSYNC_REPLICAS,
        kafka: "min.insync.replicas",
        server: "min.insync.replicas",
        default: "1",
        doc: "Minimum ISR size for accepting writes with acks=all and for committing records. If \
             it is not given, it follows the replication factor: a majority of three or \
             more replicas, and otherwise 1.",
        kind: Kind::Number {
            unit: Unit::Count,
            low: 1,
            high: INT_MAX,
            min: 1,
            max: REPLICAS_MAX as u64,
        },
    },
    Setting {
        name: MAX_BATCH_BYTES,
        kafka: "max.message.bytes",
        server: "message.max.bytes",
        default: "1048576",
        doc: "Largest record batch accepted, including its header. Clamped to between 1 KiB and \
             32 MiB.",
        kind: Kind::Number {
            unit: Unit::Bytes,
            low: 0,
            high: INT_MAX,
            min: 1 << 10,
            max: tidemark_protocol::limits::BATCH_BYTES_MAX as u64,
        },
    },
    Setting {
        name: SEGMENT_BYTES,
        kafka: "segment.bytes",
        server: "log.segment.bytes",
        default: "268435456",
        doc: "A segment is rolled when it would exceed this size. Retention and compaction apply \
             to closed segments. The effective value is at least 64 KiB and at least \
             max_batch_bytes.",
        kind: Kind::Number {
            unit: Unit::Bytes,
            low: 1,
            high: 1 << 31,
            min: 64 << 10,
            max: 1 << 31,
        },
    },
    Setting {
        name: "segment_ms",
        kafka: "segment.ms",
        server: "log.roll.ms",
        default: "604800000",
        doc: "A segment is rolled when its first record is older than this duration. The \
             effective value is at least 1 s.",
        kind: milliseconds(1, 1_000),
    },
    Setting {
        name: "delete_retention_ms",
        kafka: "delete.retention.ms",
        server: "log.cleaner.delete.retention.ms",
        default: "86400000",
        doc: "Minimum time that compaction retains a tombstone, so that consumers see the deletion.",
        kind: milliseconds(0, 0),
    },
    Setting {
        name: MIN_COMPACTION_LAG_MS,
        kafka: "min.compaction.lag.ms",
        server: "log.cleaner.min.compaction.lag.ms",
        default: "0",
        doc: "Minimum age of a record before it can be compacted.",
        kind: milliseconds(0, 0),
    },
    Setting {
        name: "unclean_leader_election",
        kafka: "unclean.leader.election.enable",
        server: "unclean.leader.election.enable",
        default: "false",
        doc: "Whether a replica outside the ISR can become leader when no other is available. \
             Such an election loses committed records.",
        kind: Kind::SWITCH,
    },
    Setting {
        name: TIMESTAMP_TYPE,
        kafka: "message.timestamp.type",
        server: "log.message.timestamp.type",
        default: "CreateTime",
        doc: "Source of record timestamps: `CreateTime` (the producer) or `LogAppendTime` (the \
             broker).",
        kind: Kind::OneOf(&["CreateTime", LOG_APPEND_TIME]),
    },
    Setting {
        name: TIMESTAMP_BEFORE_MAX_MS,
        kafka: "message.timestamp.before.max.ms",
        server: "log.message.timestamp.before.max.ms",
        default: LONGEST,
        doc: "Records with a timestamp more than this duration in the past are rejected.",
        kind: any_milliseconds(0),
    },
    Setting {
        name: TIMESTAMP_AFTER_MAX_MS,
        kafka: "message.timestamp.after.max.ms",
        server: "log.message.timestamp.after.max.ms",
        default: "3600000",
        doc: "Records with a timestamp more than this duration in the future are rejected. The \
             default applies only to Kafka clients.",
        kind: any_milliseconds(0),
    },
    Setting {
        name: MAX_COMPACTION_LAG_MS,
        kafka: "max.compaction.lag.ms",
        server: "log.cleaner.max.compaction.lag.ms",
        default: LONGEST,
        doc: "Records older than this duration are compacted regardless of the dirty ratio.",
        kind: any_milliseconds(1),
    },
    Setting {
        name: MIN_CLEANABLE_DIRTY_RATIO,
        kafka: "min.cleanable.dirty.ratio",
        server: "log.cleaner.min.cleanable.ratio",
        default: "0.5",
        doc: "A log is compacted when this fraction of it has not been compacted yet. From 0 to 1.",
        kind: Kind::Ratio,
    },
    Setting {
        name: LEADER_RACKS,
        kafka: "",
        server: "",
        default: NONE,
        doc: "The racks that should lead the partitions, in order, as in `zone-a,zone-b`. If none of \
              them has an in-sync replica, another rack leads.",
        kind: Kind::Racks,
    },
];

/// How many of [`SETTINGS`] the first release has.
pub(super) const ORIGINAL: usize = 11;

/// The settings that have an effect if brokers have a `bucket_url`.
pub const BUCKET: &[Setting] = &[
    Setting {
        name: COPY_TO_BUCKET,
        kafka: "",
        server: "",
        default: "true",
        doc: "Whether the topic is backed up to the bucket.",
        kind: Kind::SWITCH,
    },
    Setting {
        name: REMOTE_STORAGE,
        kafka: REMOTE_STORAGE,
        server: "",
        default: "false",
        doc: "`true` applies local retention: older records are then only in the bucket. If it is \
              not set, only a nearly full disk drops copied records, and only as far as \
              `bucket_offload_when_full` allows; if it is set to `false`, none does.",
        kind: Kind::SWITCH,
    },
    Setting {
        name: LOCAL_RETENTION_MS,
        kafka: LOCAL_RETENTION_MS,
        server: "log.local.retention.ms",
        default: "-2",
        doc: "With remote.storage.enable, disks drop copied records that are older than this \
              duration. -1 and -2 mean no limit.",
        kind: Kind::LocalLimit(Unit::Milliseconds),
    },
    Setting {
        name: LOCAL_RETENTION_BYTES,
        kafka: LOCAL_RETENTION_BYTES,
        server: "log.local.retention.bytes",
        default: "-2",
        doc: "With remote.storage.enable, disks keep about this size of each partition's copied \
              records. -1 and -2 mean no limit.",
        kind: Kind::LocalLimit(Unit::Bytes),
    },
];

const fn validation(name: &'static str, doc: &'static str) -> Setting {
    let kind = Kind::OneOf(&["off", "id", "full"]);
    Setting { name, kafka: "", server: "", default: "off", doc, kind }
}

const fn confluent_switch(name: &'static str, doc: &'static str) -> Setting {
    Setting { name, kafka: name, server: "", default: "false", doc, kind: Kind::SWITCH }
}

const fn subject_strategy(name: &'static str, doc: &'static str) -> Setting {
    let kind =
        Kind::OneOf(&[TOPIC_NAME_STRATEGY, RECORD_NAME_STRATEGY, TOPIC_RECORD_NAME_STRATEGY]);
    Setting { name, kafka: name, server: "", default: TOPIC_NAME_STRATEGY, doc, kind }
}

const TOPIC_NAME_STRATEGY: &str = "io.confluent.kafka.serializers.subject.TopicNameStrategy";
pub(super) const RECORD_NAME_STRATEGY: &str =
    "io.confluent.kafka.serializers.subject.RecordNameStrategy";
pub(super) const TOPIC_RECORD_NAME_STRATEGY: &str =
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy";

/// The settings that validate records against the schema registry: three for values, then the same for
/// keys.
pub const SCHEMAS: &[Setting] = &[
    validation(
        "value_schema",
        "`id` rejects a record whose value does not name a schema of the topic's subject; `full` also \
         rejects one that does not match that schema. Null values pass.",
    ),
    confluent_switch(
        "confluent.value.schema.validation",
        "`true` means at least `value_schema=id`.",
    ),
    subject_strategy(
        "confluent.value.subject.name.strategy",
        "Which subjects count for values: `TOPIC-value`; with `RecordNameStrategy` any; with \
         `TopicRecordNameStrategy` those that begin with `TOPIC-`.",
    ),
    validation("key_schema", "The same as `value_schema`, for keys and the subject `TOPIC-key`."),
    confluent_switch("confluent.key.schema.validation", "`true` means at least `key_schema=id`."),
    subject_strategy("confluent.key.subject.name.strategy", "Which subjects count for keys."),
];

const fn ignored(
    name: &'static str,
    server: &'static str,
    default: &'static str,
    kind: Kind,
) -> Setting {
    Setting {
        name,
        kafka: name,
        server,
        default,
        doc: "Accepted for compatibility with Kafka; has no effect.",
        kind,
    }
}

const fn int(low: i64) -> Kind {
    Kind::Plain { low, high: INT_MAX.cast_signed() }
}

const fn long(low: i64) -> Kind {
    Kind::Plain { low, high: i64::MAX }
}

/// Settings that Kafka 4.4 has, and that have no effect here. They are kept and shown as they were
/// given, since tools compare what they find with what they set.
pub const WITHOUT_EFFECT: &[Setting] = &[
    ignored(
        "compression.gzip.level",
        "compression.gzip.level",
        "-1",
        Kind::Plain { low: -1, high: 9 },
    ),
    ignored(
        "compression.lz4.level",
        "compression.lz4.level",
        "9",
        Kind::Plain { low: 1, high: 17 },
    ),
    ignored(
        "compression.type",
        "compression.type",
        "producer",
        Kind::OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
    ),
    ignored(
        "compression.zstd.level",
        "compression.zstd.level",
        "3",
        Kind::Plain { low: -131_072, high: 22 },
    ),
    // It changes nothing about the topic itself.
    Setting {
        doc: "Whether share groups may write their dead letters to the topic.",
        ..ignored(tidemark_protocol::queue::ACCEPTS_DEAD_LETTERS, "", "false", Kind::SWITCH)
    },
    ignored("file.delete.delay.ms", "log.segment.delete.delay.ms", "60000", long(0)),
    ignored("flush.messages", "log.flush.interval.messages", LONGEST, long(1)),
    ignored("flush.ms", "log.flush.interval.ms", LONGEST, long(0)),
    ignored("follower.replication.throttled.replicas", "", "", Kind::Replicas),
    ignored("index.interval.bytes", "log.index.interval.bytes", "4096", int(0)),
    ignored("leader.replication.throttled.replicas", "", "", Kind::Replicas),
    ignored(
        "max.decompressed.message.bytes",
        "max.decompressed.message.bytes",
        "2147483639",
        int(1),
    ),
    ignored("preallocate", "log.preallocate", "false", Kind::SWITCH),
    ignored("remote.copy.lag.bytes", "log.remote.copy.lag.bytes", "-1", long(-1)),
    ignored("remote.copy.lag.ms", "log.remote.copy.lag.ms", "0", long(-1)),
    ignored("remote.log.copy.disable", "", "false", Kind::SWITCH),
    ignored("remote.log.delete.on.disable", "", "false", Kind::SWITCH),
    ignored("segment.index.bytes", "log.index.size.max.bytes", "10485760", int(4)),
    ignored("segment.jitter.ms", "log.roll.jitter.ms", "0", long(0)),
];

/// Settings that Kafka had before version 4. Taken, and shown only where they were set.
pub const FORMER: &[Setting] = &[
    ignored("message.downconversion.enable", "", "true", Kind::SWITCH),
    ignored("message.format.version", "", "3.0-IV1", Kind::Text),
    Setting {
        doc: "Records with a timestamp more than this many milliseconds from the broker's time \
             are rejected, unless message_timestamp_before_max_ms or \
             message_timestamp_after_max_ms sets that bound.",
        ..ignored(TIMESTAMP_DIFFERENCE_MAX_MS, "", LONGEST, long(0))
    },
];
