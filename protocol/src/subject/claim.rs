//! Claims: schema ids that the records of a cluster may name, although its registry lacks their schemas.
//!
//! Records come without a schema if that is hidden or deleted, belongs to another topic, or was not copied in
//! time. A claim says whose ids they are, so that no import, mirror or restore gives them the schemas of
//! another cluster.
//!
//! A registry stores a claim as the highest id of an empty context. So exports, backups and the listings for
//! mirrors carry it along, also through release 0.5.0.

use std::{collections::BTreeMap, ops::RangeInclusive};

use crate::messages::{RegistryCall, state_digest};

/// Each cluster assigns its ids from the start of a block of this size.
pub const ID_BLOCK: u32 = 1_000_000;
const CONTEXT_PREFIX: &str = ":.tidemark-claim-";

/// The last id before the block of `id`.
pub const fn block_of(id: u32) -> u32 {
    id / ID_BLOCK * ID_BLOCK
}

/// The digest that stands for a cluster in claims, and in the marks of copied versions.
pub fn origin_of(cluster_id: &str) -> u64 {
    state_digest(&cluster_id)
}

/// Covers the ids of one block of the default context, as far as they have no schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// The cluster in which the ids have their meaning.
    pub origin: u64,
    pub max_id: u32,
}

impl Claim {
    /// `None` for a context of schemas.
    pub fn of_context(context: &str, max_id: u32) -> Option<Self> {
        let (origin, _block) = context.strip_prefix(CONTEXT_PREFIX)?.split_once('-')?;
        Some(Self { origin: u64::from_str_radix(origin, 16).ok()?, max_id })
    }

    /// The claims among the highest ids of a registry's contexts.
    pub fn all<'a>(max_ids: impl IntoIterator<Item = (&'a String, &'a u32)>) -> Vec<Self> {
        let claim = |(context, max_id): (&String, &u32)| Self::of_context(context, *max_id);
        max_ids.into_iter().filter_map(claim).collect()
    }

    pub fn context(self) -> String {
        format!("{CONTEXT_PREFIX}{:x}-{}:", self.origin, self.max_id / ID_BLOCK)
    }

    pub const fn ids(self) -> RangeInclusive<u32> {
        block_of(self.max_id) + 1..=self.max_id
    }

    pub fn covers(self, id: u32) -> bool {
        self.ids().contains(&id)
    }

    /// Whether it keeps `id` from getting a schema of another registry. `origins` are the clusters that the
    /// schema is known to be from. A registry that has the same claim among `theirs` has filled it since.
    pub fn refuses(self, id: u32, origins: &[u64], theirs: &[Self]) -> bool {
        let is_filled = theirs.iter().any(|claim| claim.origin == self.origin && claim.covers(id));
        self.covers(id) && !origins.contains(&self.origin) && !is_filled
    }

    /// The claim on all ids of its block.
    #[must_use]
    pub const fn whole_block(self) -> Self {
        Self { max_id: block_of(self.max_id) + (ID_BLOCK - 1), ..self }
    }

    /// The call that stores it.
    pub fn reservation(self) -> RegistryCall {
        RegistryCall::ReserveIds { context: self.context(), max_id: self.max_id }
    }

    /// The fewest claims that cover the same ids.
    pub fn merge(claims: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut highest = BTreeMap::new();
        for claim in claims {
            let kept = highest.entry((claim.origin, block_of(claim.max_id))).or_insert(claim);
            *kept = claim.max(*kept);
        }
        highest.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subject::{context_of, scope};

    #[test]
    fn a_claim_is_a_valid_context_that_covers_a_part_of_one_block() {
        let claim = Claim { origin: 0xab, max_id: 2_000_005 };
        let context = ":.tidemark-claim-ab-2:";
        assert_eq!(scope(&claim.context()).unwrap(), context_of(context));
        assert_eq!(Claim::of_context(context, claim.max_id), Some(claim));
        assert_eq!(Claim::of_context(":.staging:", 1), None);
        assert_eq!(claim.ids(), 2_000_001..=2_000_005);
        let [low, lower] = [7, 3].map(|max_id| Claim { max_id, ..claim });
        assert_eq!(Claim::merge([low, claim, lower]), [low, claim]);
    }
}
