//! What the metadata knows of mirrors, so that it survives restarts and
//! failovers: findings, the source's leader epochs, promotions, and the settings of a topic that is replaced or
//! adopted.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, TimestampMs, TopicId, TopicPartition,
    findings::{Findings, Report},
    shared_map::SharedMap,
};

pub use super::access::covers;
pub use super::promotion::{EPOCH_MARGIN, PromotedAt, Seal};
use super::{is_mirrored_setting, promotion::epoch_bound};
pub use crate::image::mirrors::{Clearance, IdGuard, PromotedPartition, Promotion, UnreadSchemas};
use crate::{
    FeatureLevel,
    command::CreateTopic,
    image::{
        Image, Topic,
        mirrors::{Facts, OwnSettings},
    },
    record::{Fact, MirrorRecord, Record},
    settings,
};

/// A change of what the metadata knows of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FactChange {
    /// From the partition's leader.
    Report {
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        report: Report,
    },
    /// The highest leader epoch that the source has in each topic.
    SourceEpochs(Vec<(TopicId, LeaderEpoch)>),
    /// `None`: the mirror has read the source's schemas.
    UnreadSchemas {
        mirror: String,
        since_ms: Option<TimestampMs>,
    },
    /// `None`: the findings of all topics, and unread schemas.
    Accept {
        mirror: String,
        topics: Option<Vec<TopicId>>,
    },
    /// Like `ChangeMirror::BeginPromotion`, and reverts the [`Image::restrictions`] of these users.
    BeginPromotion {
        mirror: String,
        topics: Option<Vec<TopicId>>,
        users: Vec<String>,
        now_ms: TimestampMs,
    },
    /// Like `ChangeMirror::EndPromotion`, and begins a leader epoch. It has a seal for each partition.
    EndPromotion {
        topic: TopicId,
        seals: Vec<Seal>,
    },
    /// From the supervisor. Like the next one, it changes nothing below feature level 6.
    Clearance {
        mirror: String,
        clearance: Clearance,
    },
    AllowIdOverlap {
        mirror: String,
    },
}

impl From<Fact> for Record {
    fn from(fact: Fact) -> Self {
        Self::MirrorChanged(MirrorRecord::Fact(fact))
    }
}

fn set<K: Ord + Clone, V: Clone>(map: &mut SharedMap<K, V>, key: K, value: Option<V>) {
    if let Some(value) = value {
        map.insert(key, value);
    } else if map.contains_key(&key) {
        map.remove(&key);
    }
}

impl Facts {
    pub(crate) fn all(&self) -> Vec<Fact> {
        let Self {
            findings,
            source_epochs,
            promotions,
            unread_schemas,
            id_guards,
            own_settings,
            earlier_cleanup,
        } = self;
        let mut all: Vec<_> = findings.iter().map(|(id, it)| Fact::Findings(*id, *it)).collect();
        all.extend(source_epochs.iter().map(|(id, it)| Fact::SourceEpochs(*id, *it)));
        all.extend(promotions.iter().map(|(id, it)| Fact::Promotion(*id, Promotion::clone(it))));
        let schemas = unread_schemas.iter();
        all.extend(schemas.map(|(name, it)| Fact::UnreadSchemas(name.clone(), Some(*it))));
        all.extend(id_guards.iter().map(|(name, it)| Fact::IdGuard(name.clone(), *it)));
        let settings = own_settings.iter();
        all.extend(settings.map(|(name, it)| Fact::OwnSettings(name.clone(), Some(it.clone()))));
        all.extend(earlier_cleanup.iter().map(|(id, it)| Fact::EarlierCleanup(*id, it.clone())));
        all
    }

    /// For a topic that is promoted or deleted.
    pub(super) fn forget_copy(&mut self, topic: &Topic) {
        set(&mut self.source_epochs, topic.id, None);
        set(&mut self.earlier_cleanup, topic.id, None);
        for partition in 0..topic.partition_count() {
            set(&mut self.findings, TopicPartition { topic_id: topic.id, partition }, None);
        }
    }

    pub(crate) fn forget_promotion(&mut self, topic: TopicId) {
        set(&mut self.promotions, topic, None);
    }

    pub(super) fn forget_mirror(&mut self, mirror: &str) {
        set(&mut self.unread_schemas, mirror.to_owned(), None);
        set(&mut self.id_guards, mirror.to_owned(), None);
        for (name, _) in self.own_settings.clone().iter().filter(|((its, _), _)| its == mirror) {
            self.own_settings.remove(name);
        }
    }
}

impl Image {
    pub fn findings(&self, partition: TopicPartition) -> Findings {
        self.mirrors.facts.findings.get(&partition).copied().unwrap_or_default()
    }

    /// The partitions of a mirror that have findings.
    pub fn findings_of_mirror<'a>(
        &'a self,
        mirror: &'a str,
    ) -> impl Iterator<Item = (TopicPartition, Findings)> {
        let all = self.mirrors.facts.findings.iter().map(|(id, it)| (*id, *it));
        all.filter(move |(id, _)| self.mirrored(id.topic_id).is_some_and(|it| it.mirror == mirror))
    }

    pub fn unread_schemas(&self, mirror: &str) -> Option<UnreadSchemas> {
        self.mirrors.facts.unread_schemas.get(mirror).copied()
    }

    pub fn id_guard(&self, mirror: &str) -> IdGuard {
        self.mirrors.facts.id_guards.get(mirror).copied().unwrap_or_default()
    }

    /// `None`: the fact is about something that does not exist.
    pub(crate) fn apply_fact(&mut self, fact: Fact) -> Option<()> {
        match fact {
            Fact::Findings(id, findings) => {
                self.mirrored(id.topic_id).and(self.partition(id))?;
                let findings = Some(findings).filter(|it| *it != Findings::default());
                set(&mut self.mirrors.facts.findings, id, findings);
            }
            Fact::SourceEpochs(id, bound) => {
                self.mirrored(id)?;
                set(&mut self.mirrors.facts.source_epochs, id, Some(bound));
            }
            Fact::Promotion(id, promotion) => {
                self.topic_by_id(id)?;
                set(&mut self.mirrors.facts.promotions, id, Some(Arc::new(promotion)));
            }
            Fact::UnreadSchemas(mirror, unread) => {
                self.mirror(&mirror)?;
                set(&mut self.mirrors.facts.unread_schemas, mirror, unread);
            }
            Fact::IdGuard(mirror, guard) => {
                self.mirror(&mirror)?;
                let guard = Some(guard).filter(|it| *it != IdGuard::default());
                set(&mut self.mirrors.facts.id_guards, mirror, guard);
            }
            Fact::OwnSettings(name, settings) => {
                self.mirror(&name.0)?;
                set(&mut self.mirrors.facts.own_settings, name, settings);
            }
            Fact::EarlierCleanup(id, settings) => {
                self.mirrored(id)?;
                set(&mut self.mirrors.facts.earlier_cleanup, id, Some(settings));
            }
        }
        Some(())
    }

    pub(super) fn decide_facts(&self, change: &FactChange) -> Result<Vec<Record>, Failure> {
        let facts: Vec<Fact> = match change {
            FactChange::Report { partition, leader_epoch, report } => {
                // The leader appends once this succeeds, so a report is never ignored.
                let is_leader = self.require_partition(*partition)?.1.leader_epoch == *leader_epoch;
                if !is_leader || self.mirrored(partition.topic_id).is_none() {
                    let message = format!("{partition} is no longer copied in this leader epoch");
                    return Err(Failure::new(ErrorCode::FencedLeaderEpoch, message));
                }
                self.change_findings(*partition, |it| it.after(*report)).into_iter().collect()
            }
            FactChange::SourceEpochs(topics) => {
                let raise = |&(id, epoch): &(TopicId, LeaderEpoch)| {
                    let bound = epoch_bound(epoch);
                    let is_due = self.mirrored(id).is_some() && bound > self.source_epochs(id);
                    is_due.then_some(Fact::SourceEpochs(id, bound))
                };
                topics.iter().filter_map(raise).collect()
            }
            FactChange::UnreadSchemas { mirror, since_ms } => {
                self.require_mirror(mirror)?;
                let unread =
                    since_ms.map(|since_ms| UnreadSchemas { since_ms, is_accepted: false });
                let is_new = unread.is_some() != self.unread_schemas(mirror).is_some();
                is_new.then(|| Fact::UnreadSchemas(mirror.clone(), unread)).into_iter().collect()
            }
            FactChange::Clearance { mirror, clearance } => {
                self.change_guard(mirror, |guard| guard.clearance = *clearance)?
            }
            FactChange::AllowIdOverlap { mirror } => {
                self.change_guard(mirror, |guard| guard.allows_overlap = true)?
            }
            FactChange::Accept { mirror, topics } => self.accept(mirror, topics.as_deref()),
            FactChange::BeginPromotion { mirror, topics, users, now_ms } => {
                return self.promote(mirror, topics.as_deref(), users, *now_ms);
            }
            FactChange::EndPromotion { topic, seals } => return self.elect_promoted(*topic, seals),
        };
        Ok(facts.into_iter().map(Record::from).collect())
    }

    fn change_findings(
        &self,
        id: TopicPartition,
        change: impl FnOnce(Findings) -> Findings,
    ) -> Option<Fact> {
        let before = self.findings(id);
        Some(change(before)).filter(|after| *after != before).map(|it| Fact::Findings(id, it))
    }

    fn change_guard(
        &self,
        mirror: &str,
        change: impl FnOnce(&mut IdGuard),
    ) -> Result<Vec<Fact>, Failure> {
        self.require_mirror(mirror)?;
        let mut guard = self.id_guard(mirror);
        change(&mut guard);
        let is_due = guard != self.id_guard(mirror) && self.feature_level >= FeatureLevel::V6;
        Ok(is_due.then(|| Fact::IdGuard(mirror.to_owned(), guard)).into_iter().collect())
    }

    fn accept(&self, mirror: &str, topics: Option<&[TopicId]>) -> Vec<Fact> {
        let ids = self.findings_of_mirror(mirror).map(|(id, _)| id);
        let ids = ids.filter(|id| topics.is_none_or(|it| it.contains(&id.topic_id)));
        let unread = self.unread_schemas(mirror).filter(|it| topics.is_none() && !it.is_accepted);
        let unread = unread.map(|it| UnreadSchemas { is_accepted: true, ..it });
        ids.filter_map(|id| self.change_findings(id, Findings::accepted))
            .chain(unread.map(|it| Fact::UnreadSchemas(mirror.to_owned(), Some(it))))
            .collect()
    }

    /// The record that keeps the own settings of a copy which is deleted, as by a `resync`.
    pub(super) fn keep_own_settings(mirror: &str, topic: &Topic) -> Option<Record> {
        let first = topic.partitions.first()?;
        let replicas = first.replicas.len() - first.removing.len();
        let mut given = topic.given.clone();
        given.retain(|name, _| !is_mirrored_setting(name));
        let own = OwnSettings { given, replication_factor: replicas.try_into().ok()? };
        Some(Fact::OwnSettings((mirror.to_owned(), topic.name.to_string()), Some(own)).into())
    }

    /// Gives a new copy the own settings of its predecessor. Returns the record that forgets them.
    pub(super) fn restore_own_settings(
        &self,
        mirror: &str,
        create: &mut CreateTopic,
    ) -> Option<Record> {
        let name = (mirror.to_owned(), create.name.clone());
        let own = self.mirrors.facts.own_settings.get(&name)?;
        let mut given = own.given.clone();
        given.extend(create.given.take().unwrap_or_default());
        (create.settings, create.given) = (settings::understood(&given), Some(given));
        let brokers = u16::try_from(self.brokers().len()).unwrap_or(u16::MAX);
        create.replication_factor = own.replication_factor.min(brokers);
        Some(Fact::OwnSettings(name, None).into())
    }
}
