//! Describes what a mirror has found, and accepts it for an operator.

use tidemark_controller::{Image, MirrorPhase, mirror_facts::FactChange};
use tidemark_mirror_core::kafka::Limit;
use tidemark_protocol::{
    Failure, TimestampMs, TopicPartition, findings::Findings, messages::ChangeMirrorResponse,
};

use crate::{
    Mirrors,
    client::{Client, copied_partitions},
    progress::FINDINGS_MAX,
    promote::{chosen, require_matches},
    some_of,
};

/// The warnings about one partition. Each begins with its name.
pub(super) fn describe(name: &str, found: Findings) -> impl Iterator<Item = String> + use<> {
    let missed = found.missed.map(|(from, to)| {
        format!(
            "{name}: the source deleted offsets {from} to {}, or some of them, before they were copied",
            to.saturating_sub(1)
        )
    });
    let unverified = found.unverified_at.map(|offset| {
        format!(
            "{name}: unverified, because offset {offset}, the last one copied before an interruption, \
             could not be compared with the source; run `tidemark mirror verify`"
        )
    });
    let unchecked = found.has_unchecked_keys().then(|| {
        format!("{name}: it may have keys that the source has deleted, until the mirror has compared them")
    });
    missed.into_iter().chain(unverified).chain(unchecked)
}

fn of_partition(
    image: &Image,
    id: TopicPartition,
    found: Findings,
) -> impl Iterator<Item = String> {
    let topic = image.topic_by_id(id.topic_id).map_or("", |topic| &topic.name);
    describe(&format!("{topic}/{}", id.partition), found)
}

/// For how many seconds the source's schemas have been unread, unless an operator has accepted that.
pub(super) fn unread_seconds(image: &Image, mirror: &str, now_ms: TimestampMs) -> Option<u64> {
    let unread = image.unread_schemas(mirror).filter(|it| !it.is_accepted)?;
    Some((now_ms.saturating_sub(unread.since_ms) / 1000).try_into().unwrap_or(0))
}

fn of_schemas(image: &Image, mirror: &str) -> Option<String> {
    image.unread_schemas(mirror).filter(|it| !it.is_accepted).map(|_| {
        "the mirror cannot read the source's schemas, so records may arrive without theirs; if the \
         source assigns over 500,000 ids meanwhile, an id that is assigned here can get two meanings"
            .to_owned()
    })
}

/// The warnings about the findings in the metadata.
pub(super) fn stored(image: &Image, mirror: &str) -> Vec<String> {
    let partitions = image.findings_of_mirror(mirror);
    let mut partitions = partitions.flat_map(|(id, found)| of_partition(image, id, found));
    let mut warnings: Vec<_> = of_schemas(image, mirror).into_iter().collect();
    // The others' warnings need room too.
    warnings.extend(partitions.by_ref().take(FINDINGS_MAX / 2));
    if partitions.next().is_some() {
        let names = image.findings_of_mirror(mirror).filter_map(|(id, _)| {
            Some(format!("{}/{}", image.topic_by_id(id.topic_id)?.name, id.partition))
        });
        warnings.push(format!("not all findings are shown; they are in {}", some_of(names)));
    }
    warnings
}

/// Forgets the findings that do not end by themselves. The warnings of the response name them.
pub(crate) async fn accept(
    mirrors: &Mirrors,
    name: &str,
    patterns: &[String],
) -> Result<ChangeMirrorResponse, Failure> {
    let (image, mut response) = (mirrors.node.image(), ChangeMirrorResponse::default());
    response.cluster_id.clone_from(&image.require_mirror(name)?.cluster_id);
    require_matches(&image, name, patterns)?;
    let ids: Vec<_> = chosen(&image, name, patterns).iter().map(|(topic, _)| topic.id).collect();
    response.warnings.extend(of_schemas(&image, name).filter(|_| patterns.is_empty()));
    let accepted = image.findings_of_mirror(name).filter(|(id, _)| ids.contains(&id.topic_id));
    let accepted = accepted.flat_map(|(id, found)| {
        of_partition(&image, id, Findings { unchecked_to: None, suspect_to: None, ..found })
    });
    response.warnings.extend(accepted.take(1_000));
    let topics = (!patterns.is_empty()).then_some(ids);
    mirrors.store(FactChange::Accept { mirror: name.to_owned(), topics }).await?;
    Ok(response)
}

/// Names the promoted topics that have grown at the source, as they do if a producer was forgotten there.
pub(super) async fn written_after_promotion(
    mirrors: &Mirrors,
    name: &str,
    client: &mut Client,
) -> Option<String> {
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
        let copied = image.promoted_at(*id).map(|it| it.offset.saturating_sub(1));
        ends[id].as_ref().ok().zip(copied).is_some_and(|(end, copied)| *end > copied)
    });
    let grown: Vec<_> = grown.map(|(id, _, it)| format!("{}/{}", it.topic, id.partition)).collect();
    (!grown.is_empty()).then(|| {
        format!(
            "the source has records of {} that were not copied before the promotion; stop any producer \
             that still writes there",
            some_of(grown)
        )
    })
}
