//! Changes a topic's settings atomically. Settings that affect leader eligibility take effect in
//! the same entry.

use tidemark_protocol::{ErrorCode, Failure, messages::AlterTopicResponse};

use super::{Changes, change::Change};
use crate::{
    command::{AlterTopic, Answer},
    image::{Image, Topic},
    leader_racks::LeaderRacks,
    names::quote,
    record::{Decision, Record},
    settings::{self, SettingChanges, TopicConfig, TopicDurability},
};

pub(super) fn decide(image: &Image, command: &AlterTopic) -> Result<Decision, Failure> {
    let topic = image.require_topic(&command.name)?;
    let changes = changes(command)?;
    let is_unset = |name: &str| changes.get(name).is_some_and(Option::is_none);
    let minimum = if is_unset(settings::MIN_INSYNC_REPLICAS) {
        // As if the topic were created now, with the replicas that it has after any reassignment.
        let replicas = topic.partitions.iter().map(|it| it.target_replicas().count()).max();
        settings::default_minimum(replicas.unwrap_or(1))
    } else {
        topic.minimum.clone()
    };
    let mut given = topic.given.clone();
    given.retain(|name, _| !is_unset(name));
    given.extend(changes.into_iter().filter_map(|(name, value)| Some((name, value?))));
    let settings = settings::in_force(&given, minimum);
    let effective = image.with_inherited(topic.id, &topic.name, &settings, &given);
    effective.check_together()?;
    image.check_tiering(topic, &effective.given)?;
    let config = effective.config()?;
    check_durability(topic, &config)?;
    let answer = AlterTopicResponse { settings: effective.shown() };
    let mut records = Vec::new();
    let is_changed = given != topic.given || settings != topic.settings();
    if is_changed && !command.validate_only {
        let (topic_id, given) = (topic.id, Some(given));
        records.push(Record::TopicSettingsChanged { topic_id, settings, given });
        let racks = LeaderRacks::of(&effective.given);
        records.extend(partition_records(image, topic, &config, racks));
    }
    Ok((records, Answer::TopicAltered(answer)))
}

/// With `disk`, an election assumes that any two crashed replicas have all committed records. That must
/// not take effect while a partition waits for replicas that crashed with `memory`.
pub(crate) fn check_durability(topic: &Topic, next: &TopicConfig) -> Result<(), Failure> {
    if topic.config.durability == TopicDurability::Memory
        && next.durability == TopicDurability::Disk
        && let Some(index) =
            topic.partitions.iter().position(|it| it.leader.is_none() && it.replicas.len() > 1)
    {
        let message = format!(
            "partition {index} of topic {} has no leader, and with durability=disk a replica \
             that lacks acknowledged records could be elected; start its replicas first",
            quote(&topic.name)
        );
        return Err(Failure::new(ErrorCode::InvalidConfig, message));
    }
    Ok(())
}

/// The new values of settings, in canonical form. `None`: the default.
pub(crate) fn changes(command: &AlterTopic) -> Result<SettingChanges, Failure> {
    let Some(given) = &command.given else {
        return settings::changes(&command.set, &command.unset);
    };
    let set = given.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
    let unset = given.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| name.clone());
    settings::changes(&set.collect(), &unset.collect::<Vec<_>>())
}

/// Changes of partitions that follow from the new settings.
///
/// Another `min_insync_replicas` changes which records are committed. In-sync changes that a leader
/// made under the old minimum must be refused, so every partition gets a new partition epoch.
pub(crate) fn partition_records(
    image: &Image,
    topic: &Topic,
    config: &TopicConfig,
    racks: LeaderRacks<'_>,
) -> impl Iterator<Item = Record> + use<> {
    let mut changes = Changes::default();
    let is_more_unclean = config.unclean_leader_election && !topic.config.unclean_leader_election;
    for (index, partition) in (0..).zip(&topic.partitions) {
        let change = Change::of(image, config, partition).with_leader_racks(racks);
        if partition.min_insync_replicas(config) != partition.min_insync_replicas(&topic.config) {
            changes.add(topic.id, index, change.force().build());
        } else if !racks.is_sorted(image, partition)
            || (is_more_unclean && !image.has_writable_leader(partition))
        {
            changes.add(topic.id, index, change.build());
        }
    }
    changes.into_records()
}
