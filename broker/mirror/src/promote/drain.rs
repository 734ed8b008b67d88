//! Finds out whether the source of a planned promotion is quiet and copied, and copies its final state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join;
use tidemark_controller::{Image, MirrorPhase, mirror_facts::Clearance};
use tidemark_mirror_core::{
    drain::{self, SourceLog},
    kafka::{Limit, Wanted},
    verdict::{Finding, Kind},
};
use tidemark_protocol::{LeaderEpoch, TopicPartition, messages::MirrorWaiver};
use tokio::time::sleep;

use super::{Ends, Partitions, Promotion, SourceLogs, chosen};
use crate::{
    access::{self, Purpose, Writers},
    check::promoted_at_source,
    client::{Client, copied_partitions, source_of},
    findings,
    leaders::Assumed,
    offsets::{self, Reading, removed},
    progress::{Gathered, gather, recheck},
    some_of,
    standby::{self, Scope},
    topics::{self, Absence, Pass},
};

/// How long the source must have had no new record and no new offset.
const QUIET: Duration = Duration::from_secs(1);

impl Promotion<'_> {
    /// Unless it is a dry run or has found a blocker, it stores the source's final state. Fails if the source
    /// does not respond.
    pub(super) async fn drain(
        &mut self,
        client: &mut Client,
        epoch: LeaderEpoch,
    ) -> Result<SourceLogs, String> {
        let mirrors = self.mirrors;
        let name = self.name;
        let config = self.config;
        client.refresh().await?;
        let is_adopted = self.is_adopted(client).await?;
        if !is_adopted {
            // In a migration, users and ACLs are meant to be created here.
            self.waivers.push(MirrorWaiver::LocalAccess);
        }
        Box::pin(self.follow(client, is_adopted)).await?;
        let image = mirrors.node.image();
        let cluster = Arc::clone(&client.cluster);
        let absent = topics::absent(client, &image, name).await?;
        self.findings.extend(topics::describe_absent(&absent, name));
        self.findings.extend(findings::halted(&image, name));
        let mut chosen = chosen(&image, name, &self.options.topics);
        chosen.retain(|(topic, state)| {
            state.phase == MirrorPhase::Copying && !absent.contains_key(&topic.name)
        });
        for (topic, state) in &chosen {
            let partitions = source_of(&cluster, topic, state).map(|it| it.partitions.len());
            self.findings.extend(unlike(&topic.name, topic.partitions.len(), partitions));
        }
        let topics = chosen.iter().map(|(topic, _)| Arc::clone(&topic.name)).collect();
        let partitions = copied_partitions(&image, &cluster, chosen);
        let (ends, reading, gathered) = Box::pin(self.compare(client, &partitions)).await?;
        // Schemas are copied after the records, because a record's schema is registered before the
        // record is written.
        let scope = Scope { name, config, topics, is_adopted };
        let verdict = self.verdict();
        // Waiting does not help if a conflict of schema ids holds the last records back.
        let is_held = verdict.is_blocked() && image.id_guard(name).clearance == Clearance::Withheld;
        if self.options.dry_run || verdict.needs_operator || is_held {
            self.findings.extend(Box::pin(standby::preview(mirrors, scope, client)).await);
        } else if !verdict.is_blocked() {
            self.findings.extend(Box::pin(standby::drain(mirrors, scope, client)).await);
            self.confirm_adoptions().await;
        }
        if self.options.dry_run {
            self.findings.extend(offsets::preview(mirrors, name, reading, &partitions).await?);
        } else if !self.verdict().is_blocked() {
            let storing = offsets::store(mirrors, name, epoch, reading, &gathered.partitions);
            self.findings.extend(storing.await?);
        }
        let deleted = absent.into_iter().filter(|(_, it)| *it == Absence::Deleted);
        Ok(SourceLogs { partitions, ends, deleted: deleted.map(|(name, _)| name).collect() })
    }

    /// Whether this cluster has served the topics before, so that it may have rights that the source has
    /// revoked since. A `resync` erases that here, but not the source's promotion.
    async fn is_adopted(&self, client: &mut Client) -> Result<bool, String> {
        let image = self.mirrors.node.image();
        let own_id = &self.mirrors.node.cluster_id;
        let copies: Vec<_> = image.topics_of_mirror(self.name).map(|(topic, _)| topic).collect();
        if self.options.is_fail_back || copies.iter().any(|it| image.is_adopted(it.id)) {
            return Ok(true);
        }
        let promoted = promoted_at_source(client).await?;
        Ok(copies.iter().any(|it| promoted.get(&*it.name).is_some_and(|it| it.source == *own_id)))
    }

    /// Copies topics, settings and ACLs once more.
    async fn follow(&mut self, client: &mut Client, is_adopted: bool) -> Result<(), String> {
        let mirrors = self.mirrors;
        let mirror = self.name;
        let config = self.config;
        let pass = if self.options.dry_run { Pass::Preview } else { Pass::Follow };
        self.findings.extend(topics::follow(mirrors, mirror, client, pass).await?);
        let image = mirrors.node.image();
        let chosen = chosen(&image, mirror, &self.options.topics);
        let topics = chosen.iter().map(|(topic, _)| &*topic.name).collect();
        let writers = Writers { users: self.options.restored_writes.users(), topics };
        let purpose = Purpose { mirror, config, writers, is_adopted, is_command: true };
        let mut inspection = access::inspect(client, &image, &purpose).await?;
        self.findings.append(&mut inspection.findings);
        if self.options.dry_run {
            self.unstored_access = inspection;
            return Ok(());
        }
        inspection.store(mirrors, client).await
    }

    /// Reads the source's ends and offsets twice, and compares them with the copy.
    async fn compare(
        &mut self,
        client: &mut Client,
        partitions: &Partitions,
    ) -> Result<(Ends, Reading<TopicPartition>, Gathered), String> {
        let mirrors = self.mirrors;
        let name = self.name;
        let groups = &self.config.groups;
        let cluster = Arc::clone(&client.cluster);
        let starts = client.limits(partitions, Limit::Start).await?;
        let ends = client.limits(partitions, Limit::HighWatermark).await?;
        let before = offsets::read(mirrors, client, partitions, groups, true).await?;
        if self.options.dry_run || !self.verdict().is_blocked() {
            // Equal ends do not show that a topic without an id is still the one that was copied.
            join(sleep(QUIET), recheck(mirrors, name, ends.keys().copied().collect())).await;
        }
        let mut reading = offsets::read(mirrors, client, partitions, groups, true).await?;
        let later = client.limits(partitions, Limit::HighWatermark).await?;
        let wanted = partitions.iter().map(|(.., wanted)| wanted).collect();
        let origin = &client.origin;
        let former = &client.seen_addresses();
        let assumed = Assumed { origin, cluster: &cluster, partitions: wanted, former };
        let outdated = assumed.confirm(&mirrors.node).await.err();
        self.findings.extend(outdated.map(|why| Kind::Unavailable.of_mirror(why)));
        self.findings.extend(client.confirm_controller().await);
        let gathered = gather(mirrors, name).await;
        self.findings.extend(undrained(partitions, &starts, &ends, &later, &gathered));
        self.findings.extend(shorter(partitions, &starts, &gathered));
        self.findings.extend(still_committing(&before, &reading));
        self.findings.extend_from_slice(&reading.problems);
        if reading.problems.is_empty() {
            let copied = &gathered.partitions;
            let unread = removed::find(mirrors, name, client, &mut reading, partitions, copied);
            self.findings.extend(unread.await?.map(|why| Kind::Behind.of_mirror(why)));
        }
        self.findings.extend(reading.members_warning());
        self.response.groups = reading.groups.len().try_into().unwrap_or(u32::MAX);
        Ok((ends, reading, gathered))
    }

    /// A planned promotion must leave the topics with the source's settings.
    async fn confirm_adoptions(&mut self) {
        let unconfirmed = |image: &Image| -> BTreeSet<_> {
            let chosen = chosen(image, self.name, &self.options.topics).into_iter();
            let restored = chosen.filter(|(topic, _)| !image.cleanup_to_restore(topic).is_empty());
            restored.map(|(topic, _)| Arc::clone(&topic.name)).collect()
        };
        if !unconfirmed(&self.mirrors.node.image()).is_empty() {
            topics::note_completeness(self.mirrors, self.name).await;
        }
        for topic in unconfirmed(&self.mirrors.node.image()) {
            let text = "not known to have caught up since its adoption";
            self.findings.push(Kind::Behind.of_topic(&topic, text));
        }
    }
}

/// `theirs` is `None` if the source has another topic of this name.
fn unlike(topic: &str, partitions: usize, theirs: Option<usize>) -> Option<Finding> {
    match theirs {
        None => Some(
            Kind::Stopped
                .of_topic(topic, "the source has replaced it; keep the copy with --force --topics"),
        ),
        Some(theirs) if theirs == partitions => None,
        Some(_) => Some(Kind::Behind.of_topic(topic, "has other partitions at the source")),
    }
}

/// Why the copy does not have what the source has, given its log starts and two readings of its ends.
fn undrained(
    partitions: &Partitions,
    starts: &Ends,
    ends: &Ends,
    later: &Ends,
    gathered: &Gathered,
) -> Vec<Finding> {
    let obstacle = |(id, _, wanted): &(TopicPartition, i32, Wanted)| {
        let is_of_platform = topics::is_of_platform(&wanted.topic);
        let source =
            SourceLog { start: &starts[id], end: &ends[id], later_end: &later[id], is_of_platform };
        let reason = drain::obstacle(source, gathered.partitions.get(id))?;
        Some(Kind::Behind.of_partition(&wanted.topic, id.partition, reason))
    };
    let mut findings: Vec<_> = partitions.iter().filter_map(obstacle).collect();
    if !findings.is_empty() {
        // A problem that a leader has reported may be the cause.
        let problems = gathered.problems.iter().map(|it| format!("the mirror has a problem: {it}"));
        findings.extend(problems.map(|text| Kind::Caveat.of_mirror(text)));
    }
    findings
}

/// Names the partitions that begin later than the source's, as adopted ones can.
fn shorter(partitions: &Partitions, starts: &Ends, gathered: &Gathered) -> Option<Finding> {
    let describe = |(id, _, wanted): &(TopicPartition, i32, Wanted)| {
        let theirs = *starts[id].as_ref().ok()?;
        let ours = gathered.partitions.get(id)?.log_start?;
        (theirs < ours).then(|| format!("{}/{} below offset {ours}", wanted.topic, id.partition))
    };
    let names: Vec<_> = partitions.iter().filter_map(describe).collect();
    (!names.is_empty()).then(|| {
        Kind::Caveat.of_mirror(format!(
            "the source still has records that were deleted here: {}; `tidemark mirror resync` \
             copies them again",
            some_of(names)
        ))
    })
}

/// Names the groups whose offsets differ between two readings.
fn still_committing(
    before: &Reading<TopicPartition>,
    later: &Reading<TopicPartition>,
) -> Option<Finding> {
    let offsets_of =
        |offsets: &Vec<(TopicPartition, _)>| offsets.iter().cloned().collect::<BTreeMap<_, _>>();
    let moving = later.groups.iter().filter(|(group, offsets)| {
        before.groups.get(*group).map(offsets_of) != Some(offsets_of(offsets))
    });
    let moving: Vec<_> = moving.map(|(group, _)| format!("{group:?}")).collect();
    let groups = (!moving.is_empty()).then(|| some_of(moving))?;
    Some(
        Kind::Behind
            .of_mirror(format!("group {groups} still commits at the source; stop its consumers")),
    )
}
