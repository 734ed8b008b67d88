//! Assignors compute the target assignment of a group: a pure function of its members, their
//! subscriptions, the topics and the previous targets.
//!
//! Every assignor gives each subscribed partition to exactly one subscriber, and the same input
//! gives the same output. Assignors know no epochs: `reconcile` leads each member to its target.

mod balance;
mod range;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{TopicId, TopicPartition};

use crate::topics::Topics;

/// How a group spreads partitions over its members.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Assignor {
    /// Evenly over all topics, with as few moves as possible. For a free partition, members in a
    /// rack with a replica come first. Racks never cause a move by themselves and never unbalance.
    #[default]
    Sticky,
    /// Evenly over all topics, without regard to previous targets: the same members always get the
    /// same partitions. Racks count as for sticky.
    Uniform,
    /// Topic by topic, the first partitions to the first member and so on. Topics with the same
    /// number of partitions are spread alike. Racks do not count.
    Range,
}

impl Assignor {
    pub const ALL: &[Self] = &[Self::Sticky, Self::Uniform, Self::Range];

    pub fn name(self) -> &'static str {
        match self {
            Self::Sticky => "sticky",
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|assignor| assignor.name() == name)
    }

    /// The partitions of each of `members`, in their order.
    pub fn assign(
        self,
        members: &[Candidate<'_>],
        topics: &Topics,
    ) -> Vec<BTreeSet<TopicPartition>> {
        match self {
            Self::Sticky => balance::assign(members, topics, balance::Previous::Keep),
            Self::Uniform => balance::assign(members, topics, balance::Previous::Ignore),
            Self::Range => range::assign(members, topics),
        }
    }
}

impl fmt::Display for Assignor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// A member, as input for an assignor.
#[derive(Clone, Debug)]
pub struct Candidate<'a> {
    /// Members are ordered by this: the instance of a static member, so that a restart changes
    /// nothing.
    pub order: &'a str,
    pub rack: Option<&'a str>,
    /// The existing topics that it is subscribed to.
    pub topics: BTreeSet<TopicId>,
    /// Its previous target.
    pub before: &'a BTreeSet<TopicPartition>,
}

/// The subscribers of each topic, as indexes into `members`, sorted by [`Candidate::order`].
fn subscribers(members: &[Candidate<'_>]) -> BTreeMap<TopicId, Vec<usize>> {
    let mut ordered: Vec<usize> = (0..members.len()).collect();
    ordered.sort_by_key(|index| members[*index].order);
    let mut subscribers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for index in ordered {
        for topic in &members[index].topics {
            subscribers.entry(*topic).or_default().push(index);
        }
    }
    subscribers
}

#[cfg(test)]
mod tests;
