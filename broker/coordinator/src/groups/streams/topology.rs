//! Validates a topology, and derives the partition counts of its internal topics. Pure functions.
//!
//! The counts must be those that Kafka and the classic protocol derive, because an application that
//! migrates brings its internal topics along.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::streams::{CopartitionGroup, Status, Subtopology, TopicInfo, Topology, status},
    limits::TOPIC_NAME_BYTES_MAX,
};

use super::record::Inputs;
use crate::{
    limits::{
        GROUP_OFFSETS_MAX, NAME_BYTES_MAX, SUBTOPOLOGIES_MAX, TASKS_MAX, TOPOLOGY_BYTES_MAX,
        TOPOLOGY_TOPICS_MAX,
    },
    record::encode,
    topics::Topics,
};

/// Most topics that a message names.
const NAMED_MAX: usize = 3;
/// Most missing topics that one heartbeat creates.
const CREATED_MAX: usize = 32;

/// Partition counts, by the names of their topics.
pub(super) type Counts<'a> = BTreeMap<&'a str, u32>;

/// A topology whose topics all exist, with the right numbers of partitions.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ready<'a> {
    /// One for each subtopology.
    pub(super) inputs: Vec<Inputs>,
    pub(super) internal: Counts<'a>,
}

/// Why a topology is not ready, and some of its missing internal topics.
pub(super) type Problem = (Status, Vec<TopicInfo>);

/// The sort key of subtopologies. Kafka Streams numbers them, and this sorts numbers by their values.
pub(super) fn order(id: &str) -> (usize, &str) {
    (id.len(), id)
}

/// The topology as it is stored.
pub(super) fn sorted(topology: &Topology) -> Topology {
    let mut sorted = topology.clone();
    sorted.subtopologies.sort_by(|left, right| order(&left.id).cmp(&order(&right.id)));
    sorted
}

/// Refuses a topology that is too large, or that no topics could make ready. The code is
/// `InvalidConfig`, unless it uses a feature that is not supported.
pub fn check_topology(topology: &Topology) -> Result<(), Failure> {
    if topology.subtopologies.iter().any(|one| !one.source_topic_regex.is_empty()) {
        let message = "Streams groups cannot subscribe to a pattern; name the source topics, or \
                       set group.protocol=classic";
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    find_flaw(topology).map_err(|flaw| {
        Failure::new(ErrorCode::InvalidConfig, format!("the topology is invalid: {flaw}"))
    })
}

fn find_flaw(topology: &Topology) -> Result<(), String> {
    let check_limit = |count: usize, limit: usize, what: &str| {
        if count <= limit {
            return Ok(());
        }
        Err(format!("it has {count} {what}, and the limit is {limit}; split the application"))
    };
    check_limit(topology.subtopologies.len(), SUBTOPOLOGIES_MAX, "subtopologies")?;
    check_limit(topology.topics().count(), TOPOLOGY_TOPICS_MAX, "topics")?;
    check_limit(encode(topology).len(), TOPOLOGY_BYTES_MAX, "bytes")?;
    if topology.epoch < 0 {
        return Err("its epoch is negative".to_owned());
    }
    if !topology.topics().all(|name| (1..=TOPIC_NAME_BYTES_MAX).contains(&name.len())) {
        return Err(format!("topic names must have 1 to {TOPIC_NAME_BYTES_MAX} bytes"));
    }
    let mut ids = BTreeSet::new();
    for one in &topology.subtopologies {
        if !(1..=NAME_BYTES_MAX).contains(&one.id.len()) || !ids.insert(&one.id) {
            return Err(format!("subtopologies need distinct ids of 1 to {NAME_BYTES_MAX} bytes"));
        }
        find_flaw_in(one).map_err(|flaw| format!("subtopology {:?} {flaw}", one.id))?;
    }
    // Whether a count can be derived does not depend on the counts of the source topics.
    let counts = repartition_counts(topology, |_| 1);
    let repartitioned = topology.subtopologies.iter().flat_map(|it| &it.repartition_source_topics);
    let underived = repartitioned.map(|it| it.name.as_str()).filter(|it| !counts.contains_key(it));
    if let Some(names) = some_of(&underived.collect()) {
        return Err(format!("no source topic leads to the repartition topics {names}"));
    }
    let fewest_tasks = topology.subtopologies.iter().map(|one| {
        one.inputs().map(|name| counts.get(name).map_or(1, |count| *count as usize)).max()
    });
    check_limit(fewest_tasks.flatten().sum(), TASKS_MAX, "tasks")
}

fn find_flaw_in(one: &Subtopology) -> Result<(), String> {
    if one.inputs().next().is_none() {
        return Err("reads no topic".to_owned());
    }
    if let Some(topic) = one.state_changelog_topics.iter().find(|topic| topic.partitions != 0) {
        return Err(format!("sets the partition count of the changelog topic {:?}", topic.name));
    }
    if let Some(topic) = one.repartition_source_topics.iter().find(|topic| topic.partitions < 0) {
        return Err(format!("has a negative partition count for {:?}", topic.name));
    }
    let is_resolved = |group: &CopartitionGroup| {
        let named = group.source_topics.len() + group.repartition_source_topics.len();
        let (sources, repartitioned) = copartitioned(one, group);
        sources.len() + repartitioned.len() == named && group.source_topic_regex.is_empty()
    };
    if one.copartition_groups.iter().all(is_resolved) {
        return Ok(());
    }
    Err("has a copartition group with an index that is out of range".to_owned())
}

/// Compares the topology with the cluster's topics.
pub(super) fn configure<'a>(topology: &'a Topology, topics: &Topics) -> Result<Ready<'a>, Problem> {
    let existing = |name: &str| topics.by_name(name).map(|topic| topic.partitions);
    let sources = topology.subtopologies.iter().flat_map(|one| &one.source_topics);
    let sources: BTreeSet<_> = sources.map(String::as_str).collect();
    let missing = sources.iter().copied().filter(|name| existing(name).is_none());
    if let Some(names) = some_of(&missing.collect()) {
        let detail = format!("source topics are missing: {names}");
        return Err((Status::new(status::MISSING_SOURCE_TOPICS, detail), Vec::new()));
    }
    let internal = internal_counts(topology, &sources, existing).map_err(|detail| {
        (Status::new(status::INCORRECTLY_PARTITIONED_TOPICS, detail), Vec::new())
    })?;
    let infos = topology.subtopologies.iter().flat_map(Subtopology::internal_topics);
    let missing = infos.filter(|topic| existing(&topic.name).is_none());
    let missing: BTreeMap<_, _> = missing.map(|topic| (topic.name.as_str(), topic)).collect();
    if let Some(names) = some_of(&missing.keys().copied().collect()) {
        let created = missing.values().take(CREATED_MAX).map(|topic| counted(topic, &internal));
        let detail = format!("internal topics are missing: {names}");
        return Err((Status::new(status::MISSING_INTERNAL_TOPICS, detail), created.collect()));
    }
    let inputs = topology.subtopologies.iter().map(|one| {
        let found = one.inputs().filter_map(|name| topics.by_name(name));
        let mut inputs: Inputs = found.map(|topic| (topic.id, topic.partitions)).collect();
        inputs.sort_by_key(|(_, partitions)| Reverse(*partitions));
        inputs
    });
    Ok(Ready { inputs: inputs.collect(), internal })
}

/// The number of tasks of a subtopology.
pub(super) fn task_count(inputs: &Inputs) -> u32 {
    inputs.first().map_or(0, |(_, partitions)| *partitions)
}

/// An internal topic with its derived partition count.
pub(super) fn counted(topic: &TopicInfo, counts: &Counts<'_>) -> TopicInfo {
    let mut counted = topic.clone();
    let derived = counts.get(topic.name.as_str()).map(|count| count.cast_signed());
    counted.partitions = derived.unwrap_or(topic.partitions);
    counted
}

/// The counts that the internal topics must have, or why the existing topics do not fit.
fn internal_counts<'a>(
    topology: &'a Topology,
    sources: &BTreeSet<&str>,
    existing: impl Fn(&str) -> Option<u32> + Copy,
) -> Result<Counts<'a>, String> {
    let mut counts = repartition_counts(topology, |name| existing(name).unwrap_or(1));
    for one in &topology.subtopologies {
        for group in &one.copartition_groups {
            copartition(one, group, existing, &mut counts)?;
        }
    }
    let (mut tasks, mut partitions) = (0, 0);
    for one in &topology.subtopologies {
        let inputs = one.inputs().filter_map(|name| existing(name).or(counts.get(name).copied()));
        let (most, sum) = inputs.fold((0, 0), |(most, sum), it| (it.max(most), sum + it as usize));
        (tasks, partitions) = (tasks + most as usize, partitions + sum);
        // A table may use its source topic as its changelog.
        let changelogs = one.state_changelog_topics.iter().map(|topic| topic.name.as_str());
        counts.extend(changelogs.filter(|name| !sources.contains(name)).map(|name| (name, most)));
    }
    if tasks > TASKS_MAX || partitions > GROUP_OFFSETS_MAX {
        return Err(format!(
            "the topology has {tasks} tasks that read {partitions} partitions, and the limits are \
             {TASKS_MAX} and {GROUP_OFFSETS_MAX}; split the application"
        ));
    }
    for (name, needed) in &counts {
        if let Some(found) = existing(name).filter(|found| found != needed) {
            return Err(format!(
                "the internal topic {name} has {found} partitions, but needs {needed}; reset the \
                 application with kafka-streams-application-reset"
            ));
        }
    }
    Ok(counts)
}

/// A repartition topic without a fixed count gets the largest count among the inputs of the first
/// subtopology that writes to it. Topologies may have cycles, so only the inputs with known counts are
/// considered. Kafka makes passes over the subtopologies until all counts are known. This visits them in
/// the same order, but each only once.
fn repartition_counts(topology: &Topology, of_source: impl Fn(&str) -> u32) -> Counts<'_> {
    let all = &topology.subtopologies;
    let (mut counts, mut readers) = (Counts::new(), BTreeMap::<&str, Vec<usize>>::new());
    for (index, one) in all.iter().enumerate() {
        for TopicInfo { name, partitions, .. } in &one.repartition_source_topics {
            readers.entry(name).or_default().push(index);
            counts.extend((*partitions > 0).then(|| (name.as_str(), partitions.cast_unsigned())));
        }
    }
    let largest_input = |one: &Subtopology, counts: &Counts<'_>| {
        let repartitioned = one.repartition_source_topics.iter();
        let known = repartitioned.filter_map(|topic| counts.get(topic.name.as_str()).copied());
        one.source_topics.iter().map(|name| of_source(name)).chain(known).max()
    };
    let mut is_queued: Vec<_> = all.iter().map(|it| largest_input(it, &counts).is_some()).collect();
    // The number of a pass, and the index of a subtopology.
    let mut queue: BTreeSet<_> =
        (0..all.len()).filter(|at| is_queued[*at]).map(|at| (0, at)).collect();
    while let Some((pass, index)) = queue.pop_first() {
        let count = largest_input(&all[index], &counts).expect("it is queued for a known input");
        for sink in &all[index].repartition_sink_topics {
            // A sink that no subtopology reads is not an internal topic.
            let Some(readers) = readers.remove(sink.as_str()) else { continue };
            counts.entry(sink).or_insert(count);
            for reader in readers {
                if !std::mem::replace(&mut is_queued[reader], true) {
                    queue.insert((pass + usize::from(reader < index), reader));
                }
            }
        }
    }
    counts
}

/// The source topics and the repartition topics that a group's indexes refer to.
fn copartitioned<'a>(
    one: &'a Subtopology,
    group: &CopartitionGroup,
) -> (Vec<&'a String>, Vec<&'a TopicInfo>) {
    fn pick<'a, T>(list: &'a [T], indexes: &[i16]) -> Vec<&'a T> {
        indexes.iter().filter_map(|index| list.get(usize::try_from(*index).ok()?)).collect()
    }
    let repartitioned = pick(&one.repartition_source_topics, &group.repartition_source_topics);
    (pick(&one.source_topics, &group.source_topics), repartitioned)
}

/// Gives the repartition topics of a group the count of its source topics and of those with a fixed
/// count, which must all agree. If it has neither, the largest count applies.
fn copartition<'a>(
    one: &'a Subtopology,
    group: &CopartitionGroup,
    existing: impl Fn(&str) -> Option<u32>,
    counts: &mut Counts<'a>,
) -> Result<(), String> {
    let (sources, repartitioned) = copartitioned(one, group);
    let of_sources = sources.iter().filter_map(|name| Some((*name, existing(name)?)));
    let fixed = repartitioned.iter().filter(|topic| topic.partitions > 0);
    let mut given = of_sources.chain(fixed.map(|it| (&it.name, it.partitions.cast_unsigned())));
    let names = repartitioned.iter().map(|topic| topic.name.as_str());
    let count = if let Some((first, count)) = given.next() {
        if let Some((other, differing)) = given.find(|(_, other)| *other != count) {
            return Err(format!(
                "the topics {first} and {other} must have the same number of partitions, but have \
                 {count} and {differing}"
            ));
        }
        Some(count)
    } else {
        names.clone().filter_map(|name| existing(name).or(counts.get(name).copied())).max()
    };
    counts.extend(names.filter_map(|name| Some((name, count?))));
    Ok(())
}

/// Names the first few, or returns `None` if there are none.
fn some_of(names: &BTreeSet<&str>) -> Option<String> {
    let first = names.iter().take(NAMED_MAX).copied().collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => None,
        1..=NAMED_MAX => Some(first),
        count => Some(format!("{first} and {} more", count - NAMED_MAX)),
    }
}
