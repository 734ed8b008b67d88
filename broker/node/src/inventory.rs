//! The kinds of state that make up a cluster.
//!
//! The backup, a restore, mirrors and `mirror check` each match on [`State`] without a wildcard. A new
//! kind therefore does not compile until each of them carries it, or reports that it does not.
//!
//! The audit log is not such state. It records what happened in one cluster, so none of them copies it.

macro_rules! states {
    ($($(#[doc = $doc:literal])* $name:ident,)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum State { $($(#[doc = $doc])* $name,)+ }

        impl State {
            /// In the order in which they are restored.
            pub const ALL: &[Self] = &[$(Self::$name,)+];
        }
    };
}

states! {
    /// Before the records, or a producer could register a schema under an id that they use.
    Schemas,
    /// Before the topics, so that they can inherit them.
    TopicDefaults,
    ProducerIds,
    TopicSettings,
    LogStarts,
    Records,
    GroupSettings,
    GroupOffsets,
    QueueProgress,
    Quotas,
    Users,
    /// Last, because they may be enforced from then on.
    Acls,
}
