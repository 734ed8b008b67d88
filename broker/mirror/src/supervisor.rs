//! Copies a mirror's topics, settings, group offsets, ACLs and [other state](standby), and completes its promotions.
//!
//! It runs on the coordinator of the group that has the mirror's name, so the controller's elections
//! move it, and its leader epoch fences its predecessors.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use futures_util::{StreamExt as _, stream};
use tidemark_controller::{
    ChangeMirror, Image, MirrorPhase, Topic,
    mirror_facts::{FactChange, Seal},
};
use tidemark_mirror_core::verdict::{Finding, Invocation, Kind, Verdict};
use tidemark_node::coordinators::topics::{GROUPS, partition_of};
use tidemark_protocol::{BrokerId, LeaderEpoch, TopicPartition};
use tokio::time::{Instant, sleep};

use crate::{
    Mirrors, access,
    client::{Client, Origin},
    findings, lock,
    offsets::{self, log_starts},
    pace,
    progress::gather,
    standby::{self, Part},
    topics::{self, Pass},
};

/// The pause between two rounds. It is longer if they would take more than a fifth of the time.
const ROUND_PAUSE: Duration = Duration::from_secs(2);
const ROUND_PAUSE_MAX: Duration = Duration::from_mins(1);
const PROMOTION_PAUSE: Duration = Duration::from_millis(50);
/// Changes that are submitted at the same time.
pub(super) const CHANGES_IN_FLIGHT: usize = 32;
/// A failure is reported once it has lasted this long, unlike an election at the source.
const REPORT_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Report {
    /// By the kind of round.
    pub(super) verdicts: BTreeMap<&'static str, Verdict>,
    /// When the stored group offsets were read.
    pub(super) offsets_read_at: Option<Instant>,
    /// When the stored progress of share groups was read.
    pub(super) queues_read_at: Option<Instant>,
    pub(super) offsets_wait: offsets::Wait,
}

/// The broker that supervises a mirror, and its epoch.
pub(super) fn supervisor(image: &Image, name: &str) -> Option<(BrokerId, LeaderEpoch)> {
    let topic = image.topic(GROUPS)?;
    let partition = topic.partition(partition_of(topic, name))?;
    Some((partition.leader?, partition.leader_epoch))
}

/// The epoch in which this run of this broker is the supervisor.
pub(super) fn own_epoch(mirrors: &Mirrors, image: &Image, name: &str) -> Option<LeaderEpoch> {
    let node = &mirrors.node;
    let (broker, epoch) = supervisor(image, name)?;
    (broker == node.id && image.is_registered(node.id, node.incarnation)).then_some(epoch)
}

pub(crate) async fn run(mirrors: &Mirrors, name: &str) {
    let mut images = mirrors.node.images.clone();
    loop {
        let Ok(image) =
            images.wait_for(|it| own_epoch(mirrors, it, name).is_some()).await.map(|it| it.clone())
        else {
            return;
        };
        let (Some(epoch), origin) =
            (own_epoch(mirrors, &image, name), image.mirror(name).map(Origin::of))
        else {
            return;
        };
        drop(image);
        let Some(origin) = origin else { return };
        let is_over = |image: &std::sync::Arc<Image>| {
            own_epoch(mirrors, image, name) != Some(epoch)
                || image.mirror(name).map(Origin::of).as_ref() != Some(&origin)
        };
        let ended = async { drop(images.wait_for(is_over).await) };
        tokio::select! {
            biased;
            () = ended => {}
            never = complete_promotions(mirrors, name, epoch) => match never {},
            never = repeat(mirrors, name, &origin, Task::Topics) => match never {},
            never = repeat(mirrors, name, &origin, Task::Offsets(epoch)) => match never {},
            never = repeat(mirrors, name, &origin, Task::Standby(Part::Definitions)) => match never {},
            never = repeat(mirrors, name, &origin, Task::Standby(Part::Queues)) => match never {},
        }
        *lock(&mirrors.state(name).report) = Report::default();
        mirrors.state(name).standby.forget();
    }
}

#[derive(Clone, Copy)]
enum Task {
    Topics,
    Offsets(LeaderEpoch),
    Standby(Part),
}

async fn repeat(mirrors: &Mirrors, name: &str, origin: &Origin, task: Task) -> Infallible {
    let mut client = mirrors.client(name, origin.clone()).paced();
    let mut failing_since = None;
    // A forced promotion must still report these when the source is gone.
    let mut last = Vec::new();
    let label = match task {
        Task::Topics => "topics",
        Task::Offsets(_) => "offsets",
        Task::Standby(Part::Definitions) => "schemas",
        Task::Standby(Part::Queues) => "queues",
    };
    loop {
        let began = Instant::now();
        let outcome = Box::pin(round(mirrors, name, &mut client, task)).await;
        let state = mirrors.state(name);
        // Waiting for a silent broker or for records costs the source nothing.
        let mut took = began.elapsed().saturating_sub(client.take_silence());
        if matches!(task, Task::Offsets(_)) {
            took = took.saturating_sub(lock(&state.report).offsets_wait.took);
        }
        failing_since = outcome.is_err().then(|| failing_since.unwrap_or(began));
        let pause = if outcome.is_ok() {
            (4 * took).clamp(ROUND_PAUSE, ROUND_PAUSE_MAX)
        } else {
            ROUND_PAUSE
        };
        let findings = match outcome {
            Ok(findings) => {
                last.clone_from(&findings);
                Some(findings)
            }
            Err(_) if failing_since.is_some_and(|since| since.elapsed() < REPORT_AFTER) => None,
            Err(problem) => Some([&[Kind::Unavailable.of_mirror(problem)], &last[..]].concat()),
        };
        if let Some(findings) = findings {
            let verdict = Invocation::STATUS.judge(&findings);
            let before = lock(&state.report).verdicts.insert(label, verdict.clone());
            let known = before.unwrap_or_default().blockers;
            for problem in verdict.blockers.iter().filter(|it| !known.contains(it)) {
                tracing::warn!(mirror = name, "{problem}");
            }
        }
        pace::rest(&mut client, &state, pause).await;
    }
}

async fn round(
    mirrors: &Mirrors,
    name: &str,
    client: &mut Client,
    task: Task,
) -> Result<Vec<Finding>, String> {
    if mirrors.node.image().mirror(name).is_none_or(|mirror| mirror.is_ending) {
        return Ok(Vec::new());
    }
    if let Task::Offsets(epoch) = task {
        client.refresh().await?;
        return offsets::copy(mirrors, name, client, epoch).await;
    }
    if let Task::Standby(part) = task {
        client.refresh().await?;
        return standby::follow(mirrors, name, client, part).await;
    }
    topics::note_completeness(mirrors, name).await;
    client.refresh().await?;
    let mut findings = topics::follow(mirrors, name, client, Pass::Follow).await?;
    findings.extend(access::follow(mirrors, name, client).await?);
    // The rest only reports, and can fail because of a single broker.
    let absent = topics::absent(client, &mirrors.node.image(), name).await?;
    findings.extend(topics::describe_absent(&absent, name));
    findings.extend(client.watch_controller().await?);
    findings.extend(findings::written_after_promotion(mirrors, name, client).await);
    Ok(findings)
}

/// Opens each topic whose leaders have all committed their barriers. It needs no source.
async fn complete_promotions(mirrors: &Mirrors, name: &str, epoch: LeaderEpoch) -> Infallible {
    let mut images = mirrors.node.images.clone();
    loop {
        let image = images.borrow_and_update().clone();
        let mut topics = image.topics_of_mirror(name).peekable();
        if topics.peek().is_none() && image.mirror(name).is_some_and(|mirror| mirror.is_ending) {
            // The next pass tries again.
            drop(mirrors.submit(ChangeMirror::Finish { mirror: name.to_owned() }).await);
        } else {
            let promoting: Vec<_> =
                topics.filter(|(_, state)| state.phase == MirrorPhase::Promoting).collect();
            if promoting.is_empty() && images.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
            let progress = if promoting.is_empty() {
                BTreeMap::new()
            } else {
                gather(mirrors, name).await.partitions
            };
            let seals_of = |topic: &Topic| {
                let seal = |partition| {
                    let it = progress.get(&TopicPartition { topic_id: topic.id, partition })?;
                    let seal = Seal { leader_epoch: it.leader_epoch, end: it.high_watermark };
                    it.is_sealed.then_some(seal)
                };
                Some((topic.id, (0..topic.partition_count()).map(seal).collect::<Option<_>>()?))
            };
            let mut sealed: BTreeMap<_, Vec<_>> =
                promoting.iter().filter_map(|(topic, _)| seals_of(topic)).collect();
            let starts = log_starts::of(&progress, |topic| sealed.contains_key(&topic));
            if let Err(failure) = log_starts::raise(mirrors, name, epoch, &starts).await {
                tracing::debug!(
                    mirror = name,
                    "cannot raise offsets to the log starts yet: {failure}"
                );
                for id in starts.keys() {
                    sealed.remove(&id.topic_id);
                }
            }
            let changes = sealed.into_iter().map(|(topic, seals)| {
                ChangeMirror::Facts(FactChange::EndPromotion { topic, seals })
            });
            let submitted = stream::iter(changes).map(|change| mirrors.submit(change));
            submitted.buffer_unordered(CHANGES_IN_FLIGHT).for_each(async |_| ()).await;
        }
        sleep(PROMOTION_PAUSE).await;
    }
}
