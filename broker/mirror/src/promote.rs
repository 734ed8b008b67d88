//! Makes a mirror's topics writable: after checking that nothing is left at the source, or by force.
//! A dry run finds the same, and changes nothing.

mod drain;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tidemark_controller::{
    AccessChange, ChangeMirror, Fences, Image, MirrorPhase, MirroredTopic, Topic,
    mirror_facts::FactChange,
};
use tidemark_mirror_core::{
    kafka::{Limit, Wanted},
    verdict::{Command, Finding, Invocation, Kind, Verdict},
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicId, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{ChangeMirrorResponse, MirrorConfig, MirrorWaiver, PromotionOptions},
    wildcard,
};
use tokio::time::timeout;

use crate::{
    Mirrors, access,
    client::{Client, Origin},
    findings, inventory,
    offsets::log_starts,
    progress::{Gathered, gather, summary},
    standby, stored,
    supervisor::own_epoch,
};

/// How long the response waits for the list of what the source keeps.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(5);
const LOST_TRANSACTIONS: &str = "the last transactions may be lost, so restore Flink jobs with an \
                                 exactly-once sink from a checkpoint that is older than the lag";

type Partitions = Vec<(TopicPartition, i32, Wanted)>;
type Ends = BTreeMap<TopicPartition, Result<Offset, String>>;

/// Begins the audit event of a change of the ACLs in this image.
pub(crate) type AuditChange<'a> = &'a (dyn Fn(&Image, &AccessChange) -> EndAudit + Sync);
/// Ends the audit event, with the failure if there was one.
pub(crate) type EndAudit = Box<dyn FnOnce(Option<&Failure>) + Send>;

struct Promotion<'a> {
    mirrors: &'a Mirrors,
    name: &'a str,
    config: &'a MirrorConfig,
    options: &'a PromotionOptions,
    waivers: Vec<MirrorWaiver>,
    findings: Vec<Finding>,
    /// The changes of ACLs that a dry run has not stored.
    unstored_access: access::Inspection,
    response: ChangeMirrorResponse,
}

/// What a planned promotion has read at the source.
struct SourceLogs {
    partitions: Partitions,
    ends: Ends,
    /// The topics that the source has deleted.
    deleted: BTreeSet<Arc<str>>,
}

/// What a promotion changes.
struct Plan {
    image: Arc<Image>,
    topics: Vec<TopicId>,
    fences: Fences,
    begin: FactChange,
}

/// Fails unless each pattern matches a topic of the mirror, promoted or not.
pub(super) fn require_matches(
    image: &Image,
    name: &str,
    patterns: &[String],
) -> Result<(), Failure> {
    let is_own = |topic: &&Arc<Topic>| {
        image.mirror_state(topic.id).is_some_and(|state| state.mirror == name)
    };
    let names = |pattern: &&String| {
        image.topics().filter(is_own).any(|topic| wildcard::matches(pattern, &topic.name))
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
        patterns.is_empty()
            || patterns.iter().any(|pattern| wildcard::matches(pattern, &topic.name))
    };
    let copies = image.topics().filter_map(|topic| Some((topic, image.mirrored(topic.id)?)));
    copies.filter(|(topic, state)| state.mirror == name && is_named(topic)).collect()
}

pub(crate) async fn promote(
    mirrors: &Mirrors,
    name: &str,
    options: &PromotionOptions,
    waivers: Vec<MirrorWaiver>,
    audit: AuditChange<'_>,
) -> Result<ChangeMirrorResponse, Failure> {
    let PromotionOptions { topics: ref patterns, force, dry_run: is_dry, .. } = *options;
    let image = mirrors.node.image();
    let mirror = image.require_mirror(name)?;
    require_matches(&image, name, patterns)?;
    let (findings, unstored_access, response) = Default::default();
    let config = &mirror.config;
    let mut promotion =
        Promotion { mirrors, name, config, options, waivers, findings, unstored_access, response };
    promotion.response.cluster_id.clone_from(&mirror.cluster_id);
    let mut client = mirrors.client(name, Origin::of(mirror));
    let mut logs = None;
    if force && !mirror.is_ending {
        promotion.findings.push(standby::abandon(mirrors, &mirror.cluster_id, is_dry).await?);
    } else if !mirror.is_ending {
        let epoch = own_epoch(mirrors, &image, name).ok_or_else(|| {
            let message = format!("another broker supervises mirror {name}");
            Failure::new(ErrorCode::NotCoordinator, message)
        })?;
        if !is_dry {
            standby::schema_ids::store_consent(mirrors, name, &promotion.waivers).await?;
        }
        match Box::pin(promotion.drain(&mut client, epoch)).await {
            Ok(read) => logs = Some(read),
            Err(why) => promotion.findings.push(Kind::Unavailable.of_mirror(why)),
        }
    }
    let plan = promotion.plan(logs.as_ref()).await;
    let is_blocked = promotion.verdict().is_blocked();
    if !is_dry && !is_blocked {
        promotion.carry_out(plan, audit).await?;
        if let Some(SourceLogs { partitions, ends, .. }) = &logs {
            promotion.look_back(&mut client, partitions, ends).await;
        }
    }
    if is_dry || !is_blocked {
        Box::pin(promotion.list_left_behind(&mut client, &image)).await;
    }
    promotion.verdict().write_to(&mut promotion.response);
    promotion.response.topics.truncate(REQUEST_PARTITIONS_MAX);
    Ok(promotion.response)
}

impl Promotion<'_> {
    fn verdict(&self) -> Verdict {
        let command = if self.options.force { Command::ForcedPromote } else { Command::Promote };
        let invocation =
            Invocation { command, topics: &self.options.topics, waivers: &self.waivers };
        invocation.judge(&self.findings)
    }

    /// Describes the promotion, and adds the findings that the metadata has.
    async fn plan(&mut self, logs: Option<&SourceLogs>) -> Plan {
        let mirrors = self.mirrors;
        let name = self.name;
        let options = self.options;
        let gathered = gather(mirrors, name).await;
        let image = mirrors.node.image();
        let now_ms = mirrors.node.clock.wall_ms();
        let mut chosen = chosen(&image, name, &options.topics);
        chosen.sort_by_key(|(topic, _)| &topic.name);
        self.response.topics =
            chosen.iter().map(|(topic, _)| summary(&image, topic, &gathered)).collect();
        let topics: Vec<_> = chosen.iter().map(|(topic, _)| topic.id).collect();
        // The promotion of topics in any other phase has begun, and can only be completed.
        let copying = chosen.iter().filter(|(_, state)| state.phase == MirrorPhase::Copying);
        let copying: Vec<_> = copying.map(|(topic, _)| &***topic).collect();
        if !copying.is_empty() {
            self.findings.extend(findings::halted(&image, name));
            self.findings.extend(findings::stored(&image, name));
        }
        if let Some(logs) = logs.filter(|_| !self.verdict().is_blocked()) {
            self.findings.extend(logs.unread(&copying));
        }
        let names = copying.iter().map(|it| &*it.name).collect();
        let with_access = self.unstored_access.preview(&image);
        let choice = &options.restored_writes;
        let (fences, found) = access::restrictions(&with_access, name, &names, choice, now_ms);
        self.findings.extend(found);
        if options.force {
            self.describe_forced(&image, &copying, gathered).await;
        }
        // The CLI of 0.5.0 would take these for a question, and confirm them by itself.
        if !self.verdict().is_blocked() {
            self.response.restored_acls.clone_from(&fences.reverted);
        }
        let begin = FactChange::BeginPromotion {
            mirror: name.to_owned(),
            topics: (!options.topics.is_empty()).then(|| topics.clone()),
            users: choice.users().to_vec(),
            now_ms,
        };
        Plan { image: Arc::clone(&image), topics, fences, begin }
    }

    /// A forced promotion cannot read the source, so it repeats what the mirror has last seen.
    async fn describe_forced(&mut self, image: &Image, topics: &[&Topic], gathered: Gathered) {
        let undone = topics.iter().filter(|it| !image.cleanup_to_restore(it).is_empty());
        let text = "the retention and cleanup policy from before the adoption apply again";
        self.findings.extend(undone.map(|it| Kind::Caveat.of_topic(&it.name, text)));
        let ids: BTreeSet<_> = topics.iter().map(|it| it.id).collect();
        let starts = log_starts::of(&gathered.partitions, |topic| ids.contains(&topic));
        self.findings.extend(log_starts::inspect(self.mirrors, self.name, &starts).await);
        let problems = gathered.problems.iter().map(|it| format!("the mirror had a problem: {it}"));
        let last =
            gathered.warnings.into_iter().chain(problems).chain([LOST_TRANSACTIONS.to_owned()]);
        self.findings.extend(last.map(|text| Kind::Caveat.of_mirror(text)));
    }

    /// Begins the promotion, and waits for its end.
    async fn carry_out(&self, plan: Plan, audit: AuditChange<'_>) -> Result<(), Failure> {
        let Plan { image, topics, fences, begin } = plan;
        let events: Vec<_> = fences.changes().iter().map(|it| audit(&image, it)).collect();
        let begun = self.mirrors.submit(ChangeMirror::Facts(begin)).await;
        for end in events {
            end(begun.as_ref().err());
        }
        begun?;
        let is_ending = self.options.topics.is_empty();
        let is_open = |image: &Arc<Image>| {
            topics.iter().all(|id| image.mirrored(*id).is_none())
                && !(is_ending && image.mirror(self.name).is_some_and(|mirror| mirror.is_ending))
        };
        // An error means that the broker is stopping, and the next supervisor goes on.
        let opened = self.mirrors.node.images.clone().wait_for(is_open).await.map(drop);
        opened.map_err(|_| Failure::new(ErrorCode::NotReady, "the broker is stopping"))
    }

    /// Adds what the source has and the mirror does not copy.
    async fn list_left_behind(&mut self, client: &mut Client, image: &Image) {
        let mut left_behind = None;
        // The client has metadata only if the source has responded.
        if !client.cluster.id.is_empty() && !self.options.force {
            let inspecting = inventory::left_behind(client, image, self.config);
            left_behind = timeout(INVENTORY_TIMEOUT, inspecting).await.ok();
            if self.options.topics.is_empty() {
                let sizes = timeout(INVENTORY_TIMEOUT, stored::sizes(client)).await;
                let sizes = sizes.ok().and_then(Result::ok).unwrap_or_default();
                self.findings.extend(stored::hidden(client, self.config, &sizes));
            }
        }
        match left_behind {
            Some(findings) => self.findings.extend(findings),
            None => self.findings.extend(inventory::uninspected(self.config)),
        }
    }

    /// Nothing keeps producers from writing to the source after the check, so this looks once more.
    async fn look_back(&mut self, client: &mut Client, partitions: &Partitions, ends: &Ends) {
        let later = client.limits(partitions, Limit::HighWatermark).await.unwrap_or_default();
        let mut added: BTreeMap<&str, Option<u64>> = BTreeMap::new();
        for (id, _, wanted) in partitions {
            let before = ends[id].as_ref().ok();
            let after = later.get(id).and_then(|it| it.as_ref().ok());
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

impl SourceLogs {
    /// The copies that have appeared or grown since they were read.
    fn unread(&self, copies: &[&Topic]) -> Vec<Finding> {
        let is_read = |topic: &Topic| {
            let last =
                TopicPartition { topic_id: topic.id, partition: topic.partition_count() - 1 };
            self.ends.contains_key(&last) || self.deleted.contains(&topic.name)
        };
        let unread = copies.iter().filter(|it| !is_read(it));
        unread
            .map(|topic| {
                Kind::Behind.of_topic(&topic.name, "has partitions that were not compared yet")
            })
            .collect()
    }
}
