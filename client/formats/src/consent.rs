//! Decides whether a change of a topic needs the operator's consent. The command line, the console
//! and, through the command line, the Helm chart all call [`assess`].
//!
//! Invariants:
//! 1. A change needs consent if it can delete records that exist now, or keep their keys from being
//!    overwritten or deleted.
//! 2. What cannot be seen counts as affected: hidden settings, or a partition that does not respond.
//! 3. The reasons have no counts or times, so they stay the same until the operator has answered.

mod survey;

use tidemark_client::Admin;
use tidemark_protocol::{
    messages::{DescribeTopicResponse, SettingValue, TopicSettings},
    quantity,
    risk::{CompactionRules, DataRisk, RetentionRules},
};

use crate::durations::period;

/// Records that expire this soon count as deleted by the change. It also covers the time for an
/// answer, and a client's clock that is behind.
const SOON_MS: u64 = 60_000;

const HIDDEN_SETTINGS: &str = "the effect on records is unknown, because you lack the ACL \
                               `describe-configs` on the topic";
const STALE_KEYS: &str = "keys move to other partitions, where new values and tombstones no longer \
                          replace the old records of a compacted topic";

/// A change whose effect depends on the records that the topic has.
#[derive(Clone, Copy, Debug)]
pub enum TopicChange<'a> {
    /// The settings after the change, as the broker's dry run returns them.
    Settings(&'a TopicSettings),
    MorePartitions,
}

/// What a change does to records, in clauses.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    /// The effects on existing records.
    pub reasons: Vec<String>,
    /// The effects that concern no record yet.
    pub warnings: Vec<String>,
}

impl Assessment {
    pub fn needs_consent(&self) -> bool {
        !self.reasons.is_empty()
    }
}

/// One way in which a change can harm records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hazard {
    Risk(DataRisk),
    StaleKeys,
    HiddenSettings,
}

/// A partition that has records, or may have some. `None` is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Records {
    /// The age of the first record, where retention begins.
    age_ms: Option<u64>,
    /// At least its size, including offloaded records.
    size_bytes: Option<u64>,
    /// Whether it has a leader, and all its replicas are known to be in sync.
    is_in_sync: bool,
}

/// Finds out what a change does to the records of a topic. Changes nothing.
pub async fn assess(
    admin: &Admin,
    topic: &DescribeTopicResponse,
    change: TopicChange<'_>,
) -> Assessment {
    let hazards = hazards(&topic.settings, change);
    if hazards.is_empty() {
        return Assessment::default();
    }
    judge(&hazards, &survey::records(admin, &topic.topic).await)
}

fn hazards(settings: &[SettingValue], change: TopicChange<'_>) -> Vec<Hazard> {
    let find = |name: &str| settings.iter().find(|it| it.name == name);
    let Some(before) = rules(|name| Some(&find(name)?.value)) else {
        return vec![Hazard::HiddenSettings];
    };
    let TopicChange::Settings(changed) = change else {
        return before.compaction.map(|_| Hazard::StaleKeys).into_iter().collect();
    };
    match rules(|name| changed.get(name).or(find(name).map(|it| &it.default))) {
        Some(after) => DataRisk::between(before, after).into_iter().map(Hazard::Risk).collect(),
        None => vec![Hazard::HiddenSettings],
    }
}

/// Reads effective settings in the broker's canonical form. `None`: one is missing.
fn rules<'a>(value: impl Fn(&str) -> Option<&'a String>) -> Option<RetentionRules> {
    let policy = value("cleanup_policy")?;
    // `unlimited` is no number.
    let limit = |text: &String| text.parse().ok().filter(|_| policy.contains("delete"));
    let compaction = CompactionRules {
        min_lag_ms: value("min_compaction_lag_ms")?.parse().ok()?,
        tombstone_retention_ms: value("delete_retention_ms")?.parse().ok()?,
    };
    Some(RetentionRules {
        retention_ms: limit(value("retention_ms")?),
        retention_bytes: limit(value("retention_bytes")?),
        compaction: policy.contains("compact").then_some(compaction),
        allows_unclean_election: value("unclean_leader_election")? == "true",
        is_fsynced: value("durability")? == "disk",
    })
}

fn judge(hazards: &[Hazard], partitions: &[Records]) -> Assessment {
    let mut assessment = Assessment::default();
    for hazard in hazards {
        if partitions.iter().any(|records| hazard.affects(records)) {
            assessment.reasons.push(hazard.effect());
        } else {
            assessment.warnings.push(hazard.effect());
        }
    }
    assessment
}

impl Hazard {
    fn affects(self, records: &Records) -> bool {
        match self {
            Self::Risk(
                DataRisk::RetentionMs(limit)
                | DataRisk::CompactionLagMs(limit)
                | DataRisk::TombstoneRetentionMs(limit),
            ) => records.age_ms.is_none_or(|age| age.saturating_add(SOON_MS) > limit),
            Self::Risk(DataRisk::RetentionBytes(limit)) => {
                records.size_bytes.is_none_or(|size| size > limit)
            }
            Self::Risk(DataRisk::UncleanElection) => !records.is_in_sync,
            // Existing records were fsynced.
            Self::Risk(DataRisk::MemoryDurability) => false,
            Self::Risk(DataRisk::Compaction) | Self::StaleKeys | Self::HiddenSettings => true,
        }
    }

    fn effect(self) -> String {
        match self {
            Self::Risk(risk) => risk.effect(period, quantity::bytes),
            Self::StaleKeys => STALE_KEYS.to_owned(),
            Self::HiddenSettings => HIDDEN_SETTINGS.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn only_an_effect_on_existing_or_unseen_records_needs_consent() {
        let records = Records { age_ms: Some(DAY_MS), size_bytes: Some(1_000), is_in_sync: true };
        for (hazard, affects_known, affects_unknown) in [
            (Hazard::Risk(DataRisk::RetentionMs(DAY_MS - 1)), true, true),
            (Hazard::Risk(DataRisk::RetentionMs(DAY_MS + SOON_MS - 1)), true, true),
            (Hazard::Risk(DataRisk::RetentionMs(DAY_MS + SOON_MS)), false, true),
            (Hazard::Risk(DataRisk::RetentionBytes(999)), true, true),
            (Hazard::Risk(DataRisk::RetentionBytes(1_000)), false, true),
            (Hazard::Risk(DataRisk::Compaction), true, true),
            (Hazard::Risk(DataRisk::CompactionLagMs(0)), true, true),
            (Hazard::Risk(DataRisk::TombstoneRetentionMs(2 * DAY_MS)), false, true),
            (Hazard::Risk(DataRisk::UncleanElection), false, true),
            (Hazard::Risk(DataRisk::MemoryDurability), false, false),
            (Hazard::StaleKeys, true, true),
            (Hazard::HiddenSettings, true, true),
        ] {
            let needs_consent =
                |partitions: &[Records]| judge(&[hazard], partitions).needs_consent();
            assert!(!needs_consent(&[]), "{hazard:?}");
            assert_eq!(needs_consent(&[records]), affects_known, "{hazard:?}");
            assert_eq!(
                needs_consent(&[records, Records::default()]),
                affects_unknown,
                "{hazard:?}"
            );
        }
    }

    #[test]
    fn hidden_settings_are_a_hazard_for_every_change() {
        for change in [TopicChange::Settings(&TopicSettings::new()), TopicChange::MorePartitions] {
            assert_eq!(hazards(&[], change), [Hazard::HiddenSettings]);
        }
    }
}
