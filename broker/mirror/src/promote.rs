//! Makes a mirror's topics writable: after checking that nothing is left at the source, or by force.
//! A dry run takes the same steps, up to the first that cannot be undone.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join;
use tidemark_controller::{
    AccessChange, ChangeMirror, Fences, Image, MirrorPhase, MirroredTopic, Reverted, Topic,
    mirror_facts::FactChange, names::quote,
};
use tidemark_mirror_core::{
    drain::{self, SourceLog},
    kafka::{Limit, Wanted},
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TimestampMs, TopicId, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{ChangeMirrorResponse, PromotionOptions, RestoredWrites},
    wildcard,
};
use tokio::time::{sleep, timeout};

use crate::{
    Mirrors, access,
    client::{Client, Origin, copied_partitions, source_of},
    inventory::{self, LeftBehind},
    leaders::Assumed,
    offsets::{self, Reading, removed},
    progress::{FINDINGS_MAX, Gathered, gather, halted, recheck, stopped, summary},
    some_of, standby, stored,
    supervisor::{Findings, own_epoch},
    topics,
};

/// How long the source must have had no new record and no new offset.
const QUIET: Duration = Duration::from_secs(1);
/// How long the response waits for the list of what the source keeps.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(5);
const LOST_TRANSACTIONS: &str = "the last transactions may be lost, so restore Flink jobs with an \
                                 exactly-once sink from a checkpoint that is older than the lag";

type Partitions = Vec<(TopicPartition, i32, Wanted)>;
type Ends = BTreeMap<TopicPartition, Result<Offset, String>>;

/// Begins the audit event of a change of the ACLs in this image.
pub(crate) type AuditChange<'a> = &'a (dyn Fn(&Image, &AccessChange) -> EndAudit + Sync);
/// Ends it, with the failure if there was one.
pub(crate) type EndAudit = Box<dyn FnOnce(Option<&Failure>) + Send>;

struct Promotion<'a> {
    mirrors: &'a Mirrors,
    name: &'a str,
    options: &'a PromotionOptions,
    audit: AuditChange<'a>,
    response: ChangeMirrorResponse,
}

/// The state of a source that is quiet and copied.
struct Drained {
    partitions: Partitions,
    ends: Ends,
    /// The topics that it has deleted.
    deleted: BTreeSet<Arc<str>>,
}

/// Fails unless each pattern matches a topic of the mirror, promoted or not.
pub(super) fn require_matches(
    image: &Image,
    name: &str,
    patterns: &[String],
) -> Result<(), Failure> {
    let is_own =
        |topic: &&Arc<Topic>| image.mirror_state(topic.id).is_some_and(|it| it.mirror == name);
    let names = |pattern: &&String| {
        image.topics().filter(is_own).any(|it| wildcard::matches(pattern, &it.name))
    };
    let Some(pattern) = patterns.iter().find(|pattern| !names(pattern)) else { return Ok(()) };
    let message = format!("no topic of mirror {name} matches {pattern:?}");
    Err(Failure::new(ErrorCode::UnknownTopicOrPartition, message))
}

/// The mirror's copies that match a pattern, or all without any.
pub(super) fn chosen<'i>(
    image: &'i Image,
    name: &str,
    patterns: &[String],
) -> Vec<(&'i Arc<Topic>, &'i MirroredTopic)> {
    let is_named = |topic: &Topic| {
        patterns.is_empty() || patterns.iter().any(|it| wildcard::matches(it, &topic.name))
    };
    let copies = image.topics().filter_map(|topic| Some((topic, image.mirrored(topic.id)?)));
    copies.filter(|(topic, state)| state.mirror == name && is_named(topic)).collect()
}

pub(crate) async fn promote(
    mirrors: &Mirrors,
    name: &str,
    options: &PromotionOptions,
    audit: AuditChange<'_>,
) -> Result<ChangeMirrorResponse, Failure> {
    let PromotionOptions { topics: ref patterns, force, dry_run: is_dry, .. } = *options;
    let image = mirrors.node.image();
    let mirror = image.require_mirror(name)?;
    require_matches(&image, name, patterns)?;
    let mut promotion =
        Promotion { mirrors, name, options, audit, response: ChangeMirrorResponse::default() };
    promotion.response.cluster_id.clone_from(&mirror.cluster_id);
    let mut client = mirrors.client(name, Origin::of(mirror));
    let mut drained = None;
    if !force && !mirror.is_ending {
        let epoch = own_epoch(mirrors, &image, name).ok_or_else(|| {
            Failure::new(
                ErrorCode::NotCoordinator,
                format!("another broker supervises mirror {name}"),
            )
        })?;
        match Box::pin(promotion.drain(&mut client, epoch)).await {
            Ok(state) => drained = Some(state),
            Err(mut blockers) => {
                blockers.truncate(FINDINGS_MAX);
                promotion.response.blockers = blockers;
                if !is_dry {
                    return Ok(promotion.response);
                }
            }
        }
    }
    if force && !mirror.is_ending {
        promotion.response.add_notes([standby::abandon(mirrors, is_dry).await?]);
    }
    promotion.open(drained.as_ref()).await?;
    if !is_dry && !promotion.response.blockers.is_empty() {
        return Ok(promotion.response);
    }
    if let Some(Drained { partitions, ends, .. }) = drained.as_ref().filter(|_| !is_dry) {
        promotion.look_back(&mut client, partitions, ends).await;
    }
    let mut left_behind = None;
    // The client has metadata only if the source has responded.
    if !client.cluster.id.is_empty() && !force {
        let inspecting = inventory::left_behind(&mut client, &image, &mirror.config);
        left_behind = timeout(INVENTORY_TIMEOUT, inspecting).await.ok();
        if patterns.is_empty() {
            let sizes = timeout(INVENTORY_TIMEOUT, stored::sizes(&mut client)).await;
            let sizes = sizes.ok().and_then(Result::ok).unwrap_or_default();
            let hidden = stored::hidden(&mut client, &mirror.config, &sizes);
            promotion.response.warnings.extend(hidden);
        }
    }
    let left_behind = left_behind.unwrap_or_else(|| LeftBehind::uninspected(&mirror.config));
    let (mut response, mut seen) = (promotion.response, BTreeSet::new());
    left_behind.add_to(&mut response);
    response.warnings.retain(|warning| seen.insert(warning.clone()));
    response.topics.truncate(REQUEST_PARTITIONS_MAX);
    Ok(response)
}

impl<'a> Promotion<'a> {
    /// The users whose writes the operator wants restored.
    fn writers(&self) -> &'a [String] {
        match &self.options.restored_writes {
            RestoredWrites::Users(users) => users,
            _ => &[],
        }
    }

    /// Takes the warnings of a final round. Returns the blockers.
    fn take(&mut self, Findings { mut problems, warnings, local_access }: Findings) -> Vec<String> {
        self.response.warnings.extend(warnings);
        if self.options.refuses_local_access {
            self.response.warnings.retain(|it| !local_access.contains(it));
            problems.extend(local_access);
        } else {
            self.response.warnings.extend(local_access);
        }
        problems
    }

    /// Copies topics, settings and ACLs once more. Returns the blockers.
    async fn follow(&mut self, client: &mut Client) -> Result<Vec<String>, String> {
        client.refresh().await?;
        let mut findings = topics::follow(self.mirrors, self.name, client, false).await?;
        let image = self.mirrors.node.image();
        let chosen = chosen(&image, self.name, &self.options.topics);
        let topics = chosen.iter().map(|(topic, _)| &*topic.name).collect();
        let writers = access::Writers { users: self.writers(), topics };
        let surprises =
            access::copy(self.mirrors, self.name, client, &writers, &mut findings).await?;
        findings.warnings.extend(surprises);
        if !self.options.topics.is_empty() {
            // They may be about other topics.
            findings.warnings.append(&mut findings.problems);
        }
        Ok(self.take(findings))
    }

    /// Stores the final offsets, or says why the source is not drained.
    async fn drain(&mut self, client: &mut Client, epoch: u32) -> Result<Drained, Vec<String>> {
        let (mirrors, name) = (self.mirrors, self.name);
        let one = |problem| vec![problem];
        let mut blockers = self.follow(client).await.map_err(one)?;
        let (image, cluster) = (mirrors.node.image(), Arc::clone(&client.cluster));
        let config = &image.require_mirror(name).map_err(|it| one(it.message))?.config;
        let groups = &config.groups;
        let deleted = topics::absent(client, &image, name).await.map_err(one)?.deleted;
        let mut chosen = chosen(&image, name, &self.options.topics);
        chosen.retain(|(topic, state)| {
            state.phase == MirrorPhase::Copying && !deleted.contains(&topic.name)
        });
        blockers.extend(halted(&image, name, chosen.iter().map(|(topic, _)| *topic)));
        let is_alike = |(topic, state): (&Arc<Topic>, _)| {
            source_of(&cluster, topic, state)
                .is_some_and(|it| it.partitions.len() == topic.partitions.len())
        };
        let unlike: Vec<_> =
            chosen.iter().filter(|it| !is_alike(**it)).map(|it| &it.0.name).collect();
        if !unlike.is_empty() {
            blockers.push(format!(
                "the source has replaced {}, or does not describe it; promote those with --force",
                some_of(unlike)
            ));
        }
        let names = chosen.iter().map(|(topic, _)| Arc::clone(&topic.name)).collect();
        let partitions = copied_partitions(&image, &cluster, chosen);
        let starts = client.limits(&partitions, Limit::Start).await.map_err(one)?;
        let ends = client.limits(&partitions, Limit::HighWatermark).await.map_err(one)?;
        let before = offsets::read(mirrors, client, &partitions, groups, true).await;
        let before = before.map_err(one)?;
        if blockers.is_empty() || self.options.dry_run {
            // Equal ends do not show that a topic without an id is still the one that was copied.
            join(sleep(QUIET), recheck(mirrors, name, ends.keys().copied().collect())).await;
        }
        let reading = offsets::read(mirrors, client, &partitions, groups, true).await;
        let mut reading = reading.map_err(one)?;
        let later = client.limits(&partitions, Limit::HighWatermark).await.map_err(one)?;
        let wanted = partitions.iter().map(|(.., wanted)| wanted).collect();
        let (origin, former) = (&client.origin, &client.seen_addresses());
        let assumed = Assumed { origin, cluster: &cluster, partitions: wanted, former };
        blockers.extend(assumed.confirm(&mirrors.node).await.err());
        match client.confirm_controller().await {
            Ok(warning) => self.response.warnings.extend(warning),
            Err(blocker) => blockers.push(blocker),
        }
        let gathered = gather(mirrors, name).await;
        blockers.extend(undrained(&partitions, &starts, &ends, &later, &gathered));
        self.response.warnings.extend(shorter(&partitions, &starts, &gathered));
        blockers.extend(still_committing(&before, &reading));
        blockers.extend_from_slice(&reading.problems);
        if reading.problems.is_empty() {
            let copied = &gathered.partitions;
            let unread = removed::find(mirrors, name, client, &mut reading, &partitions, copied);
            blockers.extend(unread.await.map_err(one)?);
        }
        self.response.warnings.extend(reading.members_warning());
        self.response.groups = reading.groups.len().try_into().unwrap_or(u32::MAX);
        // After the records, whose schemas were registered before them.
        if blockers.is_empty() || self.options.dry_run {
            let found = Box::pin(standby::drain(mirrors, name, config, client, names)).await;
            blockers.extend(self.take(found));
        }
        if !blockers.is_empty() {
            return Err(blockers);
        }
        self.confirm_adoptions().await.map_err(one)?;
        // The next round would store them too, so a dry run may.
        let stored = offsets::store(mirrors, name, epoch, reading, &gathered.partitions);
        self.response.warnings.extend(stored.await.map_err(one)?);
        Ok(Drained { partitions, ends, deleted })
    }

    /// The chosen topics that would get back the settings from before their adoption.
    fn unconfirmed_adoptions(&self) -> Option<String> {
        let image = self.mirrors.node.image();
        let mut chosen = chosen(&image, self.name, &self.options.topics);
        chosen.retain(|(topic, _)| !image.cleanup_to_restore(topic).is_empty());
        (!chosen.is_empty()).then(|| some_of(chosen.iter().map(|(topic, _)| &topic.name)))
    }

    /// A planned promotion must leave the topics with the source's settings.
    async fn confirm_adoptions(&self) -> Result<(), String> {
        if self.unconfirmed_adoptions().is_some() {
            topics::note_completeness(self.mirrors, self.name).await;
        }
        let blocker =
            |topics| Err(format!("{topics}: not known to have caught up since its adoption"));
        self.unconfirmed_adoptions().map_or(Ok(()), blocker)
    }

    /// Describes the promotion. Unless it is a dry run, begins it and waits for its end; with `drained`,
    /// only if that has all the topics.
    async fn open(&mut self, drained: Option<&Drained>) -> Result<(), Failure> {
        let (mirrors, name, is_forced) = (self.mirrors, self.name, self.options.force);
        let gathered = gather(mirrors, name).await;
        let (image, now_ms) = (mirrors.node.image(), mirrors.node.clock.wall_ms());
        let mut chosen = chosen(&image, name, &self.options.topics);
        chosen.sort_by_key(|(topic, _)| &topic.name);
        let is_drained = |(topic, state): &(&Arc<Topic>, &MirroredTopic)| {
            let last =
                TopicPartition { topic_id: topic.id, partition: topic.partition_count() - 1 };
            state.phase != MirrorPhase::Copying
                || drained.is_none_or(|it| {
                    it.ends.contains_key(&last) || it.deleted.contains(&topic.name)
                })
        };
        if !chosen.iter().all(is_drained) {
            return Err(Failure::new(
                ErrorCode::NotReady,
                "the source has new topics or partitions",
            ));
        }
        let names: BTreeSet<_> = chosen.iter().map(|(topic, _)| &*topic.name).collect();
        self.response.topics =
            chosen.iter().map(|(topic, _)| summary(&image, topic, &gathered)).collect();
        let copying = chosen.iter().filter(|(_, state)| state.phase == MirrorPhase::Copying);
        let fences =
            self.describe_fences(&image, &copying.map(|(it, _)| &*it.name).collect(), now_ms);
        let undone = self.unconfirmed_adoptions().filter(|_| is_forced);
        let warnings = &mut self.response.warnings;
        warnings.extend(undone.map(|topics| {
            format!(
                "{topics}: the retention and cleanup policy from before the adoption apply again"
            )
        }));
        // Those about a partition, such as offsets that the source deleted before they were copied. A
        // planned promotion has newer findings about everything else.
        let concerns = |warning: &String| {
            let topic = warning.split_once('/').and_then(|(topic, _)| image.topic(topic));
            topic.map_or(is_forced, |topic| names.contains(&*topic.name))
        };
        warnings.extend(gathered.warnings.into_iter().filter(concerns));
        if is_forced {
            let stopped = stopped(&image, chosen.iter().map(|(topic, _)| *topic));
            let problems = stopped.map(|(_, problem)| problem).chain(gathered.problems);
            warnings.extend(problems.map(|it| format!("the mirror had a problem: {it}")));
            warnings.push(LOST_TRANSACTIONS.to_owned());
        }
        if self.options.dry_run {
            return Ok(());
        }
        if self.options.restored_writes == RestoredWrites::Ask && !fences.reverted.is_empty() {
            self.response.blockers.push("the ACLs to restore are not confirmed".to_owned());
            return Ok(());
        }
        let ids: Vec<_> = chosen.iter().map(|(topic, _)| topic.id).collect();
        let is_ending = self.options.topics.is_empty();
        let events: Vec<_> = fences.changes().iter().map(|it| (self.audit)(&image, it)).collect();
        let begun = mirrors.submit(self.beginning((!is_ending).then(|| ids.clone()), now_ms)).await;
        for end in events {
            end(begun.as_ref().err());
        }
        begun?;
        let is_open = |image: &Arc<Image>| {
            ids.iter().all(|id| image.mirrored(*id).is_none())
                && !(is_ending && image.mirror(name).is_some_and(|it| it.is_ending))
        };
        // An error means that the broker is stopping, and the next supervisor goes on.
        let opened = mirrors.node.images.clone().wait_for(is_open).await.map(drop);
        opened.map_err(|_| Failure::new(ErrorCode::NotReady, "the broker is stopping"))
    }

    /// Says which of the source's restrictions of writes are reverted, and which stay.
    fn describe_fences(
        &mut self,
        image: &Image,
        topics: &BTreeSet<&str>,
        now_ms: TimestampMs,
    ) -> Fences {
        let named = self.writers();
        let reverted = match self.options.restored_writes {
            RestoredWrites::Users(_) => Reverted::Of(named),
            _ => Reverted::by_default(self.options.force),
        };
        let fences = image.restrictions(self.name, topics, reverted, now_ms);
        self.response.warnings.extend(access::describe_fences(&fences));
        let unknown =
            named.iter().filter(|user| !fences.reverted.iter().any(|it| it.user == **user));
        let unknown: Vec<_> = unknown.map(|user| quote(user)).collect();
        self.response.warnings.extend((!unknown.is_empty()).then(|| {
            format!(
                "nothing is restored for {}: in the last 24 hours, the mirror has copied no restriction that \
                 can be reverted without allowing more than their earlier writes; see `tidemark user describe`",
                some_of(unknown)
            )
        }));
        self.response.restored_acls.clone_from(&fences.reverted);
        fences
    }

    /// The change that begins the promotion.
    fn beginning(&self, topics: Option<Vec<TopicId>>, now_ms: TimestampMs) -> ChangeMirror {
        let (mirror, is_forced) = (self.name.to_owned(), self.options.force);
        match self.options.restored_writes.clone() {
            RestoredWrites::Users(users) => {
                ChangeMirror::Facts(FactChange::BeginPromotion { mirror, topics, users, now_ms })
            }
            _ => ChangeMirror::Promote { mirror, topics, is_forced, now_ms },
        }
    }

    /// Nothing keeps producers from writing to the source after the check, so this looks once more.
    async fn look_back(&mut self, client: &mut Client, partitions: &Partitions, ends: &Ends) {
        let later = client.limits(partitions, Limit::HighWatermark).await.unwrap_or_default();
        let mut added: BTreeMap<&str, Option<u64>> = BTreeMap::new();
        for (id, _, wanted) in partitions {
            let (before, after) =
                (ends[id].as_ref().ok(), later.get(id).and_then(|it| it.as_ref().ok()));
            let more = before.zip(after).map(|(before, after)| after.saturating_sub(*before));
            let sum = added.entry(&wanted.topic).or_insert(Some(0));
            *sum = sum.zip(more).map(|(sum, more)| sum.saturating_add(more));
        }
        for topic in &mut self.response.topics {
            topic.lag_records = added.get(topic.name.as_str()).copied().unwrap_or(Some(0));
            topic.lag_ms = 0;
        }
    }
}

/// Why the copy does not have what the source has, given its log starts and two readings of its ends.
fn undrained(
    partitions: &Partitions,
    starts: &Ends,
    ends: &Ends,
    later: &Ends,
    gathered: &Gathered,
) -> Vec<String> {
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (id, _, wanted) in partitions {
        let is_of_platform = topics::is_of_platform(&wanted.topic);
        let source =
            SourceLog { start: &starts[id], end: &ends[id], later_end: &later[id], is_of_platform };
        let Some(reason) = drain::obstacle(source, gathered.partitions.get(id)) else { continue };
        by_reason.entry(reason).or_default().push(format!("{}/{}", wanted.topic, id.partition));
    }
    let causes = if by_reason.is_empty() { &[][..] } else { &gathered.problems };
    let reasons = by_reason.into_iter().map(|(why, names)| format!("{}: {why}", some_of(names)));
    reasons.chain(causes.iter().cloned()).collect()
}

/// Names the partitions that begin later than the source's, as adopted ones can.
fn shorter(partitions: &Partitions, starts: &Ends, gathered: &Gathered) -> Option<String> {
    let describe = |(id, _, wanted): &(TopicPartition, i32, Wanted)| {
        let (theirs, ours) = (*starts[id].as_ref().ok()?, gathered.partitions.get(id)?.log_start?);
        (theirs < ours).then(|| format!("{}/{} below offset {ours}", wanted.topic, id.partition))
    };
    let names: Vec<_> = partitions.iter().filter_map(describe).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the source still has records that were deleted here: {}; `tidemark mirror resync` \
             copies them again",
            some_of(names)
        )
    })
}

/// Names the groups whose offsets differ between two readings.
fn still_committing(
    before: &Reading<TopicPartition>,
    later: &Reading<TopicPartition>,
) -> Option<String> {
    let offsets_of =
        |offsets: &Vec<(TopicPartition, _)>| offsets.iter().cloned().collect::<BTreeMap<_, _>>();
    let moving = later.groups.iter().filter(|(group, offsets)| {
        before.groups.get(*group).map(offsets_of) != Some(offsets_of(offsets))
    });
    let moving: Vec<_> = moving.map(|(group, _)| format!("{group:?}")).collect();
    let groups = (!moving.is_empty()).then(|| some_of(moving))?;
    Some(format!("group {groups} still commits at the source; stop its consumers"))
}
