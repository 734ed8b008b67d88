//! Records that have come without their schemas, and the registries that they meet later.

use tidemark_coordinator::registry::{Origins, Overlap, Plan, Reach};
use tidemark_protocol::{messages::StoreCall, subject::claim::Claim};

use super::{ORIGINS, Registry};

const THIRD: u64 = 9;

/// A registry whose schemas have the ids from 1 on.
fn with_schemas(texts: &[u8]) -> Registry {
    let mut registry = Registry::new(usize::MAX);
    for text in texts {
        registry.register("a", *text);
    }
    registry
}

/// It has records with the ids up to `max_id` of the cluster `origin`, and has since become a standby.
fn with_claim(origin: u64, max_id: u32) -> Registry {
    let mut registry = with_schemas(&[]);
    registry.call(StoreCall::Direct(Claim { origin, max_id }.reservation())).unwrap();
    registry.reserve(1_000_000);
    registry
}

fn plan(here: &mut Registry, source: &mut Registry) -> Plan {
    here.catalog().plan(&source.catalog(), ORIGINS, Overlap::Refused, |_| Reach::Everything)
}

fn unlisted(here: &mut Registry, source: &mut Registry) -> Vec<u32> {
    plan(here, source).unlisted_ids.iter().map(|it| it.id).collect()
}

#[test]
fn an_id_that_the_source_has_deleted_or_skipped_must_be_free() {
    let mut source = with_schemas(&[1]);
    source.delete("a", false);
    source.delete("a", true);
    source.reserve(2);
    assert_eq!(unlisted(&mut with_schemas(&[2, 3, 4]), &mut source), [1, 2]);
}

#[test]
fn a_claim_of_the_source_conflicts_unless_it_is_for_this_cluster() {
    let mut here = with_schemas(&[1, 2, 3]);
    assert_eq!(unlisted(&mut here, &mut with_claim(THIRD, 2)), [1, 2]);
    assert_eq!(unlisted(&mut here, &mut with_claim(ORIGINS.here, 2)), []);
    assert_eq!(
        unlisted(&mut here, &mut with_claim(THIRD, 0)),
        [],
        "a reserved block claims nothing"
    );
}

#[test]
fn a_claim_here_takes_only_the_schemas_of_its_own_cluster() {
    let mut source = with_schemas(&[1, 2]);
    let refused = plan(&mut with_claim(THIRD, 1), &mut source);
    assert_eq!(Vec::from_iter(refused.claim_conflicts.iter().map(|it| it.id)), [1]);
    assert_eq!(Vec::from_iter(refused.additions.iter().map(|it| it.0.id)), [2]);
    assert_eq!(plan(&mut with_claim(ORIGINS.source, 1), &mut source).additions.len(), 2);
    let here = with_claim(THIRD, 1).catalog();
    let allowed = here.plan(&source.catalog(), ORIGINS, Overlap::Allowed, |_| Reach::Everything);
    assert_eq!(allowed.additions.len(), 2);
}

#[test]
fn what_is_not_copied_is_claimed_for_its_own_cluster() {
    let mut source = with_claim(THIRD, 2);
    let deleted = source.register("a", 1);
    source.delete("a", false);
    source.delete("a", true);
    source.register("b", 2);
    let mut here = with_schemas(&[]);
    here.follow(&mut source, Reach::Everything);
    let mut missing =
        |here: &mut Registry, origins| here.catalog().missing_claims(&source.catalog(), origins);
    let own = Claim { origin: ORIGINS.source, max_id: deleted };
    assert_eq!(missing(&mut here, Origins { here: THIRD, ..ORIGINS }), [own]);
    let claims = missing(&mut here, ORIGINS);
    assert_eq!(claims, [own, Claim { origin: THIRD, max_id: 2 }]);
    for claim in claims {
        here.call(StoreCall::Direct(claim.reservation())).unwrap();
    }
    assert_eq!(missing(&mut here, ORIGINS), []);
}

#[test]
fn unknown_schemas_are_claimed_in_the_blocks_of_their_source() {
    let block = |origin, number: u32| Claim { origin, max_id: number * 1_000_000 }.whole_block();
    let mut here = with_claim(THIRD, 1_000_002);
    here.reserve(2_000_000);
    assert_eq!(here.catalog().open_claims(THIRD), [block(THIRD, 1)]);
    assert_eq!(here.catalog().open_claims(ORIGINS.source), [block(ORIGINS.source, 0)]);
}

#[test]
fn the_next_ids_of_a_chain_conflict_at_its_end() {
    let ahead = with_schemas(&[1]).catalog().claim_ahead(THIRD);
    let mut middle = with_claim(THIRD, ahead.max_id);
    assert_eq!(unlisted(&mut with_schemas(&[1, 2]), &mut middle), [1, 2]);
}

#[test]
fn a_standby_is_above_its_source_unless_it_has_low_ids_from_elsewhere() {
    let mut source = with_schemas(&[1, 2]);
    let mut is_above = |here: &mut Registry| here.catalog().is_above(&source.catalog(), ORIGINS);
    let mut standby = with_claim(ORIGINS.source, 5);
    standby.register("b", 3);
    assert!(is_above(&mut standby));
    assert!(!is_above(&mut with_claim(THIRD, 5)));
    let mut used = with_schemas(&[1, 2, 3]);
    used.reserve(1_000_000);
    assert!(!is_above(&mut used));
    assert!(!is_above(&mut with_schemas(&[])), "nothing is reserved");
}

#[test]
fn a_block_belongs_to_the_first_source_that_claims_it() {
    let mut here = with_claim(THIRD, 999_999);
    assert_eq!(plan(&mut here, &mut with_schemas(&[])).threatened_id, Some(1));
    assert_eq!(here.catalog().open_claims(ORIGINS.source), []);
    assert_eq!(here.catalog().first_id_beside(ORIGINS.source), Some(1));
    let mut own = with_claim(ORIGINS.source, 999_999);
    assert_eq!(plan(&mut own, &mut with_schemas(&[])).threatened_id, None);
}
