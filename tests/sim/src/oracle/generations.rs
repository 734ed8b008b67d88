//! S21 in classic groups: each generation has one assignment, in which no partition has two owners.
//! Once a member has received its assignment for a generation, any commit sent afterwards for an
//! earlier generation is rejected.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::TopicPartition;

use super::{Verdict, require};
use crate::sim::core::Micros;

#[derive(Debug)]
struct Generation {
    /// When the first member received its assignment.
    told_us: Micros,
    shares: BTreeMap<String, BTreeSet<TopicPartition>>,
}

/// The assignments that members received, by group and generation.
#[derive(Debug, Default)]
pub struct Generations {
    groups: BTreeMap<String, BTreeMap<i32, Generation>>,
}

impl Generations {
    /// Records the assignment that a member received.
    pub fn assigned(
        &mut self,
        (group, generation): (&str, i32),
        member: &str,
        share: BTreeSet<TopicPartition>,
        now_us: Micros,
    ) -> Verdict {
        let generations = self.groups.entry(group.to_owned()).or_default();
        let told = generations
            .entry(generation)
            .or_insert_with(|| Generation { told_us: now_us, shares: BTreeMap::new() });
        let before = told.shares.get(member);
        require(before.is_none_or(|before| *before == share), "S21", || {
            format!("{member} has {before:?}, then {share:?} in generation {generation} of {group}")
        })?;
        let mut others = told.shares.iter().filter(|(other, _)| *other != member);
        let twice = others.find(|(_, its)| !its.is_disjoint(&share));
        require(twice.is_none(), "S21", || {
            format!("{member} has {share:?} in generation {generation} of {group}; {twice:?} too")
        })?;
        told.shares.insert(member.to_owned(), share);
        Ok(())
    }

    /// Checks an accepted commit against the time and generation in which it was sent.
    pub fn accepted(&self, (group, generation): (&str, i32), sent_us: Micros) -> Verdict {
        let later = self.groups.get(group).into_iter().flat_map(|all| all.range(generation + 1..));
        let over = later.into_iter().find(|(_, later)| later.told_us < sent_us);
        require(over.is_none(), "S21", || {
            format!(
                "a commit in generation {generation} of {group}, sent at {sent_us}, is accepted: {over:?}"
            )
        })
    }
}
