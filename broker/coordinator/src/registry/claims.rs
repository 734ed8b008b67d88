//! Compares the schemas of one registry with the [`Claim`]s of another, before their records meet.
//!
//! Invariant: an id that records name without its schema gets no schema but that of its own cluster. So the
//! source's schemas must not fill the claims here, and the source's claims must not cover the schemas here.

use std::collections::BTreeSet;

use tidemark_protocol::{
    messages::SchemaId,
    subject::{
        self,
        claim::{Claim, block_of},
        context_of,
    },
};

use super::{Catalog, follow::DISPLACED};

/// This cluster and its source, each as [`tidemark_protocol::subject::claim::origin_of`] gives it.
#[derive(Clone, Copy, Debug)]
pub struct Origins {
    pub here: u64,
    pub source: u64,
}

/// Whether the operator has vouched that the records of two clusters do not name the same ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overlap {
    Refused,
    Allowed,
}

impl Catalog {
    fn claims(&self) -> Vec<Claim> {
        Claim::all(&self.max_ids)
    }

    /// The clusters whose meaning an id without a schema may have in the records of this registry's cluster,
    /// `origin`. Other registries and release 0.5.0 claim nothing, so any gap in the ids that it assigns counts.
    fn claimants(&self, id: &SchemaId, origin: u64) -> Vec<u64> {
        let covering = self.claims_on(id).into_iter();
        let mut origins: Vec<_> = covering.map(|claim| claim.origin).collect();
        let max_id = self.max_ids.get(&id.context).copied().unwrap_or(0);
        if origins.is_empty() && (Claim { origin, max_id }).covers(id.id) {
            origins.push(origin);
        }
        origins
    }

    fn claims_on(&self, id: &SchemaId) -> Vec<Claim> {
        let mut claims = self.claims();
        claims.retain(|claim| id.context.is_empty() && claim.covers(id.id));
        claims
    }

    /// Whether the records here may use an id for something else than the schema that the source has, which
    /// is from one of `origins`.
    pub(super) fn is_claimed_against(&self, id: &SchemaId, source: &Self, origins: &[u64]) -> bool {
        let refuses = |claim: &Claim| claim.refuses(id.id, origins, &source.claims());
        !self.identities.contains_key(id) && self.claims_on(id).iter().any(refuses)
    }

    /// Whether an id is kept free for this cluster, and for no other.
    pub fn is_claimed_only_by(&self, id: &SchemaId, origin: u64) -> bool {
        let covering = self.claims_on(id);
        !covering.is_empty() && covering.iter().all(|claim| claim.origin == origin)
    }

    /// The claim on the block from which this registry's cluster, `origin`, assigns ids. Where it is stored, the
    /// records of that cluster can precede their schemas.
    pub fn claim_ahead(&self, origin: u64) -> Claim {
        Claim { origin, max_id: self.own_block() }.whole_block()
    }

    /// Whether all ids that have their meaning here from elsewhere are above those of the source. Otherwise
    /// any new schema of the source can conflict.
    pub fn is_above(&self, source: &Self, origins: Origins) -> bool {
        let own_block = self.own_block();
        let is_foreign_schema = |(id, identity): (&SchemaId, _)| {
            id.id <= own_block && source.identities.get(id) != Some(identity)
        };
        let is_foreign_claim = |claim: &Claim| {
            let is_shared =
                claim.origin == origins.source || source.max_ids.contains_key(&claim.context());
            claim.max_id <= own_block && !is_shared
        };
        source.max_id() < own_block
            && !self.identities.iter().any(is_foreign_schema)
            && !self.claims().iter().any(is_foreign_claim)
    }

    /// The last id before the block from which this registry assigns.
    pub(super) fn own_block(&self) -> u32 {
        block_of(self.max_ids.get("").copied().unwrap_or(0))
    }

    /// The lowest id that has a schema or a claim here, other than from `source`.
    pub fn first_id_beside(&self, source: u64) -> Option<u32> {
        let schemas = self.versions.values().filter(|value| value.origin != Some(source));
        let claims = self.claims().into_iter().filter(|claim| claim.origin != source);
        schemas.map(|value| value.id).chain(claims.map(|claim| *claim.ids().start())).min()
    }

    /// The ids of schemas here that the source's records may use for a schema that the source does not list.
    pub fn unlisted_ids(&self, source: &Self, origins: Origins) -> BTreeSet<SchemaId> {
        // A schema that was copied before the source hid or deleted it still means the same.
        let mut copies = BTreeSet::new();
        for ((subject, _), value) in &self.versions {
            let displaced = (subject::split(subject).1 == DISPLACED).then_some(origins.source);
            let id = SchemaId::new(context_of(subject), value.id);
            copies.extend(value.origin.or(displaced).map(|origin| (id, origin)));
        }
        let may_differ = |id: &SchemaId| {
            if let Some(theirs) = source.identity(id) {
                return source.retired.contains(id) && Some(theirs) != self.identity(id);
            }
            let is_copy_of = |origin| copies.contains(&(id.clone(), origin));
            let is_foreign = |origin: u64| origin != origins.here && !is_copy_of(origin);
            !is_copy_of(origins.source)
                && source.claimants(id, origins.source).into_iter().any(is_foreign)
        };
        let resolved = self.identities.keys().filter(|id| !self.retired.contains(id));
        resolved.filter(|id| may_differ(id)).cloned().collect()
    }

    /// What to claim here for the source's records, once all schemas that come with them are added.
    pub fn missing_claims(&self, source: &Self, origins: Origins) -> Vec<Claim> {
        let lacks = |id: &u32| !self.identities.contains_key(&SchemaId::new("", *id));
        let claim = |max_id| Claim { origin: origins.source, max_id };
        let listed = source.identities.keys().filter(|id| id.context.is_empty());
        let mut missing: Vec<_> = listed.map(|id| id.id).filter(lacks).map(claim).collect();

        let theirs = source.claims();
        let assigned = claim(source.max_ids.get("").copied().unwrap_or(0));
        let is_unclaimed = |id: &u32| !theirs.iter().any(|claim| claim.covers(*id));
        missing.extend(assigned.ids().rev().filter(is_unclaimed).find(lacks).map(claim));
        for claim in theirs.iter().filter(|claim| claim.origin != origins.here) {
            missing.extend(claim.ids().rev().find(lacks).map(|max_id| Claim { max_id, ..*claim }));
        }
        self.unstored(missing)
    }

    /// What to claim for the records of a source whose newest schemas are unknown: each block in which it has
    /// ids, or else the first. A block that is another source's stays so, or that one's mirror would stop.
    pub fn open_claims(&self, source: u64) -> Vec<Claim> {
        let mut known = self.claims();
        known.retain(|claim| claim.origin == source && claim.max_id < self.own_block());
        known.extend(known.is_empty().then_some(Claim { origin: source, max_id: 0 }));
        let mut blocks = self.unstored(known.into_iter().map(Claim::whole_block));
        blocks.retain(|block| self.claims().iter().all(|claim| claim.max_id != block.max_id));
        blocks
    }

    /// Those of the claims that cover more than the stored ones.
    pub fn unstored(&self, claims: impl IntoIterator<Item = Claim>) -> Vec<Claim> {
        let stored = |claim: &Claim| self.max_ids.get(&claim.context()).copied().unwrap_or(0);
        let mut claims = Claim::merge(claims);
        claims.retain(|claim| stored(claim) < claim.max_id);
        claims
    }
}
