//! Decides what the differences between two registries mean.
//!
//! Invariant: an id that means, may mean or is about to mean another schema here blocks the start of a mirror,
//! because consumers can read a copy at once. A later conflict stops the copying of records. Any topic can hold
//! records of another one, so that holds for all subjects. The operator can waive it, except for the subjects of
//! the command's topics.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::names::quote;
use tidemark_coordinator::registry::{Overlap, Plan, Reach};
use tidemark_mirror_core::verdict::{Finding, Kind};
use tidemark_protocol::messages::SchemaVersion;

use super::Obstacle;
use crate::some_of;

/// The versions that the registry has refused, by the reason.
pub(super) type Refusals = BTreeMap<(Kind, String), BTreeSet<String>>;

pub(super) fn named(version: &SchemaVersion) -> String {
    format!("{} version {}", quote(&version.subject), version.version)
}

fn with_id(version: &SchemaVersion) -> String {
    format!("{} ({})", version.id, named(version))
}

/// What blocks the start of a mirror whose source's schemas cannot be read. `taken` is the lowest id that has
/// another meaning here. A registry that is not offered at all is assumed to assign from the first block.
pub(super) fn incomparable(obstacle: &Obstacle, taken: Option<u32>) -> Option<Finding> {
    let text = match (obstacle, taken) {
        (_, Some(id)) => format!(
            "schema ids from {id} on are taken here, and the source's schemas cannot be read for a comparison, \
             so records could be decoded wrongly; make them readable, unless this registry was imported from \
             the source's"
        ),
        (Obstacle::Failed(_), None) => {
            "the source's registry does not respond, so its schema ids cannot be kept free here; repeat the \
             command when it does"
                .to_owned()
        }
        (Obstacle::Unavailable(_), None) => return None,
    };
    Some(Kind::AmbiguousSchemaId.of_mirror(text))
}

/// Whether a record that the source has now, or gets next, could be decoded wrongly.
pub(super) fn has_id_conflict(findings: &[Finding], overlap: Overlap) -> bool {
    findings.iter().any(|finding| match finding.kind {
        Kind::TakenSchemaId => true,
        Kind::AmbiguousSchemaId | Kind::ClaimedSchemaId => overlap == Overlap::Refused,
        _ => false,
    })
}

/// `matters` tells whether the command's topics may use a subject, and `reach` how far that follows the source.
pub(super) fn describe(
    plan: &Plan,
    refusals: Refusals,
    matters: impl Fn(&str) -> bool,
    reach: impl Fn(&str) -> Reach,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let (serious, other): (Vec<_>, Vec<_>) =
        plan.id_conflicts.iter().partition(|conflict| matters(&conflict.subject));
    for (versions, kind) in [(serious, Kind::TakenSchemaId), (other, Kind::AmbiguousSchemaId)] {
        findings.extend((!versions.is_empty()).then(|| {
            kind.of_mirror(format!(
                "these schema ids of the source belong to other schemas here, so records would be decoded \
                 wrongly: {}; use an empty registry, or run `tidemark schema import URL --context NAME` \
                 unless a topic holds the records of another one, such as dead letters",
                some_of(versions.into_iter().map(with_id))
            ))
        }));
    }
    findings.extend((!plan.claim_conflicts.is_empty()).then(|| {
        Kind::ClaimedSchemaId.of_mirror(format!(
            "these schema ids are kept for another cluster, whose records may be here without their schemas, and \
             would be decoded wrongly with the source's: {}",
            some_of(plan.claim_conflicts.iter().map(with_id))
        ))
    }));
    findings.extend((!plan.unlisted_ids.is_empty()).then(|| {
        Kind::AmbiguousSchemaId.of_mirror(format!(
            "these schema ids are taken here, and the source's records may use them for schemas that it \
             hides from its user, has deleted or never got, so records could be decoded wrongly: {}; let \
             that user `describe` the topics that have them, import them at the source, or use an empty registry",
            some_of(plan.unlisted_ids.iter().map(|it| format!("{}{}", it.context, it.id)))
        ))
    }));
    findings.extend(plan.threatened_id.map(|id| {
        Kind::ThreatenedSchemaId.of_mirror(format!(
            "schema id {id} is taken here or kept for another cluster, and the source may assign it next, so \
             its later records could be decoded wrongly"
        ))
    }));
    let is_serious = |version: &&SchemaVersion| {
        matters(&version.subject) && reach(&version.subject) != Reach::Additions
    };
    let (serious, other): (Vec<_>, Vec<_>) = plan.version_conflicts.iter().partition(is_serious);
    let cure = "; register this cluster's under another subject if records use them, and delete them \
                with `tidemark schema delete --version N`, then with `--permanent`";
    for (versions, kind, cure) in [(serious, Kind::SchemaConflict, cure), (other, Kind::Caveat, "")]
    {
        findings.extend((!versions.is_empty()).then(|| {
            kind.of_mirror(format!(
                "these versions are other schemas here than at the source: {}{cure}",
                some_of(versions.into_iter().map(named))
            ))
        }));
    }
    let refused = |((kind, why), what): ((Kind, String), _)| {
        kind.of_mirror(format!("cannot copy {}: {why}", some_of(what)))
    };
    findings.extend(refusals.into_iter().take(3).map(refused));
    findings.extend(only_here(plan).map(|text| Kind::Caveat.of_mirror(text)));
    findings
}

fn only_here(plan: &Plan) -> impl Iterator<Item = String> {
    let versions = (!plan.own_versions.is_empty()).then(|| {
        format!(
            "the source lacks these schemas, which stay; delete those that it has deleted: {}",
            some_of(plan.own_versions.iter().map(named))
        )
    });
    let scope = |it: &String| if it.is_empty() { "the registry".to_owned() } else { quote(it) };
    let settings = (!plan.own_settings.is_empty()).then(|| {
        format!(
            "these keep other compatibility settings than the source has, because they are used here: {}",
            some_of(plan.own_settings.iter().map(scope))
        )
    });
    [versions, settings].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_is_certain_only_for_the_topics_that_use_its_subject() {
        let kinds = |plan: &Plan, matters, reach| {
            let findings = describe(plan, Refusals::new(), |_| matters, |_| reach);
            findings.iter().map(|it| it.kind).collect::<Vec<_>>()
        };
        let ids = Plan {
            id_conflicts: vec![SchemaVersion::new("orders-value", 1, 1, false)],
            ..Plan::default()
        };
        assert_eq!(kinds(&ids, true, Reach::Additions), [Kind::TakenSchemaId]);
        assert_eq!(kinds(&ids, false, Reach::Everything), [Kind::AmbiguousSchemaId]);
        let versions = Plan { version_conflicts: ids.id_conflicts, ..Plan::default() };
        assert_eq!(kinds(&versions, true, Reach::Everything), [Kind::SchemaConflict]);
        assert_eq!(kinds(&versions, true, Reach::Additions), [Kind::Caveat]);
    }
}
