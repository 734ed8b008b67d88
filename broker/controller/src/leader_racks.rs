//! The topic setting `leader_racks`: the racks that should lead, in order.
//!
//! It has one effect on a partition: its replicas are kept sorted by the rank of their racks. Elections
//! and tools follow the order of the replicas, so they need not know the setting. See
//! `docs/design/balancing.md`.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{BrokerId, messages::TopicSettings};

use crate::{
    image::{Image, Partition, Topic},
    names::{did_you_mean, quote},
    settings::{LEADER_RACKS, NONE},
};

/// Most racks that the warnings name.
const WARNINGS_MAX: usize = 10;

/// A value of the setting. The default names no rack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderRacks<'a>(Option<&'a str>);

impl<'a> LeaderRacks<'a> {
    /// The rank of all racks that are not named, and of brokers without a rack.
    pub const UNLISTED: usize = usize::MAX;

    /// Takes a value in canonical form.
    pub fn new(value: Option<&'a str>) -> Self {
        Self(value.filter(|value| *value != NONE))
    }

    /// Takes settings in canonical form.
    pub fn of(settings: &'a TopicSettings) -> Self {
        Self::new(settings.get(LEADER_RACKS).map(String::as_str))
    }

    pub fn is_empty(self) -> bool {
        self.0.is_none()
    }

    pub fn names(self) -> impl Iterator<Item = &'a str> {
        self.0.into_iter().flat_map(|list| list.split(','))
    }

    /// The position of a rack in the list. A lower rank leads before a higher one.
    pub fn rank(self, rack: Option<&str>) -> usize {
        self.names().position(|name| Some(name) == rack).unwrap_or(Self::UNLISTED)
    }

    pub fn rank_of(self, image: &Image, id: BrokerId) -> usize {
        if self.is_empty() { Self::UNLISTED } else { self.rank(image.rack_of(id)) }
    }

    /// Sorts replicas by rank. Those of one rank keep their order.
    pub fn sort(self, image: &Image, replicas: &mut [BrokerId]) {
        replicas.sort_by_key(|id| self.rank_of(image, *id));
    }

    /// Whether the replicas that the partition keeps are sorted.
    pub fn is_sorted(self, image: &Image, partition: &Partition) -> bool {
        self.is_empty()
            || partition.target_replicas().is_sorted_by_key(|id| self.rank_of(image, id))
    }
}

impl Image {
    /// The topic's own value of `leader_racks`, or else the one that it inherits.
    pub fn leader_racks<'a>(&'a self, topic: &'a Topic) -> LeaderRacks<'a> {
        let inherited = || {
            let default = self.topic_defaults.get(LEADER_RACKS);
            default.filter(|_| self.inherits((topic.id, &topic.name), LEADER_RACKS))
        };
        LeaderRacks::new(topic.given.get(LEADER_RACKS).map(String::as_str).or_else(inherited))
    }

    pub fn rack_of(&self, id: BrokerId) -> Option<&str> {
        self.broker(id)?.rack.as_deref()
    }

    /// Whether a registered broker is in this rack.
    pub fn has_rack(&self, rack: &str) -> bool {
        self.brokers().any(|broker| broker.rack.as_deref() == Some(rack))
    }

    /// Names the racks in the cluster's default that no broker has.
    pub fn default_rack_warnings(&self) -> Vec<String> {
        let racks = LeaderRacks::new(self.topic_defaults.get(LEADER_RACKS)).names();
        let unknown = racks.filter(|rack| !self.has_rack(rack));
        unknown.map(|rack| self.unknown_rack("the default", rack)).collect()
    }

    /// Names the racks that topics set themselves and no broker has, and counts the partitions that lack
    /// a replica in the rack that should lead. It covers the topics that `may_see` accepts.
    pub fn topic_rack_warnings(&self, may_see: impl Fn(&Topic) -> bool) -> Vec<String> {
        let known: BTreeSet<_> = self.brokers().filter_map(|it| it.rack.as_deref()).collect();
        let (mut unknown, mut misplaced) = (BTreeMap::new(), 0);
        let preferring = self.topics().map(|topic| (topic, self.leader_racks(topic)));
        for (topic, racks) in preferring.filter(|(it, racks)| !racks.is_empty() && may_see(it)) {
            for rack in LeaderRacks::of(&topic.given).names().filter(|it| !known.contains(it)) {
                unknown.entry(rack).or_insert((&topic.name, 0)).1 += 1;
            }
            if let Some(first) = racks.names().find(|rack| known.contains(rack)) {
                let leaders = topic.partitions.iter().map(|it| self.rack_of(it.replicas[0]));
                misplaced += leaders.filter(|rack| *rack != Some(first)).count();
            }
        }
        let describe = |(rack, (topic, count)): (&str, (_, u32))| match count - 1 {
            0 => self.unknown_rack(&format!("topic {topic}"), rack),
            more => self.unknown_rack(&format!("topic {topic} and {more} more"), rack),
        };
        let mut warnings: Vec<_> = unknown.into_iter().take(WARNINGS_MAX).map(describe).collect();
        warnings.extend((misplaced > 0).then(|| {
            format!(
                "{misplaced} of the partitions have no replica in the rack that `leader_racks` \
                 prefers; `tidemark partition balance` moves one there"
            )
        }));
        warnings
    }

    fn unknown_rack(&self, owner: &str, rack: &str) -> String {
        let known = self.brokers().filter_map(|broker| broker.rack.as_deref());
        format!(
            "`leader_racks` of {owner} names the rack {}, but no broker has that `rack`.{}",
            quote(rack),
            did_you_mean(rack, known)
        )
    }
}
