//! Describes what a mirror has found, and accepts it for an operator.

use std::sync::Arc;

use tidemark_controller::{Image, MirrorPhase, Topic, mirror_facts::FactChange};
use tidemark_mirror_core::{
    kafka::Limit,
    verdict::{Finding, Invocation, Kind},
};
use tidemark_protocol::{
    Failure, PartitionIndex, TimestampMs, TopicPartition, findings::Findings,
    messages::ChangeMirrorResponse,
};

use crate::{
    Mirrors,
    client::{Client, copied_partitions},
    promote::{chosen, require_matches},
    some_of,
};

fn of_partition(
    image: &Image,
    id: TopicPartition,
    found: Findings,
) -> impl Iterator<Item = Finding> {
    let missed = found.missed.map(|(from, to)| {
        let last = to.saturating_sub(1);
        let text = format!(
            "the source deleted offsets {from} to {last}, or some of them, before they were copied"
        );
        (Kind::Caveat, text)
    });
    let unverified = found.unverified_at.map(|offset| {
        let text = format!(
            "unverified, because offset {offset}, the last one copied before an interruption, could not \
             be compared with the source; run `tidemark mirror verify`, and then `tidemark mirror accept`"
        );
        (Kind::Unverified, text)
    });
    let unchecked = found.has_unchecked_keys().then(|| {
        let text =
            "it may have keys that the source has deleted, until the mirror has compared them";
        (Kind::Caveat, text.to_owned())
    });
    let topic = image.topic_by_id(id.topic_id).map_or("", |topic| &topic.name);
    let all = missed.into_iter().chain(unverified).chain(unchecked);
    all.map(move |(kind, text)| kind.of_partition(topic, id.partition, text))
}

/// For how many seconds the source's schemas have been unread, unless an operator has accepted that.
pub(super) fn unread_seconds(image: &Image, mirror: &str, now_ms: TimestampMs) -> Option<u64> {
    let unread = image.unread_schemas(mirror).filter(|it| !it.is_accepted)?;
    Some((now_ms.saturating_sub(unread.since_ms) / 1000).try_into().unwrap_or(0))
}

fn of_schemas(image: &Image, mirror: &str) -> Option<Finding> {
    image.unread_schemas(mirror).filter(|unread| !unread.is_accepted).map(|_| {
        Kind::Caveat.of_mirror("the mirror cannot read the source's schemas, so records may arrive without theirs; if the \
         source assigns over 500,000 ids meanwhile, an id that is assigned here can get two meanings")
    })
}

/// The findings in the metadata.
pub(super) fn stored(image: &Image, mirror: &str) -> Vec<Finding> {
    let partitions = image.findings_of_mirror(mirror);
    let partitions = partitions.flat_map(|(id, found)| of_partition(image, id, found));
    of_schemas(image, mirror).into_iter().chain(partitions).collect()
}

/// The first halted partition of a copy, and the reason.
pub(super) fn first_halted<'a>(
    image: &'a Image,
    topic: &Topic,
) -> Option<(PartitionIndex, &'a str)> {
    (0..topic.partition_count()).find_map(|partition| {
        Some((partition, image.halted(TopicPartition { topic_id: topic.id, partition })?))
    })
}

/// Why copies are halted, and what to do.
pub(super) fn halted(image: &Image, mirror: &str) -> Vec<Finding> {
    let describe = |(topic, _): (&Arc<Topic>, _)| {
        let (partition, reason) = first_halted(image, topic)?;
        let name = &topic.name;
        let text = format!(
            "{name}/{partition} has stopped: {reason}; replace the copy with `tidemark mirror resync \
             {mirror} {name}`, or keep it, without the source's later records, with `tidemark mirror \
             promote {mirror} --force --topics {name}`"
        );
        Some(Kind::Stopped.naming(name, text))
    };
    let copies = image.topics_of_mirror(mirror);
    copies.filter(|(_, it)| it.phase == MirrorPhase::Copying).filter_map(describe).collect()
}

/// Forgets the findings that do not end by themselves. The warnings of the response name them.
pub(crate) async fn accept(
    mirrors: &Mirrors,
    name: &str,
    patterns: &[String],
) -> Result<ChangeMirrorResponse, Failure> {
    let image = mirrors.node.image();
    let mut response = ChangeMirrorResponse::default();
    response.cluster_id.clone_from(&image.require_mirror(name)?.cluster_id);
    require_matches(&image, name, patterns)?;
    let ids: Vec<_> = chosen(&image, name, patterns).iter().map(|(topic, _)| topic.id).collect();
    let unread = of_schemas(&image, name).filter(|_| patterns.is_empty());
    let accepted = image.findings_of_mirror(name).filter(|(id, _)| ids.contains(&id.topic_id));
    let accepted = accepted.flat_map(|(id, found)| {
        of_partition(&image, id, Findings { unchecked_to: None, suspect_to: None, ..found })
    });
    let accepted: Vec<_> = unread.into_iter().chain(accepted).collect();
    Invocation::STATUS.judge(&accepted).write_to(&mut response);
    let topics = (!patterns.is_empty()).then_some(ids);
    mirrors.store(FactChange::Accept { mirror: name.to_owned(), topics }).await?;
    Ok(response)
}

/// Names the promoted topics that have grown at the source, as they do if a producer was forgotten there.
pub(super) async fn written_after_promotion(
    mirrors: &Mirrors,
    name: &str,
    client: &mut Client,
) -> Option<Finding> {
    let image = Some(mirrors.node.image()).filter(|image| image.is_partly_promoted(name))?;
    let topics = image.topics().filter_map(|topic| Some((topic, image.mirror_state(topic.id)?)));
    let promoted = topics.filter(|(topic, state)| {
        state.mirror == name
            && state.phase == MirrorPhase::Promoted
            && image.promotion(topic.id).is_some()
    });
    let partitions = copied_partitions(&image, &client.cluster, promoted);
    // The other rounds report a source that does not respond.
    let ends = client.limits(&partitions, Limit::HighWatermark).await.ok()?;
    let grown = partitions.iter().filter(|(id, ..)| {
        // The barrier has taken one offset, unless the partition was empty.
        let copied = image.promoted_at(*id).map(|barrier| barrier.offset.saturating_sub(1));
        ends[id].as_ref().ok().zip(copied).is_some_and(|(end, copied)| *end > copied)
    });
    let grown: Vec<_> = grown.map(|(id, _, it)| format!("{}/{}", it.topic, id.partition)).collect();
    (!grown.is_empty()).then(|| {
        Kind::Caveat.of_mirror(format!(
            "the source has records of {} that were not copied before the promotion; stop any producer \
             that still writes there",
            some_of(grown)
        ))
    })
}
