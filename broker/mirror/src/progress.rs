//! How far mirrors have copied: on this broker, and in the whole cluster.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use tidemark_controller::{Image, MirrorPhase, Topic};
use tidemark_mirror_core::verdict::{Invocation, Verdict};
use tidemark_protocol::{
    BrokerId, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        CopyProgress, DescribeMirrorsResponse, MirrorProgressRequest, MirrorProgressResponse,
        MirrorStatus, MirrorTopic,
    },
};
use tidemark_runtime::metrics::{Scrape, ScrapeSource, table};
use tokio::time::{Instant, sleep};

use crate::{Mirrors, State, findings, lock, some_of, supervisor::supervisor};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often brokers are asked whether they have rechecked their copies, and for how long without progress.
const RECHECK_PAUSE: Duration = Duration::from_millis(100);
const RECHECK_PATIENCE: Duration = Duration::from_secs(5);
/// Most problems, and most warnings, that a broker reports of a mirror.
const FINDINGS_MAX: usize = 20;

/// What all brokers that have responded know of a mirror.
#[derive(Default)]
pub(super) struct Gathered {
    /// From their current leaders.
    pub(super) partitions: BTreeMap<TopicPartition, CopyProgress>,
    offsets_age_ms: Option<u64>,
    /// The lines of `status` about their last rounds. No command is judged by them.
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// A page of this broker's partitions. The first has its findings too.
pub(crate) fn local(mirrors: &Mirrors, request: &MirrorProgressRequest) -> MirrorProgressResponse {
    let mut response = MirrorProgressResponse::default();
    let Some(state) = lock(&mirrors.states).get(&request.name).cloned() else { return response };
    let (image, now_ms) = (mirrors.node.image(), mirrors.node.clock.wall_ms());
    let from = request.after.map_or(Bound::Unbounded, Bound::Excluded);
    let mut copies = lock(&state.copies);
    let page = copies.range_mut((from, Bound::Unbounded)).take(REQUEST_PARTITIONS_MAX).map(
        |(id, copy)| {
            if request.rechecks {
                copy.recheck();
            }
            (*id, copy.progress(image.mirrored(id.topic_id).and_then(|it| it.complete_ms), now_ms))
        },
    );
    response.partitions = page.collect();
    drop(copies);
    if request.after.is_none() {
        add_findings(&state, &mut response);
    }
    response
}

fn add_findings(state: &State, response: &mut MirrorProgressResponse) {
    let mut by_problem: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for copy in lock(&state.copies).values() {
        let name = copy.view.name();
        if let Some(problem) = copy.problem() {
            by_problem.entry(problem.to_owned()).or_default().push(name.to_string());
        }
    }
    let report = lock(&state.report);
    for verdict in report.verdicts.values() {
        response.problems.extend_from_slice(&verdict.blockers);
        response.warnings.extend(verdict.warnings.iter().chain(&verdict.notes).cloned());
    }
    response.warnings.extend(report.offsets_wait.warning.clone());
    // It stands for all groups, so the older reading counts, and `None` is the oldest.
    let age = report.offsets_read_at.min(report.queues_read_at).map(|at| at.elapsed().as_millis());
    response.offsets_age_ms = age.map(|ms| ms.try_into().unwrap_or(u64::MAX));
    let problems = by_problem.into_iter().map(|(why, names)| format!("{}: {why}", some_of(names)));
    response.problems.extend(problems);
    response.problems.dedup();
    response.problems.truncate(FINDINGS_MAX);
    response.warnings.truncate(FINDINGS_MAX);
}

pub(super) async fn gather(mirrors: &Mirrors, name: &str) -> Gathered {
    ask_brokers(mirrors, name, false).await
}

/// Makes the copies of topics without ids compare their last batch with the source, and waits for these
/// partitions for as long as they make progress. One that has not passed is not following.
pub(super) async fn recheck(mirrors: &Mirrors, name: &str, ids: Vec<TopicPartition>) {
    let mut gathered = ask_brokers(mirrors, name, true).await;
    let (mut fewest, mut progressed_at) = (usize::MAX, Instant::now());
    loop {
        let image = mirrors.node.image();
        let is_pending = |id: &&TopicPartition| {
            image.halted(**id).is_none()
                && gathered.partitions.get(id).is_some_and(|it| !it.is_following)
        };
        let pending = ids.iter().filter(is_pending).count();
        if pending < fewest {
            (fewest, progressed_at) = (pending, Instant::now());
        }
        if pending == 0 || progressed_at.elapsed() > RECHECK_PATIENCE {
            return;
        }
        sleep(RECHECK_PAUSE).await;
        gathered = gather(mirrors, name).await;
    }
}

async fn ask_brokers(mirrors: &Mirrors, name: &str, rechecks: bool) -> Gathered {
    let node = &mirrors.node;
    let ask = async |broker: BrokerId| {
        let (mut pages, mut after) = (Vec::new(), None);
        loop {
            let mut request = MirrorProgressRequest::new(name.to_owned(), after);
            request.rechecks = rechecks;
            let page = if broker == node.id {
                Ok(local(mirrors, &request))
            } else {
                node.control.peers().call(broker, &request, PEER_TIMEOUT).await
            };
            // The partitions of a broker that does not respond are missing from the result.
            let Ok(page) = page else { return pages };
            after = page.partitions.get(REQUEST_PARTITIONS_MAX - 1).map(|(id, _)| *id);
            pages.push(page);
            if after.is_none() {
                return pages;
            }
        }
    };
    let brokers: Vec<_> = node.image().brokers().filter(|it| !it.fenced).map(|it| it.id).collect();
    let pages = join_all(brokers.into_iter().map(ask)).await;
    let (image, mut gathered) = (node.image(), Gathered::default());
    for page in pages.into_iter().flatten() {
        let is_current = |(id, progress): &(TopicPartition, CopyProgress)| {
            image.partition(*id).is_some_and(|it| it.leader_epoch == progress.leader_epoch)
        };
        gathered.partitions.extend(page.partitions.into_iter().filter(is_current));
        gathered.offsets_age_ms = gathered.offsets_age_ms.or(page.offsets_age_ms);
        gathered.problems.extend(page.problems);
        gathered.warnings.extend(page.warnings);
    }
    gathered
}

pub(super) fn summary(image: &Image, topic: &Topic, gathered: &Gathered) -> MirrorTopic {
    let mut summary = MirrorTopic::default();
    (summary.name, summary.partitions) = (topic.name.to_string(), topic.partition_count());
    summary.is_promoting =
        image.mirrored(topic.id).is_some_and(|it| it.phase == MirrorPhase::Promoting);
    summary.lag_records = Some(0);
    for partition in 0..summary.partitions {
        let id = TopicPartition { topic_id: topic.id, partition };
        let progress = gathered.partitions.get(&id);
        summary.is_stopped |= image.halted(id).is_some();
        summary.lag_records = summary
            .lag_records
            .zip(progress.and_then(lag_records))
            .map(|(sum, one)| sum.saturating_add(one));
        summary.may_have_own_records |= progress.is_none_or(|it| !it.is_following);
        let Some(progress) = progress else { continue };
        summary.lag_ms = summary.lag_ms.max(progress.lag_ms);
        summary.undecided_partitions +=
            u32::from(progress.last_stable_offset < progress.high_watermark);
    }
    summary
}

fn lag_records(progress: &CopyProgress) -> Option<u64> {
    Some(progress.source_end?.saturating_sub(progress.high_watermark))
}

pub(crate) async fn describe(mirrors: &Mirrors) -> DescribeMirrorsResponse {
    let image = mirrors.node.image();
    let room = REQUEST_PARTITIONS_MAX / image.mirrors().count().max(1);
    let describe = async |name: &str| {
        let (gathered, mirror) = (gather(mirrors, name).await, image.mirror(name)?);
        let topics = image.topics_of_mirror(name);
        let mut status = MirrorStatus::default();
        name.clone_into(&mut status.name);
        (status.config, status.cluster_id) = (mirror.config.clone(), mirror.cluster_id.clone());
        status.supervisor = supervisor(&image, name).map(|(broker, _)| broker);
        status.topics = topics.map(|(topic, _)| summary(&image, topic, &gathered)).collect();
        status
            .topics
            .sort_by_cached_key(|it| (it.lag_records.map(std::cmp::Reverse), it.name.clone()));
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        status.unlisted_topics = count(status.topics.len().saturating_sub(room));
        status.topics.truncate(room);
        if let Some(copied) = image.copied_access(name) {
            status.copied_acls = count(copied.rules.len());
            status.copied_quotas = count(copied.quotas.len());
        }
        let stored = [findings::halted(&image, name), findings::stored(&image, name)].concat();
        let Verdict { blockers, mut warnings, .. } = Invocation::STATUS.judge(&stored);
        // The others' warnings need room too.
        if warnings.len() > FINDINGS_MAX / 2 {
            warnings.truncate(FINDINGS_MAX / 2);
            warnings
                .push(format!("`tidemark mirror promote {name} --dry-run` lists further findings"));
        }
        status.offsets_age_ms = gathered.offsets_age_ms;
        status.problems = [blockers, gathered.problems].concat();
        status.problems.truncate(FINDINGS_MAX);
        status.warnings = [warnings, gathered.warnings].concat();
        status.warnings.truncate(FINDINGS_MAX);
        Some(status)
    };
    let names: Vec<_> = image.mirrors().map(|(name, _)| name.to_owned()).collect();
    let mut response = DescribeMirrorsResponse::default();
    for name in names {
        response.mirrors.extend(describe(&name).await);
    }
    response
}

/// The problems of all mirrors on this broker.
pub(crate) fn problem_count(mirrors: &Mirrors) -> usize {
    let (image, states) = (mirrors.node.image(), lock(&mirrors.states).clone());
    states.values().map(|state| count_problems(&image, state)).sum()
}

impl ScrapeSource for Mirrors {
    fn scrape(&self, scrape: &Scrape) {
        let (image, now_ms) = (self.node.image(), self.node.clock.wall_ms());
        let states = lock(&self.states).clone();
        for (name, state) in &states {
            let mut lags = BTreeMap::<Arc<str>, (u64, u64)>::new();
            for (id, copy) in lock(&state.copies).iter() {
                let progress = copy
                    .progress(image.mirrored(id.topic_id).and_then(|it| it.complete_ms), now_ms);
                let (records, ms) = lags.entry(Arc::clone(&copy.view.topic)).or_default();
                *records = records.saturating_add(lag_records(&progress).unwrap_or(0));
                *ms = progress.lag_ms.max(*ms);
            }
            for (topic, (records, ms)) in &lags {
                scrape.gauge(&table::MIRROR_LAG_RECORDS, &[name, topic], *records);
                let seconds = Duration::from_millis(*ms).as_secs_f64();
                scrape.gauge_f64(&table::MIRROR_LAG_SECONDS, &[name, topic], seconds);
            }
            scrape.gauge(&table::MIRROR_PROBLEMS, &[name], count_problems(&image, state) as u64);
            if supervisor(&image, name).is_some_and(|(broker, _)| broker == self.node.id) {
                let seconds = findings::unread_seconds(&image, name, now_ms).unwrap_or(0);
                scrape.gauge(&table::MIRROR_SCHEMAS_UNREAD, &[name], seconds);
            }
            let report = lock(&state.report);
            scrape.counter(
                &table::MIRROR_BYTES,
                &[name],
                state.copied_bytes.load(Ordering::Relaxed),
            );
            if let Some(at) = report.offsets_read_at {
                scrape.gauge_f64(&table::MIRROR_OFFSETS_AGE, &[name], at.elapsed().as_secs_f64());
            }
        }
    }
}

fn count_problems(image: &Image, state: &State) -> usize {
    let stopped = lock(&state.copies)
        .iter()
        .filter(|(id, it)| it.problem().or(image.halted(**id)).is_some())
        .count();
    stopped + lock(&state.report).verdicts.values().map(|it| it.blockers.len()).sum::<usize>()
}
