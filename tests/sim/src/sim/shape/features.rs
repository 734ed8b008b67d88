//! Selects seeds by what their runs contain, without running them. A selection only leaves seeds out,
//! so whatever a selected seed finds, an ordinary run finds too.

use std::{collections::BTreeSet, str::FromStr};

use super::{COPIES, EXPIRING, Shape, TopicShape};
use crate::random::Random;

/// A selection that none of this many consecutive seeds matches is refused.
const SEEDS_SEARCHED: u64 = 200_000;
/// A run with at most this many classes of faults repeats each of them often.
const FEW_CLASSES: usize = 5;

/// Features that a run must have, or with `no-` must lack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    wanted: BTreeSet<String>,
    unwanted: BTreeSet<String>,
}

impl Selection {
    pub fn matches(&self, seed: u64) -> bool {
        if *self == Self::default() {
            return true;
        }
        let features = features(seed);
        self.wanted.is_subset(&features) && self.unwanted.is_disjoint(&features)
    }
}

impl FromStr for Selection {
    type Err = String;

    /// Parses features that commas separate, or `any`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut selection = Self::default();
        for word in text.split(',').filter(|word| *word != "any") {
            let (set, name) = match word.strip_prefix("no-") {
                Some(name) => (&mut selection.unwanted, name),
                None => (&mut selection.wanted, word),
            };
            let mut known = BTreeSet::new();
            if !(0..1_000).any(|seed| {
                known.extend(features(seed));
                known.contains(name)
            }) {
                return Err(format!("there is no feature {name:?}; the features are {known:?}"));
            }
            set.insert(name.to_owned());
        }
        if !(0..SEEDS_SEARCHED).any(|seed| selection.matches(seed)) {
            return Err(format!("none of {SEEDS_SEARCHED} seeds has {text}; leave a feature out"));
        }
        Ok(selection)
    }
}

/// The names of a run's workloads, faults, scripts and kinds of damage.
fn features(seed: u64) -> BTreeSet<String> {
    let (shape, _) = Shape::of_seed(seed, &mut Random::new(seed));
    let classes: BTreeSet<_> = shape.faults.iter().collect();
    let mut topics = shape.topics.iter().chain(&shape.kept).chain(&shape.coordinated);
    let is_compacted_copy = |it: &TopicShape| it.name == COPIES && it.delete_retention_ms.is_some();
    let flags = [
        ("single-node", shape.nodes.len() == 1),
        ("single-controller", shape.controllers.len() == 1),
        ("three-nodes", shape.nodes.len() == 3),
        ("few-faults", classes.len() <= FEW_CLASSES),
        ("frequent-faults", shape.has_frequent_faults()),
        ("large-commits", shape.quiet_log_bytes.is_some()),
        ("damage", shape.survives_damage),
        ("bucket", shape.bucket.is_some()),
        ("another-store", shape.bucket.is_some_and(|it| it.has_strays)),
        ("damaged-objects", shape.bucket.is_some_and(|it| it.damages_objects)),
        ("slow-link", shape.bucket.is_some_and(|it| it.bandwidth.is_some())),
        ("throttled-prefix", shape.bucket.is_some_and(|it| it.throttled_topic.is_some())),
        ("store-faults", shape.bucket.is_some_and(|it| it.has_faults)),
        ("retention-by-size", shape.kept.iter().any(|it| it.retention_bytes.is_some())),
        ("compaction", !shape.kept.is_empty()),
        ("early-removals", shape.forgets_removals()),
        ("coordinators", !shape.coordinated.is_empty()),
        ("transactions", shape.transactors > 0),
        ("expiring-transactions", topics.any(|it| it.name == EXPIRING)),
        ("copiers", shape.copiers > 0),
        ("compacted-copies", shape.coordinated.iter().any(is_compacted_copy)),
        ("loose-offsets", shape.has_loose_offsets),
        ("members", shape.members > 1),
        ("classic-members", shape.classics > 0),
        ("streams", shape.has_streams),
        ("registry", shape.has_registry),
        ("restarting-members", shape.members_restart_often),
    ];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_owned());
    let damages = shape.damages.iter().filter(|_| shape.survives_damage);
    flags
        .chain(classes.into_iter().map(name_of))
        .chain(shape.scripts.iter().map(name_of))
        .chain(damages.map(name_of))
        .collect()
}

/// The name of a variant in lower case, with hyphens between its words.
fn name_of(variant: impl std::fmt::Debug) -> String {
    let mut name = String::new();
    for letter in format!("{variant:?}").chars() {
        name.extend((letter.is_ascii_uppercase() && !name.is_empty()).then_some('-'));
        name.push(letter.to_ascii_lowercase());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::{bucket::has_bucket, shape::FaultClass};

    #[test]
    fn a_selection_has_exactly_the_seeds_with_its_features() {
        let selection: Selection = "power-loss-of-many,no-bucket".parse().unwrap();
        for seed in 0..100 {
            let (shape, _) = Shape::of_seed(seed, &mut Random::new(seed));
            let is_wanted = shape.has(FaultClass::PowerLossOfMany) && !has_bucket(seed);
            assert_eq!(selection.matches(seed), is_wanted, "seed {seed}");
        }
    }

    #[test]
    fn an_unknown_feature_is_refused() {
        assert!("no-buckets".parse::<Selection>().unwrap_err().contains("\"bucket\""));
    }
}
