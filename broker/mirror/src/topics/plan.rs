//! Decides what becomes of one topic of the source here.
//!
//! Invariants:
//!
//! 1. A topic that exists here becomes a copy only by an adoption.
//! 2. Two clusters never copy a topic from each other.
//! 3. A change of an existing copy is set apart, because an outdated broker of the source may have caused it.

use tidemark_controller::{
    ChangeMirror, CreateTopic, FollowTopic, Image, settings, settings_of_copy,
};
use tidemark_mirror_core::{
    kafka::{Config, SourceTopic},
    verdict::{Finding, Kind},
};
use tidemark_protocol::{Failure, TimestampMs, TopicId, messages::TopicSettings};

use super::source_settings;
use crate::COPY_OF;

/// What all topics of one round have in common.
pub(super) struct Planner<'a> {
    pub(super) image: &'a Image,
    pub(super) own_id: &'a str,
    pub(super) mirror: &'a str,
    pub(super) adopts: bool,
    pub(super) replication_factor: u16,
    pub(super) now_ms: TimestampMs,
}

/// The random values for a topic that is created.
#[derive(Clone, Copy)]
pub(super) struct Identity {
    pub(super) id: TopicId,
    pub(super) seed: u64,
}

#[derive(Debug)]
pub(super) enum Step {
    Keep,
    /// Creates or adopts the topic.
    Begin(ChangeMirror),
    Alter(Alteration),
}

/// A change of an existing copy, and the settings that it gives the copy.
#[derive(Debug)]
pub(super) struct Alteration {
    pub(super) given: TopicSettings,
    pub(super) change: ChangeMirror,
}

impl Planner<'_> {
    /// Fails if the topic cannot be copied.
    pub(super) fn step(
        &self,
        name: &str,
        source: &SourceTopic,
        configs: &[Config],
        identity: Identity,
    ) -> Result<Step, Finding> {
        let image = self.image;
        let given = mirrored_settings(self.own_id, image, name, configs)?;
        let copy = image.topic(name).and_then(|topic| image.mirrored(topic.id));
        let topic = CreateTopic {
            name: name.to_owned(),
            id: identity.id,
            partitions: source.partitions.len().try_into().unwrap_or(u32::MAX),
            replication_factor: self.replication_factor,
            settings: settings::understood(&given),
            seed: identity.seed,
            validate_only: false,
            given: Some(given.clone()),
            replicas: Vec::new(),
        };
        let change = ChangeMirror::Follow(FollowTopic {
            mirror: self.mirror.to_owned(),
            topic,
            // A copy has no id if the source has been upgraded since to a version with topic ids.
            source_id: source.id.filter(|_| copy.is_none_or(|copy| copy.source_id.is_some())),
            adopts: self.adopts,
            now_ms: self.now_ms,
            inherited: inherited(image, configs),
        });
        Ok(match image.has_mirror_change(&change).map_err(|failure| refused(name, failure))? {
            true => Step::Keep,
            false if copy.is_some() => Step::Alter(Alteration { given, change }),
            false => Step::Begin(change),
        })
    }
}

/// The settings that a source's topic inherits and that have a default here.
fn inherited(image: &Image, configs: &[Config]) -> Vec<String> {
    let configs = configs.iter().filter(|it| it.is_inherited || it.is_default);
    let known = configs.filter_map(|it| Some(settings::find(&it.name).ok()?.name));
    known.filter(|it| image.topic_defaults().get(it).is_some()).map(str::to_owned).collect()
}

/// The settings for the copy of a topic, or why it cannot be copied. `own_id` is this cluster's.
pub(crate) fn mirrored_settings(
    own_id: &str,
    image: &Image,
    name: &str,
    configs: &[Config],
) -> Result<TopicSettings, Finding> {
    let source = source_settings(configs);
    if source.iter().any(|(name, value, _)| *name == COPY_OF && *value == own_id) {
        let why =
            "the source still mirrors it from this cluster; promote it there first, or exclude it";
        return Err(Kind::Uncopyable.of_topic(name, why));
    }
    let local = image.topic(name).map(|topic| &topic.given);
    settings_of_copy(&source, local)
        .map_err(|failure| Kind::Uncopyable.of_topic(name, failure.message))
}

fn refused(topic: &str, failure: Failure) -> Finding {
    let kind = if failure.code.is_retriable() { Kind::Unavailable } else { Kind::Uncopyable };
    kind.naming(topic, failure.message)
}

#[cfg(test)]
mod tests {
    use tidemark_controller::{BrokerRun, Command, IncarnationId, RegisterBroker};
    use tidemark_mirror_core::kafka::SourcePartition;
    use tidemark_protocol::{DirectoryId, messages::MirrorConfig};

    use super::*;

    fn run(image: &mut Image, command: &Command) {
        let (records, _) = image.decide(command).unwrap();
        image.apply(image.metadata_index(), &records).unwrap();
    }

    /// One broker, and a mirror without topics.
    fn cluster() -> Image {
        let mut image = Image::default().raised_to_minimum();
        let broker = RegisterBroker {
            broker_id: 1,
            incarnation: IncarnationId([1; 16]),
            directory: DirectoryId([1; 16]),
            host: "localhost".to_owned(),
            port: 9092,
            rack: None,
            previous_broker_epoch: None,
            supports_access: true,
        };
        run(&mut image, &Command::RegisterBroker(broker));
        let broker_epoch = image.broker(1).unwrap().epoch;
        run(&mut image, &Command::UnfenceBroker(BrokerRun { broker_id: 1, broker_epoch }));
        let start = ChangeMirror::Start {
            mirror: "east".to_owned(),
            config: MirrorConfig::default(),
            cluster_id: "east-id".to_owned(),
            now_ms: 0,
        };
        image.with_mirror_change(&start).unwrap()
    }

    fn source(id: Option<u8>, partitions: usize) -> SourceTopic {
        let partitions = vec![SourcePartition { leader: 1, leader_epoch: 0 }; partitions];
        SourceTopic { id: id.map(|id| TopicId([id; 16])), is_internal: false, partitions }
    }

    fn setting(name: &str, value: &str) -> Config {
        let value = Some(value.to_owned());
        Config { name: name.to_owned(), value, is_default: false, is_inherited: false }
    }

    fn planner(image: &Image) -> Planner<'_> {
        let (own_id, mirror) = ("west-id", "east");
        Planner { image, own_id, mirror, adopts: false, replication_factor: 1, now_ms: 0 }
    }

    const IDENTITY: Identity = Identity { id: TopicId([9; 16]), seed: 0 };

    fn step(image: &Image, source: &SourceTopic, configs: &[Config]) -> Result<Step, Kind> {
        planner(image).step("orders", source, configs, IDENTITY).map_err(|it| it.kind)
    }

    fn with_copy(source: &SourceTopic) -> Image {
        let image = cluster();
        let Ok(Step::Begin(change)) = step(&image, source, &[]) else { panic!("it is new") };
        image.with_mirror_change(&change).unwrap()
    }

    #[test]
    fn a_copy_follows_settings_and_partitions_but_not_another_topic_of_its_name() {
        let image = with_copy(&source(Some(1), 1));
        assert!(matches!(step(&image, &source(Some(1), 1), &[]), Ok(Step::Keep)));
        assert!(matches!(step(&image, &source(Some(1), 2), &[]), Ok(Step::Alter(_))));
        let altered = step(&image, &source(Some(1), 1), &[setting("cleanup.policy", "compact")]);
        assert!(matches!(altered, Ok(Step::Alter(it)) if it.given.len() == 1));
        assert!(matches!(step(&image, &source(Some(2), 1), &[]), Err(Kind::Uncopyable)));
    }

    #[test]
    fn a_source_that_gains_topic_ids_keeps_its_copy() {
        let image = with_copy(&source(None, 1));
        assert!(matches!(step(&image, &source(Some(1), 1), &[]), Ok(Step::Keep)));
    }

    #[test]
    fn an_existing_topic_becomes_a_copy_only_by_an_adoption() {
        let (mut image, source) = (cluster(), source(Some(1), 1));
        let Ok(Step::Begin(ChangeMirror::Follow(follow))) = step(&image, &source, &[]) else {
            panic!("it is new")
        };
        run(&mut image, &Command::CreateTopic(follow.topic));
        assert!(matches!(step(&image, &source, &[]), Err(Kind::Uncopyable)));
        let adoption = Planner { adopts: true, ..planner(&image) };
        assert!(matches!(adoption.step("orders", &source, &[], IDENTITY), Ok(Step::Begin(_))));
    }

    #[test]
    fn a_copy_of_this_cluster_is_not_copied_back() {
        let copy_of = |id| step(&cluster(), &source(Some(1), 1), &[setting(COPY_OF, id)]);
        assert!(matches!(copy_of("west-id"), Err(Kind::Uncopyable)));
        assert!(matches!(copy_of("north-id"), Ok(Step::Begin(_))));
    }
}
