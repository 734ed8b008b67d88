//! Bounds on what clients can make a coordinator store. They are constants, not settings, and are
//! checked before anything is stored.

/// Longest name of a member, client or host, in bytes.
pub const NAME_BYTES_MAX: usize = 249;
/// Longest transactional id, and longest name of an instance, in bytes. A record's key has room for
/// the one, in every build that may read the log, and the record of a group for the others.
pub const ID_BYTES_MAX: usize = 1000;
/// Longest name of a group, in bytes. A record's key has room for it and for a member's id, in every
/// build that may read the log.
pub const GROUP_NAME_BYTES_MAX: usize = 750;
/// Most groups in one coordinator.
pub const GROUPS_MAX: usize = 100_000;
/// Most partitions with a committed offset in one group.
pub const GROUP_OFFSETS_MAX: usize = 100_000;
/// Most partitions of one share group. Deleting them all has to fit one decision.
pub const SHARE_PARTITIONS_MAX: usize = 10_000;
/// Longest metadata beside a committed offset, in bytes (Kafka's default).
pub const OFFSET_METADATA_BYTES_MAX: usize = 4096;
/// Most topics that one member may subscribe to by name.
pub const SUBSCRIPTION_TOPICS_MAX: usize = 10_000;
/// Longest regular expression of a subscription, in bytes.
pub const REGEX_BYTES_MAX: usize = 1024;
/// Most memory a compiled regular expression may take, in bytes.
pub const REGEX_PROGRAM_BYTES_MAX: usize = 1 << 20;
/// Offset changes by an administrator that a group keeps for undo.
pub const SEEKS_KEPT: usize = 10;
/// Removals of members that a group keeps for `group describe`.
pub const REMOVALS_KEPT: usize = 10;
/// Most bytes that one classic member may send: the metadata of all its protocols.
pub const CLASSIC_MEMBER_BYTES_MAX: usize = 1 << 20;
/// Most bytes of all members of a classic group, metadata and assignments: one record holds them.
pub const CLASSIC_GROUP_BYTES_MAX: usize = 16 << 20;
/// Most protocols a classic member may offer.
pub const CLASSIC_PROTOCOLS_MAX: usize = 100;
/// Most subtopologies of a Streams group.
pub(crate) const SUBTOPOLOGIES_MAX: usize = 1_000;
/// Most topics of a topology. A topic counts each time that it is named.
pub(crate) const TOPOLOGY_TOPICS_MAX: usize = 10_000;
/// Most bytes of a topology's record.
pub(crate) const TOPOLOGY_BYTES_MAX: usize = 1 << 20;
/// Most active tasks of a Streams group. The targets of all members have to fit one decision.
pub(crate) const TASKS_MAX: usize = 20_000;
/// Most standby replicas of a task.
pub const STANDBY_REPLICAS_MAX: u32 = 8;
/// Longest host in the endpoint of a Streams member. Every DNS name fits.
pub(crate) const ENDPOINT_HOST_BYTES_MAX: usize = 255;
/// Most client tags of a Streams member.
pub(crate) const CLIENT_TAGS_MAX: usize = 32;
/// Most transactional ids in one coordinator. Beyond it, those that have been idle longest are
/// forgotten.
pub const TRANSACTIONS_MAX: usize = 100_000;
/// Most partitions in one transaction.
pub const TRANSACTION_PARTITIONS_MAX: usize = 10_000;
/// Most producers whose state one partition keeps by default, and most keyed writes besides.
pub const PARTITION_PRODUCERS_MAX: usize = 100_000;
/// Timers and sweeps stop after this many bytes of records and continue in the next decision. A
/// decision has to fit one batch, and a single request may add records on top.
pub const DECISION_BYTES_MAX: usize = 4 << 20;
/// Most bytes of offset metadata in one record or one decision.
pub const METADATA_BYTES_MAX: usize = 4 << 20;
/// Most pending offsets of one transaction in one coordinator.
pub const TRANSACTION_OFFSETS_MAX: usize = 10_000;
/// Most elements of a list in a record.
pub(crate) const LIST_ELEMENTS_MAX: usize = 200_000;
