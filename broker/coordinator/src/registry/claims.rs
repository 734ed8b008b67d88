//! Compares the schemas of one registry with the [`Claim`]s of another, before their records meet.
//!
//! Invariant: an id that records name without its schema gets no schema but that of its own cluster. So the
//! source's schemas must not fill the claims here, and the source's claims must not cover the schemas here.

use std::collections::BTreeSet;

use tidemark_protocol::{
    messages::SchemaId,
    subject::{
        self,
        claim::{Claim, ID_BLOCK, block_of},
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

    /// The id that separates those of the source from all that have their meaning here from elsewhere. `None`:
    /// they are mixed, so any new schema of the source can conflict.
    pub fn boundary(&self, source: &Self, origins: Origins) -> Option<u32> {
        let boundary = self.own_block();
        let is_foreign_schema = |(id, identity): (&SchemaId, _)| {
            id.id <= boundary && source.identities.get(id) != Some(identity)
        };
        let known = source.claims().into_iter().chain(source.copies());
        let known: BTreeSet<_> = known.map(|claim| claim.origin).chain([origins.source]).collect();
        let is_foreign_claim =
            |claim: &Claim| claim.max_id <= boundary && !known.contains(&claim.origin);
        let is_mixed = source.max_id() >= boundary
            || self.identities.iter().any(is_foreign_schema)
            || self.claims().iter().any(is_foreign_claim);
        (!is_mixed).then_some(boundary)
    }

    /// The last id before the block from which this registry assigns.
    pub(super) fn own_block(&self) -> u32 {
        block_of(self.max_ids.get("").copied().unwrap_or(0))
    }

    /// The ids of the default context that a mirror has copied, each as a claim of its source.
    fn copies(&self) -> impl Iterator<Item = Claim> {
        let versions =
            self.versions.iter().filter(|((subject, _), _)| context_of(subject).is_empty());
        versions.filter_map(|(_, value)| Some(Claim { origin: value.origin?, max_id: value.id }))
    }

    /// The lowest id of a schema here that is no copy from `source`.
    pub fn first_id_beside(&self, source: u64) -> Option<u32> {
        let others = self.versions.values().filter(|value| value.origin != Some(source));
        others.map(|value| value.id).min()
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
        // These only record whose the blocks are.
        missing.push(claim(source.own_block()));
        missing.extend(source.copies().filter(|claim| claim.origin != origins.here));
        for claim in theirs.iter().filter(|claim| claim.origin != origins.here) {
            let max_id = claim.ids().rev().find(lacks).unwrap_or(block_of(claim.max_id));
            missing.push(Claim { max_id, ..*claim });
        }
        self.unstored(missing)
    }

    /// What to claim for records of `source` that may be newer than all that is known of its schemas: each
    /// block below this cluster's own in which the source, or a cluster that it copies, may assign ids.
    pub fn open_claims(&self, source: u64) -> Vec<Claim> {
        let mut known = self.claims();
        // A cluster that assigns from the first block may have left no claim.
        let is_of_another =
            known.iter().any(|claim| claim.origin == source && claim.max_id >= ID_BLOCK)
                && known.iter().any(|claim| claim.max_id < ID_BLOCK);
        known.extend((!is_of_another).then_some(Claim { origin: source, max_id: 0 }));
        known.retain(|claim| claim.max_id < self.own_block());
        self.unstored(known.into_iter().map(Claim::whole_block))
    }

    fn unstored(&self, claims: impl IntoIterator<Item = Claim>) -> Vec<Claim> {
        let stored = |claim: &Claim| self.max_ids.get(&claim.context()).copied().unwrap_or(0);
        let mut claims = Claim::merge(claims);
        claims.retain(|claim| stored(claim) < claim.max_id);
        claims
    }
}
