//! The settings of a topic that concern the bucket, parsed.

use tidemark_protocol::messages::TopicSettings;

use super::table::{
    CLEANUP_POLICY, COPY_TO_BUCKET, LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS, REMOTE_STORAGE,
};

/// What a topic does with the brokers' bucket, if they have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketConfig {
    pub is_copied: bool,
    /// Whether disks may drop what the bucket has, at least when they are nearly full.
    pub may_offload: bool,
    /// Whether `remote.storage.enable` is true. Earlier releases refused that value but stored local
    /// retention without effect, so only this one puts it in force.
    pub is_tiered: bool,
    /// `None`: disks keep everything.
    pub local_retention_ms: Option<u64>,
    pub local_retention_bytes: Option<u64>,
}

impl BucketConfig {
    /// Takes settings in canonical form.
    pub fn of(given: &TopicSettings) -> Self {
        let has = |name: &str, value: &str| given.get(name).is_some_and(|given| given == value);
        let is_compacted = given.get(CLEANUP_POLICY).is_some_and(|it| it.contains("compact"));
        let (is_copied, is_tiered) = (!has(COPY_TO_BUCKET, "false"), has(REMOTE_STORAGE, "true"));
        // Kafka's -1 and -2 are no limit of its own.
        let limit = |name: &str| given.get(name)?.parse().ok().filter(|_| is_tiered);
        Self {
            is_copied,
            may_offload: is_copied && !is_compacted && !has(REMOTE_STORAGE, "false"),
            is_tiered,
            local_retention_ms: limit(LOCAL_RETENTION_MS),
            local_retention_bytes: limit(LOCAL_RETENTION_BYTES),
        }
    }
}
