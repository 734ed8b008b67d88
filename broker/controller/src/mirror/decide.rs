//! Decides the changes of mirrors. Each can be repeated, and has no records once it is in effect.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, TimestampMs, TopicId, TopicPartition,
    messages::{MirrorConfig, TopicSettings, Verifier},
    wildcard,
};

use super::{facts::FactChange, is_mirrored_setting, settings::changes_to};
use crate::{
    access::AccessChange,
    command::{AddPartitions, AlterTopic, Command, CreateTopic},
    decide::alter_topic,
    image::{
        Image, Topic,
        mirrors::{Mirror, MirrorPhase, MirroredTopic},
    },
    names::check_topic_name,
    record::{MirrorRecord, Record},
    settings,
};

const MIRRORS_MAX: usize = 32;
const PATTERNS_MAX: usize = 1_000;
/// Longest pattern, cluster id or reason.
const TEXT_BYTES_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeMirror {
    /// Creates a mirror, or replaces its configuration.
    Start {
        mirror: String,
        config: MirrorConfig,
        cluster_id: String,
        now_ms: TimestampMs,
    },
    Follow(FollowTopic),
    /// Raises [`MirroredTopic::complete_ms`].
    Complete {
        topics: Vec<(TopicId, TimestampMs)>,
    },
    /// From the partition's leader: it cannot be copied any further.
    Halt {
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        reason: String,
    },
    /// Changes ACLs and quotas, except those that the mirror has not created.
    Access {
        mirror: String,
        changes: Vec<AccessChange>,
    },
    /// Sets the credentials of users, except those that the mirror has not created. None removes a user.
    Users {
        mirror: String,
        users: Vec<(String, Vec<Verifier>)>,
    },
    /// `None`: all topics, after which the mirror ends.
    BeginPromotion {
        mirror: String,
        topics: Option<Vec<TopicId>>,
    },
    /// The leader of each partition has committed its barrier in these epochs.
    EndPromotion {
        topic: TopicId,
        epochs: Vec<LeaderEpoch>,
    },
    /// Removes a mirror that is ending and has no topics left.
    Finish {
        mirror: String,
    },
    /// Deletes a mirror and its topics that are not promoted.
    Delete {
        mirror: String,
        started_ms: TimestampMs,
    },
    /// Like `Access`, and records restrictions of writes.
    FollowAccess {
        mirror: String,
        changes: Vec<AccessChange>,
        now_ms: TimestampMs,
    },
    /// From a broker of 0.5.0: [`FactChange::BeginPromotion`] without users.
    Promote {
        mirror: String,
        topics: Option<Vec<TopicId>>,
        is_forced: bool,
        now_ms: TimestampMs,
    },
    /// Makes the ACLs and quotas of these additions copies, where they exist here already.
    AdoptAccess {
        mirror: String,
        changes: Vec<AccessChange>,
    },
    Facts(FactChange),
}

/// Makes a topic like its source: creates it, or changes its settings and adds partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowTopic {
    pub mirror: String,
    /// Its id and replication factor count only for a new topic.
    pub topic: CreateTopic,
    pub source_id: Option<TopicId>,
    /// Whether an ordinary topic of this name becomes the copy.
    pub adopts: bool,
    pub now_ms: TimestampMs,
    /// The settings that the source's topic inherits from its cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inherited: Vec<String>,
}

fn refusal(message: String) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}

type Decided = Result<Vec<Record>, Failure>;

impl Image {
    /// Whether the change is in effect. Fails if the controller would refuse it.
    pub fn has_mirror_change(&self, change: &ChangeMirror) -> Result<bool, Failure> {
        self.decide_mirror(change).map(|records| records.is_empty())
    }

    /// The metadata as it would be after the change, for a dry run.
    pub fn with_mirror_change(&self, change: &ChangeMirror) -> Result<Self, Failure> {
        let (mut after, records) = (self.clone(), self.decide_mirror(change)?);
        let applied = after.apply(after.metadata_index(), &records);
        applied.expect("the records were decided on this image");
        Ok(after)
    }

    /// Refuses a client's command that would make a copy differ from its source.
    pub(crate) fn check_not_mirrored(&self, command: &Command) -> Result<(), Failure> {
        let (name, verb) = match command {
            Command::AddPartitions(add) => (&add.name, "extended"),
            Command::AlterTopic(alter) => (&alter.name, "given other settings"),
            _ => return Ok(()),
        };
        let Some(topic) = self.topic(name).filter(|it| self.mirrored(it.id).is_some()) else {
            return Ok(());
        };
        if let Command::AlterTopic(alter) = command {
            let mut changes = alter_topic::changes(alter)?.into_iter();
            if changes
                .all(|(it, to)| !is_mirrored_setting(&it) || topic.given.get(&it) == to.as_ref())
            {
                return Ok(());
            }
        }
        self.refuse_mirrored(topic, verb)
    }

    pub(crate) fn decide_mirror(&self, change: &ChangeMirror) -> Decided {
        let records = match change {
            ChangeMirror::Start { mirror, config, cluster_id, now_ms } => {
                self.start_mirror(mirror, config, cluster_id, *now_ms)?
            }
            ChangeMirror::Follow(follow) => self.follow_topic(follow)?,
            ChangeMirror::Complete { topics } => {
                let raise = |&(id, ms): &(TopicId, TimestampMs)| {
                    let state = self.mirrored(id).filter(|it| it.complete_ms < Some(ms))?.clone();
                    Some(topic_record(id, MirroredTopic { complete_ms: Some(ms), ..state }))
                };
                topics.iter().filter_map(raise).collect()
            }
            ChangeMirror::Halt { partition, leader_epoch, reason } => {
                let is_leader = self.require_partition(*partition)?.1.leader_epoch == *leader_epoch;
                let is_new = self.mirrored(partition.topic_id).is_some()
                    && self.halted(*partition).is_none();
                let reason = reason[..reason.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
                let record = MirrorRecord::Halted(*partition, reason);
                (is_leader && is_new).then_some(Record::MirrorChanged(record)).into_iter().collect()
            }
            ChangeMirror::Access { mirror, changes } => self.copy_access(mirror, changes, None)?,
            ChangeMirror::FollowAccess { mirror, changes, now_ms } => {
                self.copy_access(mirror, changes, Some(*now_ms))?
            }
            ChangeMirror::Promote { mirror, topics, is_forced: _, now_ms } => {
                self.promote(mirror, topics.as_deref(), &[], *now_ms)?
            }
            ChangeMirror::Facts(change) => self.decide_facts(change)?,
            ChangeMirror::AdoptAccess { mirror, changes } => self.adopt_access(mirror, changes)?,
            ChangeMirror::Users { mirror, users } => self.copy_users(mirror, users)?,
            ChangeMirror::BeginPromotion { mirror, topics } => {
                self.begin_promotion(mirror, topics.as_deref())
            }
            ChangeMirror::EndPromotion { topic, epochs } => self.end_promotion(*topic, epochs)?,
            ChangeMirror::Finish { mirror } => {
                let is_done = self.topics_of_mirror(mirror).next().is_none();
                self.delete_mirror(mirror, |known| known.is_ending && is_done)
            }
            ChangeMirror::Delete { mirror, started_ms } => {
                self.delete_mirror(mirror, |known| known.started_ms == *started_ms)
            }
        };
        Ok(records)
    }

    fn start_mirror(
        &self,
        name: &str,
        config: &MirrorConfig,
        cluster_id: &str,
        now_ms: TimestampMs,
    ) -> Decided {
        if check_topic_name(name).is_err() {
            let message = "a mirror's name consists of letters, digits, '.', '_' and '-'";
            return Err(refusal(message.to_owned()));
        }
        let groups = config.groups.include.iter().chain(&config.groups.exclude);
        let texts = config.topics.iter().chain(&config.exclude).chain(groups).map(String::as_str);
        let is_long = |text: &str| text.len() > TEXT_BYTES_MAX;
        if texts.clone().count() > PATTERNS_MAX
            || texts.chain([cluster_id, &config.source]).any(is_long)
        {
            return Err(refusal(format!(
                "a mirror has at most {PATTERNS_MAX} patterns of {TEXT_BYTES_MAX} bytes; use `*`"
            )));
        }
        let known = self.mirror(name);
        match known {
            Some(known) if known.is_ending => {
                return Err(refusal(format!(
                    "mirror {name} is being promoted; choose another name"
                )));
            }
            Some(known) if known.cluster_id != cluster_id => {
                let other = &known.cluster_id;
                return Err(refusal(format!(
                    "mirror {name} copies cluster {other}; choose another name"
                )));
            }
            None if self.mirrors().count() >= MIRRORS_MAX => {
                return Err(refusal(format!("a cluster has at most {MIRRORS_MAX} mirrors")));
            }
            _ => {}
        }
        let mirror = Mirror {
            config: config.clone(),
            cluster_id: cluster_id.to_owned(),
            started_ms: known.map_or(now_ms, |known| known.started_ms),
            is_ending: false,
        };
        let is_new = known != Some(&mirror);
        let record = MirrorRecord::Mirror(name.to_owned(), Some(mirror));
        Ok(is_new.then_some(Record::MirrorChanged(record)).into_iter().collect())
    }

    fn follow_topic(&self, follow: &FollowTopic) -> Decided {
        let FollowTopic { mirror, topic: wanted, source_id, adopts, now_ms, inherited } = follow;
        let known = self.require_mirror(mirror)?;
        let is_copy = self.topic(&wanted.name).is_some_and(|it| self.mirrored(it.id).is_some());
        // The request may be older than a deletion that has excluded the topic.
        let is_excluded = known.config.exclude.iter().any(|it| wildcard::matches(it, &wanted.name));
        let is_deleted = self.is_deleted_after_promotion(mirror, &wanted.name);
        if known.is_ending || (is_excluded && !is_copy) || (is_deleted && !adopts) {
            return Ok(Vec::new());
        }
        let mut create = wanted.clone();
        let restored = self.restore_own_settings(mirror, &mut create);
        let forgotten = is_deleted.then(|| {
            let (mirror, topic) = (mirror.clone(), wanted.name.clone());
            Record::MirrorChanged(MirrorRecord::PromotedDeleted {
                mirror,
                topic,
                is_deleted: false,
            })
        });
        let forgotten = forgotten.into_iter().chain(restored);
        let new_state = |complete_ms| MirroredTopic {
            mirror: mirror.clone(),
            source_id: *source_id,
            phase: MirrorPhase::Copying,
            since_ms: *now_ms,
            complete_ms,
        };
        let Some(topic) = self.topic(&wanted.name) else {
            let create = Command::CreateTopic(create);
            let (mut records, _) = self.with_defaults_of_copies().dispatch(&create)?;
            records.push(topic_record(wanted.id, new_state(Some(*now_ms))));
            records.extend(self.note_inherited(wanted.id, inherited));
            records.extend(forgotten);
            return Ok(records);
        };
        let (state, name) = (self.mirror_state(topic.id), &topic.name);
        match state.filter(|state| state.phase != MirrorPhase::Promoted || !adopts) {
            Some(state) if state.mirror == *mirror && state.phase != MirrorPhase::Copying => {
                Ok(Vec::new())
            }
            Some(state) if state.mirror == *mirror && state.source_id != *source_id => {
                Err(refusal(format!(
                    "topic {name} was deleted and created again at the source; its copy is kept, \
                     and `tidemark mirror resync {mirror} {name}` replaces it"
                )))
            }
            Some(state) if state.mirror == *mirror => {
                let mut records = self.make_like(topic, wanted)?;
                records.extend(self.note_inherited(topic.id, inherited));
                Ok(records)
            }
            Some(MirroredTopic { mirror: other, .. }) => {
                Err(refusal(format!("topic {name} belongs to mirror {other}; exclude it")))
            }
            None if *adopts => {
                let mut records = self.make_like(topic, wanted)?;
                records.push(topic_record(topic.id, new_state(None)));
                records.push(self.keep_cleanup(topic));
                records.extend(self.note_inherited(topic.id, inherited));
                records.extend(forgotten);
                Ok(records)
            }
            None => Err(Failure::new(
                ErrorCode::TopicExists,
                format!(
                    "topic {name} already exists here; exclude or delete it, or use --adopt if the \
                     source's topic continues it"
                ),
            )),
        }
    }

    /// The records that give a topic the mirrored settings and the partitions of `wanted`.
    fn make_like(&self, topic: &Topic, wanted: &CreateTopic) -> Decided {
        let name = topic.name.to_string();
        if wanted.partitions < topic.partition_count() {
            return Err(refusal(format!(
                "topic {name} has more partitions here than at the source"
            )));
        }
        let given = wanted.given.clone().unwrap_or_default();
        let mut records = self.alter_copy(topic, changes_to(&given, &topic.given))?;
        if wanted.partitions > topic.partition_count() {
            let (partitions, seed, replicas) = (wanted.partitions, wanted.seed, Vec::new());
            let add = AddPartitions { name, partitions, seed, validate_only: false, replicas };
            records.extend(self.dispatch(&Command::AddPartitions(add))?.0);
        }
        Ok(records)
    }

    fn alter_copy(&self, topic: &Topic, changes: settings::SettingChanges) -> Decided {
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        let (name, set, unset) = (topic.name.to_string(), TopicSettings::new(), Vec::new());
        let alter = AlterTopic { name, set, unset, validate_only: false, given: Some(changes) };
        Ok(self.with_defaults_of_copies().dispatch(&Command::AlterTopic(alter))?.0)
    }

    /// The record that keeps a mirror from copying a promoted topic again once that is deleted, or that
    /// keeps the own settings of a copy.
    pub(crate) fn remember_deletion(&self, topic: &Topic) -> Option<Record> {
        let state = self.mirror_state(topic.id)?;
        self.mirror(&state.mirror).filter(|mirror| !mirror.is_ending)?;
        if state.phase == MirrorPhase::Copying {
            return Self::keep_own_settings(&state.mirror, topic);
        }
        let mirror = state.mirror.clone();
        let topic = topic.name.to_string();
        Some(Record::MirrorChanged(MirrorRecord::PromotedDeleted {
            mirror,
            topic,
            is_deleted: true,
        }))
    }

    pub(super) fn promote(
        &self,
        name: &str,
        only: Option<&[TopicId]>,
        users: &[String],
        now_ms: TimestampMs,
    ) -> Decided {
        let only_ids: Option<BTreeSet<_>> = only.map(|ids| ids.iter().collect());
        let chosen = self.topics_of_mirror(name).filter(|(topic, state)| {
            state.phase == MirrorPhase::Copying
                && only_ids.as_ref().is_none_or(|ids| ids.contains(&topic.id))
        });
        let chosen: Vec<_> = chosen.map(|(topic, _)| topic).collect();
        let names = chosen.iter().map(|topic| &*topic.name).collect();
        let fences = self.restrictions(name, &names, users, now_ms);
        let mut records = self.change_copied_access(name, &fences.changes(), None)?;
        // Nothing blocks a forced promotion, not even a conflict with a setting that was made since.
        let restore = |topic: &&Arc<Topic>| self.alter_copy(topic, self.cleanup_to_restore(topic));
        records.extend(chosen.iter().flat_map(|topic| restore(topic).unwrap_or_default()));
        records.extend(self.begin_promotion(name, only));
        Ok(records)
    }

    fn begin_promotion(&self, name: &str, only: Option<&[TopicId]>) -> Vec<Record> {
        let chosen: Vec<_> = match only {
            Some(ids) => ids.to_vec(),
            None => self.topics_of_mirror(name).map(|(topic, _)| topic.id).collect(),
        };
        let promote = |id: TopicId| {
            let is_due =
                |it: &&MirroredTopic| it.mirror == name && it.phase == MirrorPhase::Copying;
            let state = self.mirrored(id).filter(is_due)?.clone();
            Some(topic_record(id, MirroredTopic { phase: MirrorPhase::Promoting, ..state }))
        };
        let ending = self.mirror(name).filter(|mirror| only.is_none() && !mirror.is_ending);
        let ending = ending.map(|mirror| Mirror { is_ending: true, ..mirror.clone() });
        let ending =
            ending.map(|it| Record::MirrorChanged(MirrorRecord::Mirror(name.to_owned(), Some(it))));
        chosen.into_iter().filter_map(promote).chain(ending).collect()
    }

    /// A later leader may have been elected before it knew of the promotion, and have copied more.
    pub(super) fn end_promotion(&self, id: TopicId, epochs: &[LeaderEpoch]) -> Decided {
        let Some((topic, state)) = self.topic_by_id(id).zip(self.mirrored(id)) else {
            return Ok(Vec::new());
        };
        let current = topic.partitions.iter().map(|partition| &partition.leader_epoch);
        if state.phase != MirrorPhase::Promoting || !current.eq(epochs) {
            let message = format!("a leader of {} has changed during its promotion", topic.name);
            return Err(Failure::new(ErrorCode::FencedLeaderEpoch, message));
        }
        let promoted = MirroredTopic { phase: MirrorPhase::Promoted, ..state.clone() };
        let is_first = !self.has_promoted;
        Ok(is_first
            .then_some(Record::FirstPromotion)
            .into_iter()
            .chain(self.preserve_settings_of_copy(topic))
            .chain([topic_record(id, promoted)])
            .collect())
    }

    fn delete_mirror(&self, name: &str, is_meant: impl Fn(&Mirror) -> bool) -> Vec<Record> {
        if !self.mirror(name).is_some_and(is_meant) {
            return Vec::new();
        }
        let topics = self.topics_of_mirror(name);
        let deleted = topics.map(|(topic, _)| Record::TopicDeleted { topic_id: topic.id });
        deleted
            .chain(self.forget_copied_defaults(name))
            .chain([Record::MirrorChanged(MirrorRecord::Mirror(name.to_owned(), None))])
            .collect()
    }
}

fn topic_record(id: TopicId, state: MirroredTopic) -> Record {
    Record::MirrorChanged(MirrorRecord::Topic(id, state))
}
