//! Compares the schemas of one registry with the [`Claim`]s of another, before their records meet.
//!
//! Invariant: an id that records name without its schema gets no schema but that of its own cluster. So the
//! source's schemas must not fill the claims here, and the source's claims must not cover the schemas here.

use std::collections::BTreeSet;

use tidemark_protocol::{
    messages::SchemaId,
    subject::{self, claim::Claim, context_of},
};

use super::{Catalog, follow::DISPLACED};

/// This cluster and its source, each as [`tidemark_protocol::subject::claim::origin_of`] gives it.
#[derive(Clone, Copy, Debug)]
pub struct Origins {
    pub here: u64,
    pub source: u64,
}

impl Catalog {
    fn claims(&self) -> impl Iterator<Item = Claim> {
        self.max_ids.iter().filter_map(|(context, max_id)| Claim::of_context(context, *max_id))
    }

    /// The clusters whose meaning an id without a schema may have in the records of this registry's cluster,
    /// `origin`. Other registries and release 0.5.0 claim nothing, so any gap in the ids that it assigns counts.
    fn claimants(&self, id: &SchemaId, origin: u64) -> Vec<u64> {
        let covering = self.claims().filter(|claim| id.context.is_empty() && claim.covers(id.id));
        let mut origins: Vec<_> = covering.map(|claim| claim.origin).collect();
        let max_id = self.max_ids.get(&id.context).copied().unwrap_or(0);
        if origins.is_empty() && (Claim { origin, max_id }).covers(id.id) {
            origins.push(origin);
        }
        origins
    }

    /// Whether the records here may use an id for something else than the schema that the source has, or has
    /// copied from `copied_from`.
    pub(super) fn is_claimed_against(
        &self,
        id: &SchemaId,
        source: &Self,
        origins: Origins,
        copied_from: Option<u64>,
    ) -> bool {
        let agrees = |origin: u64| {
            origin == origins.source
                || copied_from == Some(origin)
                // The source has added the missing schema since.
                || source.claims().any(|theirs| theirs.origin == origin && theirs.covers(id.id))
        };
        id.context.is_empty()
            && !self.identities.contains_key(id)
            && self.claims().any(|claim| claim.covers(id.id) && !agrees(claim.origin))
    }

    /// Whether an id is kept free for this cluster, and for no other.
    pub fn is_claimed_only_by(&self, id: &SchemaId, origin: u64) -> bool {
        let mut covering = self.claims().filter(|claim| claim.covers(id.id)).peekable();
        id.context.is_empty() && covering.peek().is_some() && covering.all(|it| it.origin == origin)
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

        let theirs: Vec<_> = source.claims().collect();
        let assigned = claim(source.max_ids.get("").copied().unwrap_or(0));
        let is_unclaimed = |id: &u32| !theirs.iter().any(|claim| claim.covers(*id));
        missing.extend(assigned.ids().rev().filter(is_unclaimed).find(lacks).map(claim));
        for claim in theirs.iter().filter(|claim| claim.origin != origins.here) {
            missing.extend(claim.ids().rev().find(lacks).map(|max_id| Claim { max_id, ..*claim }));
        }
        let mut missing = Claim::merge(missing);
        missing.retain(|claim| self.max_ids.get(&claim.context()) < Some(&claim.max_id));
        missing
    }
}
