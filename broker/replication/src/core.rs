//! The state that a replica has in every role: its settings, its log and the high watermark.

use tidemark_protocol::{BrokerId, Offset};

use crate::{
    committed::CommitGuard,
    event::{Config, Effect, LogState, Settings, StorageDurability},
    progress::stored_offset,
};

#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) log: LogState,
    pub(crate) committed: CommitGuard,
    pub(crate) high_watermark: Offset,
    /// The round of the last fetch that this replica sent as a follower. No round is used twice,
    /// not even with different leaders.
    pub(crate) round: u64,
    /// The time of the last step.
    pub(crate) now_ms: u64,
    /// The deadline of [`crate::Event::Leave`], if the broker is about to stop.
    pub(crate) leave_by_ms: Option<u64>,
    /// See [`crate::Event::FullBrokers`].
    pub(crate) full_brokers: Vec<BrokerId>,
}

impl Core {
    pub(crate) fn new(config: Config) -> Self {
        assert!(config.min_insync_replicas >= 1, "nothing would be replicated: {config:?}");
        Self {
            config,
            log: LogState::default(),
            committed: CommitGuard::default(),
            high_watermark: 0,
            round: 0,
            now_ms: 0,
            leave_by_ms: None,
            full_brokers: Vec::new(),
        }
    }

    /// Whether that broker would refuse records that this one takes.
    pub(crate) fn is_only_other_full(&self, other: BrokerId) -> bool {
        self.full_brokers.contains(&other) && !self.full_brokers.contains(&self.config.broker_id)
    }

    /// Exclusive end of what this replica holds as durably as the topic asks.
    pub(crate) fn stored_offset(&self) -> Offset {
        stored_offset(self.config.durability, self.log.log_end_offset, self.log.flushed_offset)
    }

    /// Replaces the known state of the log.
    pub(crate) fn set_log(&mut self, log: LogState) {
        assert!(log.flushed_offset <= log.log_end_offset, "flushed past the log end: {log:?}");
        assert!(log.log_start_offset <= log.log_end_offset, "start past the log end: {log:?}");
        self.log = log;
    }

    /// Records a flush. Returns whether the flushed offset rose: flushes may be reported out of
    /// order.
    pub(crate) fn flushed(&mut self, end_offset: Offset) -> bool {
        let LogState { log_end_offset, flushed_offset, .. } = self.log;
        assert!(
            end_offset <= log_end_offset,
            "flushed {end_offset}, the log ends at {log_end_offset}"
        );
        self.log.flushed_offset = flushed_offset.max(end_offset);
        end_offset > flushed_offset
    }

    pub(crate) fn log_start_moved(&mut self, offset: Offset) {
        self.log.log_start_offset = self.log.log_start_offset.max(offset);
        // Deleted records need no flush.
        self.log.flushed_offset = self.log.flushed_offset.max(offset);
    }

    /// Returns whether the settings changed: records that were safe enough in memory may now have
    /// to be flushed.
    pub(crate) fn set_settings(&mut self, settings: Settings) -> bool {
        let Settings { durability, min_insync_replicas } = settings;
        assert!(min_insync_replicas >= 1, "settings are validated by the controller");
        let before = self.config.settings();
        self.config.durability = durability;
        self.config.min_insync_replicas = min_insync_replicas;
        before != settings
    }

    pub(crate) fn request_flush_if_behind(&self, effects: &mut Vec<Effect>) {
        let LogState { log_end_offset, flushed_offset, .. } = self.log;
        if self.config.durability == StorageDurability::Disk && flushed_offset < log_end_offset {
            effects.push(Effect::RequestFlush { end_offset: log_end_offset });
        }
    }
}
