//! The topologies of Streams groups: the partition counts of their internal topics, and their limits.

use proptest::prelude::*;
use tidemark_coordinator::{Topics, groups::streams::check_topology};
use tidemark_protocol::{
    ErrorCode,
    kafka::streams::{CopartitionGroup, KeyValue, Subtopology, TopicInfo, Topology},
};

use super::{
    streams::{Member, world_with},
    world::{cases, topic},
};

/// Inputs whose names begin with `r` are repartition topics. It has a changelog.
fn part(id: usize, inputs: &[&str], sinks: &[&str]) -> Subtopology {
    let (repartitioned, sources): (Vec<&str>, _) =
        inputs.iter().partition(|it| it.starts_with('r'));
    let mut one = Subtopology::default();
    (one.id, one.source_topics) =
        (id.to_string(), sources.into_iter().map(str::to_owned).collect());
    one.repartition_source_topics = repartitioned.into_iter().map(TopicInfo::new).collect();
    one.repartition_sink_topics = sinks.iter().copied().map(str::to_owned).collect();
    one.state_changelog_topics = vec![TopicInfo::new(&format!("log{id}"))];
    one
}

/// Copartitions all its inputs.
fn joined(mut one: Subtopology) -> Subtopology {
    let mut group = CopartitionGroup::default();
    group.source_topics = (0..).take(one.source_topics.len()).collect();
    group.repartition_source_topics = (0..).take(one.repartition_source_topics.len()).collect();
    one.copartition_groups = vec![group];
    one
}

fn topology(subtopologies: Vec<Subtopology>) -> Topology {
    let mut topology = Topology::default();
    topology.subtopologies = subtopologies;
    topology
}

/// The topics that a join asks the broker to create, or else the status or the error.
fn outcome(subtopologies: Vec<Subtopology>) -> String {
    let mut member = Member::new("a");
    member.topology = topology(subtopologies);
    let topics = [topic(1, "three", 3), topic(2, "four", 4), topic(3, "huge", 30_000)];
    match member.beat(&mut world_with(Topics::from_iter(topics))) {
        Ok(outcome) if outcome.missing_topics.is_empty() => {
            format!("{:?}", outcome.response.status)
        }
        Ok(outcome) => {
            let missing = outcome.missing_topics.iter();
            missing.map(|it| format!("{}={}", it.name, it.partitions)).collect::<Vec<_>>().join(" ")
        }
        Err(failure) => failure.message,
    }
}

#[test]
fn partition_counts_are_those_of_kafka() {
    let upstream = || part(0, &["three"], &["r"]);
    assert_eq!(outcome(vec![part(1, &["r"], &[]), upstream()]), "log0=3 log1=3 r=3");
    assert_eq!(
        outcome(vec![upstream(), joined(part(1, &["four", "r"], &[]))]),
        "log0=3 log1=4 r=4"
    );
    let mut fixed = part(1, &["r"], &[]);
    fixed.repartition_source_topics[0].partitions = 7;
    assert_eq!(outcome(vec![upstream(), fixed]), "log0=3 log1=7 r=7");
    // A foreign-key join has a cycle.
    let left = joined(part(0, &["three", "r-response"], &["r-request"]));
    let right = joined(part(1, &["four", "r-request"], &["r-response"]));
    assert_eq!(outcome(vec![left, right]), "log0=3 log1=4 r-request=4 r-response=3");
    let unequal = outcome(vec![joined(part(0, &["three", "four"], &[]))]);
    assert!(unequal.contains("code: 2") && unequal.contains("three and four"), "{unequal}");
    assert!(outcome(vec![part(0, &["huge"], &[])]).contains("30000 tasks"));
}

#[test]
fn malformed_and_huge_topologies_are_refused_with_the_reason() {
    let changed = |change: fn(&mut Subtopology)| {
        let mut one = joined(part(0, &["three", "r"], &["r"]));
        change(&mut one);
        vec![one]
    };
    let refused = [
        (vec![part(0, &["three"], &[]); 2], "distinct ids"),
        (vec![part(0, &[], &[])], "reads no topic"),
        (vec![part(0, &["r"], &["r"])], "no source topic leads to"),
        ((0..1_001).map(|id| part(id, &["three"], &[])).collect(), "1001 subtopologies"),
        (vec![part(0, &vec!["three"; 10_000], &[])], "10001 topics"),
        (changed(|it| it.copartition_groups[0].source_topics[0] = -1), "out of range"),
        (changed(|it| it.copartition_groups[0].repartition_source_topics[0] = 1), "out of range"),
        (changed(|it| it.state_changelog_topics[0].partitions = 3), "changelog topic"),
        (changed(|it| it.repartition_source_topics[0].partitions = -1), "negative"),
        (changed(|it| it.repartition_source_topics[0].partitions = i32::MAX), "2147483647 tasks"),
        (changed(|it| it.source_topics[0] = "x".repeat(250)), "1 to 249 bytes"),
        (
            changed(|it| {
                let config = KeyValue::new("key", &"x".repeat(1 << 20));
                it.state_changelog_topics[0].topic_configs = vec![config];
            }),
            "the limit is 1048576",
        ),
    ];
    for (subtopologies, reason) in refused {
        let failure = check_topology(&topology(subtopologies)).unwrap_err();
        assert!(
            failure.code == ErrorCode::InvalidConfig && failure.message.contains(reason),
            "{failure}"
        );
    }
}

#[test]
fn counts_follow_the_longest_chain_against_the_order_of_the_ids() {
    let name = |id: usize| if id == 999 { "three".to_owned() } else { format!("r{id}") };
    let chain = (0..1_000).map(|id| part(id, &[&name(id)], &[&format!("r{}", id.wrapping_sub(1))]));
    assert!(outcome(chain.collect()).starts_with("log0=3 log1=3"));
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn the_topics_that_any_valid_topology_asks_for_get_positive_counts(
        parts in prop::collection::vec((0..32_u8, 0..8_u8, any::<bool>(), -1..3_i32), 0..5),
    ) {
        const NAMES: [&str; 5] = ["r0", "r1", "r2", "three", "four"];
        let names = |bits: u8| (0..5).filter(|at| bits >> at & 1 == 1).map(|at| NAMES[at]).collect::<Vec<_>>();
        let parts = parts.into_iter().enumerate().map(|(id, (inputs, sinks, joins, fixed))| {
            let mut one = part(id, &names(inputs), &names(sinks));
            if let Some(first) = one.repartition_source_topics.first_mut() {
                first.partitions = fixed;
            }
            if joins { joined(one) } else { one }
        });
        let outcome = outcome(parts.collect());
        prop_assert!(!outcome.contains("=0") && !outcome.contains("=-"), "{outcome}");
    }
}
