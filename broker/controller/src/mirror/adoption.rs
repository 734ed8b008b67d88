//! Makes the adoption of a topic reversible.
//!
//! Invariant: the source's settings delete no record of an adopted topic before the copy has caught up, which
//! shows that the source has those records too. Until then the copy is not compacted, and a promotion gives it
//! its earlier settings back. A planned promotion waits instead.

use crate::{
    image::{Image, Topic},
    record::{Fact, Record},
    settings::SettingChanges,
};

/// The settings that decide which records are deleted.
pub(super) const CLEANUP: [&str; 5] = [
    "cleanup_policy",
    "retention_ms",
    "retention_bytes",
    "min_compaction_lag_ms",
    "delete_retention_ms",
];

impl Image {
    /// The record that keeps the settings of a topic which is about to be adopted.
    pub(super) fn keep_cleanup(&self, topic: &Topic) -> Record {
        let mut given = self.effective_settings(topic).given;
        given.retain(|name, _| CLEANUP.contains(&name.as_str()));
        Fact::EarlierCleanup(topic.id, given).into()
    }

    /// The changes of its settings that a promotion of this copy would make now.
    pub fn cleanup_to_restore(&self, topic: &Topic) -> SettingChanges {
        let is_behind = self.mirrored(topic.id).is_some_and(|it| it.complete_ms.is_none());
        let earlier = self.mirrors.facts.earlier_cleanup.get(&topic.id).filter(|_| is_behind);
        let Some(earlier) = earlier else { return SettingChanges::new() };
        let now = self.effective_settings(topic).given;
        let changed = CLEANUP.into_iter().filter(|name| earlier.get(*name) != now.get(*name));
        changed.map(|name| (name.to_owned(), earlier.get(name).cloned())).collect()
    }
}
