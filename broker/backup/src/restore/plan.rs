//! Decides which state of a backup a restore has: its cut, its topics and their settings. It does no I/O.
//!
//! Invariants:
//! - Log starts and the progress of groups are those of one cut, and no log ends before that cut. So work may be
//!   repeated, but none is skipped.
//! - Settings are those of the cut, unless the newest records are wanted. ACLs, quotas and users are the newest.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_bucket::{
    CatalogTopic,
    backup::Backup,
    consistent::ConsistentCut,
    restore::{End, Start, Wanted},
};
use tidemark_protocol::{TimestampMs, TopicId, TopicPartition};

/// The tolerance is `bucket_lag`, a quarter more, and this slack, which allows for a cut that is
/// late, as during an election.
const SLACK_MS: i64 = 10_000;

/// What the operator has asked for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Choice {
    /// Whether the logs end at the cut. Otherwise they are extended to `at_ms`, or to their ends.
    pub(super) is_consistent: bool,
    pub(super) at_ms: Option<TimestampMs>,
    /// Whether the backup is that of the cluster that restores it.
    pub(super) is_own: bool,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) choice: Choice,
    /// The backup, whose catalog has the settings that are restored.
    pub(super) backup: Backup,
    /// `None`: the backup has none up to the wanted time, or the restore needs none.
    pub(super) cut: Option<ConsistentCut>,
    /// The topics that are excluded from the backup in its newest catalog.
    excluded: BTreeSet<TopicId>,
}

impl Plan {
    /// `cut` is the newest one up to the wanted time.
    pub(super) fn new(mut backup: Backup, cut: Option<ConsistentCut>, choice: Choice) -> Self {
        assert!(cut.is_some() || !choice.is_consistent, "a consistent restore needs a cut");
        let is_newest = !choice.is_consistent && choice.at_ms.is_none();
        // A topic that is restored to its newest state in its own cluster needs no cut, because the
        // topics beside it have lost nothing.
        let cut = cut.filter(|_| !(is_newest && choice.is_own));
        let catalog = &mut backup.catalog;
        let excluded = catalog.topics.iter().filter(|it| !it.is_copied()).map(|it| it.id).collect();
        if let Some(metadata) = cut.as_ref().and_then(|cut| cut.metadata.as_ref()) {
            let mut then: BTreeMap<_, _> = metadata.topics.iter().map(|it| (it.id, it)).collect();
            for topic in &mut catalog.topics {
                // A topic that is wanted as it was at its deletion keeps its last settings.
                let is_gone = !choice.is_consistent && is_deleted_by(topic, choice.at_ms);
                if let Some(then) = then.remove(&topic.id).filter(|_| !is_newest && !is_gone) {
                    (topic.settings, topic.inherited) =
                        (then.settings.clone(), then.inherited.clone());
                    topic.replication_factor = then.replication_factor;
                }
            }
            if catalog.metadata_index < metadata.catalog_index {
                // The catalogs that named the cut's remaining topics are lost, so these topics are
                // taken from the cut.
                catalog.topics.extend(then.into_values().cloned());
            }
            if !is_newest {
                catalog.lag_ms = Some(metadata.lag_ms);
                catalog.topic_defaults.clone_from(&metadata.topic_defaults);
                catalog.dynamic_topic_defaults.clone_from(&metadata.dynamic_topic_defaults);
            }
        }
        Self { choice, backup, cut, excluded }
    }

    /// The cut, if the logs end there.
    pub(super) fn consistent(&self) -> Option<&ConsistentCut> {
        self.cut.as_ref().filter(|_| self.choice.is_consistent)
    }

    /// The topics of a cluster's restore, by name.
    pub(super) fn topics(&self) -> BTreeMap<&str, &CatalogTopic> {
        let catalog = &self.backup.catalog;
        let Some(cut) = self.consistent() else {
            return catalog.topics_at(self.choice.at_ms, false);
        };
        let of_cut = catalog
            .topics
            .iter()
            .filter(|topic| !topic.is_expired && cut.topic(topic.id).is_some());
        of_cut.map(|topic| (topic.name.as_str(), topic)).collect()
    }

    /// The topic that a name stands for. It may be deleted.
    pub(super) fn topic_named(&self, name: &str) -> Option<&CatalogTopic> {
        let or_deleted = || self.backup.catalog.topics_at(self.choice.at_ms, true).remove(name);
        self.topics().remove(name).or_else(or_deleted)
    }

    /// How many topics of the wanted state the backup no longer has.
    pub(super) fn expired_topics(&self) -> usize {
        let is_past = self.choice.is_consistent || self.choice.at_ms.is_some();
        let Some(cut) = self.cut.as_ref().filter(|_| is_past) else { return 0 };
        let kept = self.backup.catalog.topics.iter().filter(|it| !it.is_expired);
        cut.topics.len().saturating_sub(kept.filter(|it| cut.topic(it.id).is_some()).count())
    }

    /// Whether the settings may be those of another time than the records. They can change between two cuts.
    pub(super) fn lacks_settings(&self) -> bool {
        self.choice.at_ms.is_some() && self.consistent().is_none_or(|cut| cut.metadata.is_none())
    }

    /// Whether the topic is expected to lack its records, because it is excluded from the backup to this day.
    pub(super) fn is_excluded(&self, topic: &CatalogTopic) -> bool {
        self.excluded.contains(&topic.id)
    }

    /// How long before the wanted time a restore may end without a report. `None`: 0.3.0 has stored no times.
    fn tolerance_ms(&self) -> Option<i64> {
        let lag_ms = self.backup.catalog.lag_ms?.try_into().unwrap_or(i64::MAX);
        Some(SLACK_MS.saturating_add(lag_ms).saturating_add(lag_ms / 4))
    }

    /// Whether a state of `known_ms` is too old to stand for `wanted_ms`.
    pub(super) fn is_behind(&self, known_ms: TimestampMs, wanted_ms: TimestampMs) -> bool {
        self.tolerance_ms().is_some_and(|ms| wanted_ms.saturating_sub(known_ms) > ms)
    }

    /// Whether a time is wanted, and no cut is close to it.
    pub(super) fn lacks_cut_at_time(&self) -> bool {
        let is_far = |at_ms| self.cut.as_ref().is_none_or(|cut| self.is_behind(cut.at_ms, at_ms));
        self.choice.at_ms.is_some_and(is_far)
    }

    /// What the topics are restored from, except those that are wanted as they were at their deletion.
    pub(super) fn basis(&self) -> Basis<'_> {
        if let Some(cut) = &self.cut {
            return Basis::Cut(cut);
        }
        let Choice { at_ms, is_own, .. } = self.choice;
        // Every log reaches this time, or has a shortfall.
        let reached_ms = at_ms.map(|ms| ms.saturating_sub(self.tolerance_ms().unwrap_or(0)));
        let is_incomplete = self.backup.lacks_cut().then_some(0);
        let copied_ms = self.backup.time_cut.at_ms().or(is_incomplete).filter(|_| !is_own);
        reached_ms.into_iter().chain(copied_ms).min().map_or(Basis::Newest, Basis::Time)
    }

    /// Which state of a partition is wanted, if its log start comes from `basis` and its log ends
    /// at `end`.
    pub(super) fn wanted<'a>(
        &'a self,
        id: TopicPartition,
        basis: Basis<'a>,
        end: End,
    ) -> Wanted<'a> {
        let trims = self.backup.time_cut.trims(id);
        let (start, position) = match basis {
            Basis::Cut(cut) => (Start::Cut(cut, cut.position(id)), cut.position(id)),
            Basis::Time(at_ms) => (Start::Time { at_ms, trims }, None),
            Basis::Newest if trims.is_empty() => (Start::Newest, None),
            Basis::Newest => (Start::Time { at_ms: TimestampMs::MAX, trims }, None),
        };
        let number_min =
            position.map_or(0, |position| position.manifest).max(self.backup.expected_manifest(id));
        Wanted { start, end, number_min }
    }

    /// Where the logs of topics end.
    pub(super) fn end(&self) -> End {
        if self.choice.is_consistent { End::Cut } else { self.extended_end() }
    }

    /// Where the logs would end if they were extended beyond the cut.
    pub(super) fn extended_end(&self) -> End {
        self.choice.at_ms.map_or(End::Newest, End::Time)
    }
}

/// Where log starts and the progress of groups come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Basis<'a> {
    Cut(&'a ConsistentCut),
    /// The state at this time, which is used when there is no cut.
    Time(TimestampMs),
    Newest,
}

impl<'a> Basis<'a> {
    pub(super) fn cut(self) -> Option<&'a ConsistentCut> {
        if let Self::Cut(cut) = self { Some(cut) } else { None }
    }

    pub(super) fn at_ms(self) -> Option<TimestampMs> {
        match self {
            Self::Cut(cut) => Some(cut.at_ms),
            Self::Time(at_ms) => Some(at_ms),
            Self::Newest => None,
        }
    }

    /// Where a log ends when it is read as of this basis.
    pub(super) fn end(self) -> End {
        match self {
            Self::Cut(_) => End::Cut,
            Self::Time(at_ms) => End::Time(at_ms),
            Self::Newest => End::Newest,
        }
    }
}

/// Whether the topic was deleted by that time, or at all.
pub(super) fn is_deleted_by(topic: &CatalogTopic, at_ms: Option<TimestampMs>) -> bool {
    topic.gone_ms().is_some_and(|gone_ms| at_ms.is_none_or(|at_ms| gone_ms <= at_ms))
}

#[cfg(test)]
pub(super) mod tests {
    use tidemark_bucket::consistent::CutMetadata;
    use tidemark_protocol::messages::CutPosition;

    use super::*;

    pub(in crate::restore) const CUT_MS: TimestampMs = 100_000;
    /// With the fixture's `bucket_lag` of 4 s.
    pub(in crate::restore) const TOLERANCE_MS: i64 = 15_000;
    pub(in crate::restore) const LATEST: Choice =
        Choice { is_consistent: false, at_ms: None, is_own: false };
    const CONSISTENT: Choice = Choice { is_consistent: true, ..LATEST };

    pub(in crate::restore) fn at(at_ms: TimestampMs) -> Choice {
        Choice { at_ms: Some(at_ms), ..LATEST }
    }

    pub(in crate::restore) fn topic(id: u8, name: &str, retention: &str) -> CatalogTopic {
        let settings = [("retention_ms".to_owned(), retention.to_owned())].into();
        CatalogTopic::new(TopicId([id; 16]), name.to_owned(), (1, 1), settings)
    }

    /// After the cut, `kept` was altered, `reused` was deleted and created again, and `later` was created.
    pub(in crate::restore) fn backup() -> Backup {
        let then = vec![topic(1, "kept", "1"), topic(2, "reused", "1")];
        let mut position = CutPosition::default();
        (position.end, position.manifest) = (5, 3);
        let topics = then.iter().map(|it| (it.id.to_string(), vec![position.clone()])).collect();
        let metadata =
            CutMetadata { catalog_index: 5, lag_ms: 4_000, topics: then, ..CutMetadata::default() };
        let cut = ConsistentCut {
            at_ms: CUT_MS,
            topics,
            metadata: Some(metadata),
            ..ConsistentCut::default()
        };
        let mut deleted = topic(2, "reused", "2");
        (deleted.deleted_ms, deleted.deleted_wall_ms) = (Some(0), CUT_MS + 5_000);
        let mut backup = Backup { cut: Some(cut), ..Backup::default() };
        (backup.catalog.metadata_index, backup.catalog.lag_ms) = (9, Some(4_000));
        backup.catalog.topics =
            vec![deleted, topic(1, "kept", "2"), topic(3, "reused", "2"), topic(4, "later", "2")];
        backup
    }

    pub(in crate::restore) fn plan(backup: Backup, choice: Choice) -> Plan {
        let cut = backup.cut.clone().filter(|cut| choice.at_ms.is_none_or(|ms| cut.at_ms <= ms));
        Plan::new(backup, cut, choice)
    }

    /// Each topic's id and retention.
    fn restored(plan: &Plan) -> Vec<String> {
        plan.topics()
            .values()
            .map(|it| format!("{}:{}", it.id.0[0], it.settings["retention_ms"]))
            .collect()
    }

    #[test]
    fn each_choice_has_the_topics_and_the_settings_of_its_state() {
        assert_eq!(restored(&plan(backup(), CONSISTENT)), ["1:1", "2:1"]);
        assert_eq!(restored(&plan(backup(), LATEST)), ["1:2", "4:2", "3:2"]);
        assert_eq!(restored(&plan(backup(), at(CUT_MS + 4_999))), ["1:1", "4:2", "2:1"]);
        assert_eq!(restored(&plan(backup(), at(CUT_MS + 5_000))), ["1:1", "4:2", "3:2"]);
    }

    #[test]
    fn a_cut_names_the_topics_of_lost_catalogs_but_does_not_revive_expired_ones() {
        let without_topics = |metadata_index| {
            let mut backup = backup();
            (backup.catalog.metadata_index, backup.catalog.topics) = (metadata_index, Vec::new());
            let plan = plan(backup, CONSISTENT);
            (plan.topics().len(), plan.expired_topics())
        };
        assert_eq!([4, 5].map(without_topics), [(2, 0), (0, 2)]);
    }

    #[test]
    fn the_topics_of_a_time_are_known_only_from_a_cut_shortly_before_it() {
        let times = [CUT_MS - 1, CUT_MS + TOLERANCE_MS, CUT_MS + TOLERANCE_MS + 1];
        assert_eq!(times.map(|ms| plan(backup(), at(ms)).lacks_cut_at_time()), [true, false, true]);
    }

    #[test]
    fn only_a_consistent_restore_to_a_time_has_the_settings_of_its_records() {
        let choices = [LATEST, at(CUT_MS), Choice { is_consistent: true, ..at(CUT_MS) }];
        assert_eq!(choices.map(|it| plan(backup(), it).lacks_settings()), [false, true, false]);
    }

    #[test]
    fn without_a_cut_groups_continue_no_later_than_any_log_ends() {
        let basis_ms = |backup, choice| plan(backup, choice).basis().at_ms();
        let first = || Backup { cut: None, ..backup() };
        assert_eq!(basis_ms(backup(), LATEST), Some(CUT_MS));
        assert_eq!(basis_ms(backup(), at(CUT_MS - 1)), Some(CUT_MS - 1 - TOLERANCE_MS));
        assert_eq!(basis_ms(first(), LATEST), Some(0));
        assert_eq!(basis_ms(backup(), Choice { is_own: true, ..LATEST }), None);
    }
}
