//! Applies committed entries to the image. Commands are validated before they are committed, so an
//! inconsistent record means that the log does not belong to this image, and the node must stop.

use std::sync::Arc;

use tidemark_protocol::{
    BrokerId, Failure, LeaderEpoch, PartitionIndex, TopicId, limits::TOPIC_PARTITIONS_MAX,
    messages::TopicSettings,
};

use crate::{
    definitions::PRODUCER_IDS_END,
    feature_level::FeatureLevel,
    image::{Broker, Image, Partition, ReplacedSettings, Topic},
    old_data,
    record::{PartitionChange, Record},
    settings::{MIN_INSYNC_REPLICAS, TopicConfig},
};

/// An entry that contradicts the image to which it is applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("expected entry {expected} of the metadata log, found entry {found}")]
    Gap { expected: u64, found: u64 },
    #[error("entry {index} {problem}")]
    Contradiction { index: u64, problem: String },
    #[error("entry {index} has settings that this build rejects: {failure}")]
    Settings { index: u64, failure: Failure },
}

impl Image {
    /// Applies the entry at `index`, which must equal [`Image::metadata_index`]. The entry may have
    /// no records. After an error the image is incomplete: drop it.
    pub fn apply(&mut self, index: u64, records: &[Record]) -> Result<(), ApplyError> {
        if index != self.metadata_index {
            return Err(ApplyError::Gap { expected: self.metadata_index, found: index });
        }
        for record in records {
            self.apply_record(index, record)?;
        }
        self.metadata_index = index + 1;
        Ok(())
    }

    fn apply_level(&mut self, index: u64, level: FeatureLevel) -> Result<(), ApplyError> {
        let (current, latest) = (self.feature_level, FeatureLevel::LATEST);
        if level <= current || level > latest {
            let problem = format!(
                "changes the feature level from {current} to {level}; this build supports up to \
                 {latest}"
            );
            return Err(contradiction(index, problem));
        }
        self.feature_level = level;
        Ok(())
    }

    fn apply_record(&mut self, index: u64, record: &Record) -> Result<(), ApplyError> {
        match record {
            Record::BrokerRegistered { .. } => self.apply_registration(index, record),
            Record::BrokerChanged { .. } => self.apply_broker(index, record)?,
            Record::BrokerUnregistered { broker_id } => self.apply_removal(index, *broker_id)?,
            Record::TopicCreated { id, name, settings, given } => {
                self.apply_topic(index, *id, name, settings, given.as_ref())?;
            }
            Record::PartitionsAdded { topic_id, first_partition, replicas } => {
                self.apply_partitions(index, *topic_id, *first_partition, replicas)?;
            }
            Record::PartitionsChanged { topic_id, changes } => {
                let promoted_in = self.promotion(*topic_id).map(|it| it.epoch);
                let topic = self.topic_mut(index, *topic_id)?;
                changes.iter().try_for_each(|it| apply_change(index, topic, it, promoted_in))?;
                self.note_losses(*topic_id, changes);
            }
            Record::TopicSettingsChanged { topic_id, settings, given } => {
                self.apply_settings(index, *topic_id, settings, given.as_ref())?;
            }
            Record::TopicDeleted { topic_id } => self.apply_deletion(index, *topic_id)?,
            Record::ReplicationThrottled { bytes_per_second } => {
                self.replication_throttle = *bytes_per_second;
            }
            Record::ProducerIdsAllocated { next } => self.apply_producer_ids(index, *next)?,
            Record::AccessChanged { changes } => {
                let access = Arc::make_mut(&mut self.access);
                for change in changes {
                    let changed = access.change(change);
                    changed.map_err(|failure| contradiction(index, failure.message))?;
                }
            }
            Record::LevelRaised { level } => self.apply_level(index, *level)?,
            Record::FirstPromotion => self.has_promoted = true,
            Record::Founded { level } => self.founding_level = Some(*level),
            Record::ListenersChanged { broker_id, listeners } => {
                self.broker(*broker_id).ok_or_else(|| unknown_broker(index, *broker_id))?;
                let all = Arc::make_mut(&mut self.listeners);
                all.insert(*broker_id, listeners.clone());
                all.retain(|_, listeners| !listeners.is_empty());
            }
            Record::TieringChanged { topic_id, partitions } => {
                let problem = "changes the tiering of a partition that does not exist";
                let applied = self.apply_tiering(*topic_id, partitions);
                applied.ok_or_else(|| contradiction(index, problem.to_owned()))?;
            }
            Record::DiskSpaceChanged { broker_id, is_short } => {
                self.broker(*broker_id).ok_or_else(|| unknown_broker(index, *broker_id))?;
                self.set_short_of_space(*broker_id, *is_short);
            }
            Record::MirrorChanged(record) => {
                let problem = "has an invalid change of a mirror";
                let applied = self.apply_mirroring(record.clone());
                applied.ok_or_else(|| contradiction(index, problem.to_owned()))?;
            }
            Record::GroupSettingsChanged { group, settings } => {
                self.set_group_settings(group, settings.clone());
            }
            Record::TopicDefaultsChanged(defaults) => {
                self.set_topic_defaults(defaults.clone()).map_err(rejected(index))?;
            }
            Record::BalancingChanged(record) => self.apply_balancing(record),
            Record::InheritedAtSource { topic_id, names } => {
                self.mirrored(*topic_id).ok_or_else(|| unknown(index, *topic_id))?;
                self.set_inherited_at_source(*topic_id, names.clone());
            }
        }
        Ok(())
    }

    fn apply_removal(&mut self, index: u64, id: BrokerId) -> Result<(), ApplyError> {
        Arc::make_mut(&mut self.brokers).remove(&id).ok_or_else(|| unknown_broker(index, id))?;
        Arc::make_mut(&mut self.listeners).remove(&id);
        self.set_short_of_space(id, false);
        self.forget_configured_defaults(id);
        Ok(())
    }

    fn apply_registration(&mut self, index: u64, record: &Record) {
        let Record::BrokerRegistered {
            broker_id,
            incarnation,
            directory,
            host,
            port,
            rack,
            supports_access: _,
        } = record
        else {
            unreachable!("the caller matched");
        };
        let broker = Broker {
            id: *broker_id,
            incarnation: *incarnation,
            directory: *directory,
            epoch: index,
            host: host.clone(),
            port: *port,
            rack: rack.clone(),
            fenced: true,
            in_controlled_shutdown: false,
            draining: self.broker(*broker_id).is_some_and(|known| known.draining),
            read_only: false,
            supports_access: true,
        };
        Arc::make_mut(&mut self.brokers).insert(*broker_id, broker);
        self.set_short_of_space(*broker_id, false);
    }

    fn apply_broker(&mut self, index: u64, record: &Record) -> Result<(), ApplyError> {
        let Record::BrokerChanged {
            broker_id,
            broker_epoch,
            fenced,
            in_controlled_shutdown,
            draining,
            read_only,
            supports_access: _,
        } = record
        else {
            unreachable!("the caller matched");
        };
        let broker = Arc::make_mut(&mut self.brokers).get_mut(broker_id);
        let broker = broker.ok_or_else(|| unknown_broker(index, *broker_id))?;
        if broker.epoch != *broker_epoch {
            let problem = format!("changes an earlier registration of broker {broker_id}");
            return Err(contradiction(index, problem));
        }
        broker.fenced = *fenced;
        broker.in_controlled_shutdown = *in_controlled_shutdown;
        broker.draining = *draining;
        broker.read_only = *read_only;
        Ok(())
    }

    fn apply_topic(
        &mut self,
        index: u64,
        id: TopicId,
        name: &str,
        settings: &TopicSettings,
        given: Option<&TopicSettings>,
    ) -> Result<(), ApplyError> {
        if self.names.contains_key(name) || self.topics.contains_key(&id) {
            return Err(contradiction(index, format!("creates topic {name} ({id}), which exists")));
        }
        let name: Arc<str> = name.into();
        let given = given.cloned().unwrap_or_else(|| old_data::given_at_creation(settings));
        let topic = Topic {
            id,
            name: name.clone(),
            minimum: settings.get(MIN_INSYNC_REPLICAS).cloned(),
            config: parse(index, settings, &given)?,
            given,
            partitions: Vec::new(),
            replaced: ReplacedSettings::default(),
        };
        self.topics.insert(id, Arc::new(topic));
        self.names.insert(name, id);
        self.configure_new_topic(id).map_err(rejected(index))
    }

    fn apply_settings(
        &mut self,
        index: u64,
        id: TopicId,
        settings: &TopicSettings,
        given: Option<&TopicSettings>,
    ) -> Result<(), ApplyError> {
        let topic = self.topic_mut(index, id)?;
        let given = given.cloned().unwrap_or_else(|| {
            old_data::given_after_change(&topic.settings(), &topic.given, settings)
        });
        topic.config = parse(index, settings, &given)?;
        topic.minimum = settings.get(MIN_INSYNC_REPLICAS).cloned();
        topic.replaced =
            ReplacedSettings(Some((index, std::mem::replace(&mut topic.given, given))));
        self.update_config(id).map_err(rejected(index))
    }

    fn apply_deletion(&mut self, index: u64, id: TopicId) -> Result<(), ApplyError> {
        let topic = self.topics.remove(&id).ok_or_else(|| unknown(index, id))?;
        self.names.remove(&topic.name);
        self.forget_tiering(&topic);
        self.forget_mirroring(&topic);
        self.mirrors.facts.forget_promotion(id);
        self.forget_losses(&topic);
        Arc::make_mut(&mut self.balancing).forget(&topic);
        self.partition_count -= topic.partition_count();
        Ok(())
    }

    fn apply_producer_ids(&mut self, index: u64, next: u64) -> Result<(), ApplyError> {
        if next <= self.next_producer_id || next > PRODUCER_IDS_END {
            let problem = format!(
                "allocates producer ids up to {next}, which are allocated already or too \
                 large"
            );
            return Err(contradiction(index, problem));
        }
        self.next_producer_id = next;
        Ok(())
    }

    fn apply_partitions(
        &mut self,
        index: u64,
        topic_id: TopicId,
        first_partition: PartitionIndex,
        replicas: &[Vec<BrokerId>],
    ) -> Result<(), ApplyError> {
        let topic = self.topic_mut(index, topic_id)?;
        let room = (TOPIC_PARTITIONS_MAX as usize).saturating_sub(topic.partitions.len());
        if topic.partition_count() != first_partition || replicas.len() > room {
            return Err(contradiction(
                index,
                format!("adds partition {first_partition} out of order"),
            ));
        }
        for replicas in replicas {
            let partition = Partition::new(replicas.clone());
            if let Some(problem) = partition.problem() {
                return Err(contradiction(
                    index,
                    format!("is inconsistent: topic {} {problem}", topic.name),
                ));
            }
            topic.partitions.push(Arc::new(partition));
        }
        let added = u32::try_from(replicas.len()).expect("bounded by `room`");
        self.partition_count = self
            .partition_count
            .checked_add(added)
            .ok_or_else(|| contradiction(index, "overflows the partition count".to_owned()))?;
        Ok(())
    }

    fn topic_mut(&mut self, index: u64, id: TopicId) -> Result<&mut Topic, ApplyError> {
        let topic = self.topics.get_mut(&id);
        topic.map(Arc::make_mut).ok_or_else(|| unknown(index, id))
    }
}

/// Replaces a partition's state. The change must follow the present state: on any other it would
/// not have been decided. Only a promotion skips leader epochs, up to `promoted_in`.
fn apply_change(
    index: u64,
    topic: &mut Topic,
    change: &PartitionChange,
    promoted_in: Option<LeaderEpoch>,
) -> Result<(), ApplyError> {
    let (name, PartitionChange { partition, state, .. }) = (topic.name.clone(), change);
    let refuse = |why: &str| Err(contradiction(index, format!("changes {name}/{partition}{why}")));
    let Some(before) = topic.partitions.get_mut(*partition as usize) else {
        return refuse(", which does not exist");
    };
    if Some(state.partition_epoch) != before.partition_epoch.checked_add(1) {
        return refuse(" out of order");
    }
    let step = state.leader_epoch.checked_sub(before.leader_epoch);
    if !step.is_some_and(|step| step <= 1 || Some(state.leader_epoch) == promoted_in) {
        return refuse(" to a leader epoch that does not follow the current one");
    }
    if state.leader != before.leader && state.leader_epoch == before.leader_epoch {
        return refuse(" to another leader within the same leader epoch");
    }
    if let Some(problem) = state.problem() {
        return Err(contradiction(index, format!("is inconsistent: topic {name} {problem}")));
    }
    *before = Arc::new(state.clone());
    Ok(())
}

fn parse(
    index: u64,
    settings: &TopicSettings,
    given: &TopicSettings,
) -> Result<TopicConfig, ApplyError> {
    TopicConfig::new(settings, given).map_err(rejected(index))
}

fn rejected(index: u64) -> impl FnOnce(Failure) -> ApplyError {
    move |failure| ApplyError::Settings { index, failure }
}

fn contradiction(index: u64, problem: String) -> ApplyError {
    ApplyError::Contradiction { index, problem }
}

fn unknown_broker(index: u64, id: BrokerId) -> ApplyError {
    contradiction(index, format!("names broker {id}, which is not registered"))
}

fn unknown(index: u64, id: TopicId) -> ApplyError {
    contradiction(index, format!("names topic {id}, which does not exist"))
}
