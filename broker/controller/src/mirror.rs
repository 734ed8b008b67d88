//! Mirrors, and the topics that they copy. See `docs/design/mirroring.md`.

mod access;
mod adoption;
mod decide;
pub mod facts;
mod promotion;
mod settings;
#[cfg(test)]
mod tests;
mod users;

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{ErrorCode, Failure, TopicId, TopicPartition, messages::Quota};

pub use self::{
    access::{AccessPlan, Fences},
    decide::{ChangeMirror, FollowTopic},
    settings::{
        ChangedSetting, SourceSetting, defaults_of_source, is_mirrored_setting, settings_of_copy,
    },
};
use crate::{
    access::AccessChange,
    image::{
        Image, Topic,
        mirrors::{CopiedAccess, History, Mirror, MirrorPhase, MirroredTopic, Mirrors},
    },
    record::MirrorRecord,
};

/// [`Mirrors`] in a snapshot.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SnapshotMirrors {
    by_name: Vec<(String, Mirror)>,
    access: Vec<(String, CopiedAccess)>,
    topics: Vec<(TopicId, MirroredTopic)>,
    halted: Vec<(TopicPartition, String)>,
}

impl Image {
    /// In the order of their names.
    pub fn mirrors(&self) -> impl Iterator<Item = (&str, &Mirror)> {
        self.mirrors.by_name.iter().map(|(name, mirror)| (name.as_str(), mirror))
    }

    pub fn mirror(&self, name: &str) -> Option<&Mirror> {
        self.mirrors.by_name.get(name)
    }

    pub fn require_mirror(&self, name: &str) -> Result<&Mirror, Failure> {
        self.mirror(name).ok_or_else(|| {
            let name = crate::names::quote(name);
            let message = format!("there is no mirror {name}; `tidemark mirror status` lists them");
            Failure::new(ErrorCode::UnknownTopicOrPartition, message)
        })
    }

    pub fn copied_access(&self, mirror: &str) -> Option<&CopiedAccess> {
        self.mirrors.access.get(mirror)
    }

    /// The state of a topic that an existing mirror has created or adopted, promoted or not.
    pub fn mirror_state(&self, topic: TopicId) -> Option<&MirroredTopic> {
        self.mirrors.topics.get(&topic)
    }

    /// The state of a topic that only its mirror may write to.
    pub fn mirrored(&self, topic: TopicId) -> Option<&MirroredTopic> {
        self.mirror_state(topic).filter(|state| state.phase != MirrorPhase::Promoted)
    }

    /// A mirror's topics that are not promoted, in the order of their ids.
    pub fn topics_of_mirror<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<Topic>, &'a MirroredTopic)> {
        let own = self.mirrors.topics.iter();
        own.filter(move |(_, it)| it.mirror == name && it.phase != MirrorPhase::Promoted)
            .filter_map(|(id, state)| Some((self.topic_by_id(*id)?, state)))
    }

    /// Why a partition is no longer copied.
    pub fn halted(&self, partition: TopicPartition) -> Option<&str> {
        self.mirrors.halted.get(&partition).map(String::as_str)
    }

    /// Refuses a change that only the topic's mirror may make. `verb` completes "cannot be ...".
    pub fn refuse_mirrored(&self, topic: &Topic, verb: &str) -> Result<(), Failure> {
        let Some(MirroredTopic { mirror, .. }) = self.mirrored(topic.id) else { return Ok(()) };
        let message = format!(
            "topic {:?} is a read-only copy in mirror {mirror} and cannot be {verb}; use its \
             source, or run `tidemark mirror promote {mirror}`",
            topic.name
        );
        Err(Failure::new(ErrorCode::InvalidRequest, message))
    }

    /// `None`: the record names something that does not exist.
    pub(crate) fn apply_mirroring(&mut self, record: MirrorRecord) -> Option<()> {
        match record {
            MirrorRecord::Mirror(name, Some(mirror)) => {
                Arc::make_mut(&mut self.mirrors.by_name).insert(name, mirror);
            }
            MirrorRecord::Mirror(name, None) => {
                Arc::make_mut(&mut self.mirrors.by_name).remove(&name)?;
                Arc::make_mut(&mut self.mirrors.access).remove(&name);
                Arc::make_mut(&mut self.mirrors.history).remove(&name);
                Arc::make_mut(&mut self.mirrors.users).retain(|_, (its, _)| *its != name);
                self.mirrors.facts.forget_mirror(&name);
                let before = self.mirrors.topics.clone();
                for (id, _) in before.iter().filter(|(_, state)| state.mirror == name) {
                    self.mirrors.topics.remove(id);
                }
            }
            MirrorRecord::Fact(fact) => self.apply_fact(fact)?,
            MirrorRecord::Users(name, notes) => self.note_copied_users(&name, notes),
            MirrorRecord::Topic(id, state) => self.set_mirror_state(id, state)?,
            MirrorRecord::Halted(partition, reason) => {
                self.mirrored(partition.topic_id)?;
                self.mirrors.halted.insert(partition, reason);
            }
            MirrorRecord::Access(name, changes) => {
                let copied = Arc::make_mut(&mut self.mirrors.access).entry(name).or_default();
                for change in changes {
                    copied.note(change);
                }
            }
            MirrorRecord::PromotedDeleted { mirror, topic, is_deleted } => {
                let deleted = &mut self.history_mut(mirror)?.deleted;
                if is_deleted {
                    deleted.insert(topic);
                } else {
                    deleted.remove(&topic);
                }
            }
            MirrorRecord::Fences(mirror, changes) => {
                let fences = &mut self.history_mut(mirror)?.fences;
                for (rule, at_ms) in changes {
                    match at_ms {
                        Some(at_ms) => fences.insert(rule, at_ms),
                        None => fences.remove(&rule),
                    };
                }
            }
        }
        Some(())
    }

    fn history_mut(&mut self, mirror: String) -> Option<&mut History> {
        self.mirror(&mirror)?;
        Some(Arc::make_mut(&mut self.mirrors.history).entry(mirror).or_default())
    }

    fn set_mirror_state(&mut self, id: TopicId, state: MirroredTopic) -> Option<()> {
        let topic = Arc::clone(self.topic_by_id(id)?);
        if state.phase == MirrorPhase::Promoted {
            self.forget_mirroring(&topic);
        }
        self.mirrors.topics.insert(id, state);
        self.update_config(id).ok()
    }

    pub(crate) fn forget_mirroring(&mut self, topic: &Topic) {
        if self.mirrors.topics.remove(&topic.id).is_some() {
            self.set_inherited_at_source(topic.id, BTreeSet::new());
            self.mirrors.facts.forget_copy(topic);
            for partition in 0..topic.partition_count() {
                self.mirrors.halted.remove(&TopicPartition { topic_id: topic.id, partition });
            }
        }
    }

    /// `None` without mirrors.
    pub(crate) fn mirrors_to_snapshot(&self) -> Option<SnapshotMirrors> {
        fn cloned<K: Clone, V: Clone>((key, value): (&K, &V)) -> (K, V) {
            (key.clone(), value.clone())
        }
        let Mirrors { by_name, access, topics, halted, history: _, users: _, facts: _ } =
            &self.mirrors;
        (!by_name.is_empty()).then(|| SnapshotMirrors {
            by_name: by_name.iter().map(cloned).collect(),
            access: access.iter().map(cloned).collect(),
            topics: topics.iter().map(cloned).collect(),
            halted: halted.iter().map(cloned).collect(),
        })
    }

    /// Fails with the id of a topic that does not exist.
    pub(crate) fn restore_mirrors(&mut self, snapshot: SnapshotMirrors) -> Result<(), TopicId> {
        self.mirrors.by_name = Arc::new(snapshot.by_name.into_iter().collect());
        self.mirrors.access = Arc::new(snapshot.access.into_iter().collect());
        for (id, state) in snapshot.topics {
            self.set_mirror_state(id, state).ok_or(id)?;
        }
        for (partition, reason) in snapshot.halted {
            self.mirrors.halted.insert(partition, reason);
        }
        Ok(())
    }

    /// Whether a mirrored topic was ever promoted, so that applications may come
    /// with the state of another cluster.
    pub fn has_promoted(&self) -> bool {
        self.has_promoted
    }

    /// Whether a topic of this name was deleted here after the mirror had promoted it.
    pub fn is_deleted_after_promotion(&self, mirror: &str, topic: &str) -> bool {
        self.mirrors.history.get(mirror).is_some_and(|it| it.deleted.contains(topic))
    }

    /// Whether the topic existed here before it became a copy. A `resync` makes it an ordinary copy.
    pub fn is_adopted(&self, topic: TopicId) -> bool {
        self.mirrors.facts.earlier_cleanup.contains_key(&topic)
    }

    /// Whether a copy may have records that its source lacks, because it has stopped, or was adopted and has
    /// yet to catch up. It has the source's settings, which must not remove those records.
    pub fn may_have_own_records(&self, partition: TopicPartition) -> bool {
        let state = self.mirrored(partition.topic_id);
        state.is_some_and(|it| it.complete_ms.is_none() || self.halted(partition).is_some())
    }
}

impl CopiedAccess {
    fn note(&mut self, change: AccessChange) {
        match change {
            AccessChange::AddRule(rule) => self.rules.insert(rule),
            AccessChange::RemoveRule(rule) => self.rules.remove(&rule),
            AccessChange::SetQuota { entity, quota } if quota == Quota::default() => {
                self.quotas.remove(&entity)
            }
            AccessChange::SetQuota { entity, .. } => self.quotas.insert(entity),
            _ => false,
        };
    }
}
