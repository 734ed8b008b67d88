//! Keeps apart the schema ids of clusters that share records: a source, its standby, and a cluster that is
//! restored from its backup.
//!
//! Records can reach a copy before their schema does, and a lost source cannot be asked which ids it has
//! assigned. So a copy reserves whole blocks of ids, and assigns its own from the next one. Every context
//! assigns ids from the block of the default context on, so a reservation also covers contexts that do not exist yet.
//!
//! # Invariants
//!
//! - A standby assigns no id that its source assigns, as long as it has missed fewer than [`HEADROOM`].
//! - A restored cluster assigns no id that its source or a standby of that source has assigned, as long as
//!   the backup has missed fewer than [`UNCOPIED_MAX`].
//! - The reservation of a restore depends only on the backup, so repeating it changes nothing.

use std::{collections::BTreeMap, ops::Range};

use tidemark_protocol::{
    batch::crc32c,
    messages::SchemaId,
    subject::claim::{Claim, ID_BLOCK, block_of},
};

use super::{NUMBER_MAX, RegistryState};

/// How many further ids a source may use before its standby hears of them.
pub const HEADROOM: u32 = ID_BLOCK / 2;
/// How many further ids a source may use before its backup has them.
pub const UNCOPIED_MAX: u32 = ID_BLOCK / 4;
/// The blocks for a restore that cannot tell how far its source had come. A cluster would need a hundred
/// fail-backs to reach the first, and more than a hundred blocks remain after the last.
const DISTANT_BLOCKS: Range<u32> = 100..2_000;

/// What the standby of a source with this highest id reserves. `None`: no whole block would be left.
pub(super) fn above(max_id: u32) -> Option<u32> {
    let reserved = max_id.saturating_add(HEADROOM).checked_next_multiple_of(ID_BLOCK);
    reserved.filter(|it| *it <= NUMBER_MAX - ID_BLOCK)
}

/// The source may itself have been given a distant block, which is why the choice varies.
fn distant(source_cluster_id: &str) -> u32 {
    let count = DISTANT_BLOCKS.end - DISTANT_BLOCKS.start;
    (DISTANT_BLOCKS.start + crc32c(source_cluster_id.as_bytes()) % count) * ID_BLOCK
}

/// What a backup tells of the ids that its cluster had assigned when it was lost.
#[derive(Clone, Debug)]
pub struct LostIds {
    /// The highest id that the backup has in each context. `None`: the cluster had no registry.
    max_ids: Option<BTreeMap<String, u32>>,
    /// Whether the backup may lack a reservation, and so any number of ids.
    is_unbounded: bool,
}

impl LostIds {
    pub const WITHOUT_REGISTRY: Self = Self { max_ids: None, is_unbounded: false };

    /// `newest` is all that can be read of the registry.
    pub fn new(newest: &RegistryState, is_damaged: bool) -> Self {
        // A restore and a mirror begin a registry with their reservation, so an empty one may lack that.
        let is_unbounded = is_damaged || newest.max_ids.is_empty();
        Self { max_ids: Some(newest.max_ids.clone()), is_unbounded }
    }

    fn max_id(&self) -> u32 {
        self.max_ids.iter().flat_map(BTreeMap::values).copied().max().unwrap_or(0)
    }

    /// The `max_id` that the restored cluster reserves in the default context. Fails if no ids are left.
    pub fn reservation(&self, source_cluster_id: &str) -> Result<u32, String> {
        let max_id = self.max_id();
        let of_standby = above(max_id.saturating_add(UNCOPIED_MAX));
        let next = of_standby
            .and_then(above)
            .ok_or_else(|| format!("the source's schema ids reach {max_id}, so none are left"))?;
        assert!(next > max_id + UNCOPIED_MAX + ID_BLOCK, "{next} skips no block after {max_id}");
        Ok(if self.is_unbounded { next.max(distant(source_cluster_id)) } else { next })
    }

    /// Whether the default context is in a block that a restore of this source reserves. `here` has the highest
    /// id of each context.
    pub fn is_reserved(&self, source_cluster_id: &str, here: &[(String, u32)]) -> bool {
        let reserved = here.iter().find(|(context, _)| context.is_empty()).map(|it| block_of(it.1));
        // Damage that made an earlier run go far may have been repaired since.
        let own = [self.reservation(source_cluster_id).ok(), Some(distant(source_cluster_id))];
        reserved.is_some() && own.contains(&reserved)
    }

    /// An id that this cluster has assigned before the restore, and that the source may have given to another
    /// schema.
    pub fn ambiguous_id(&self, here: &[(String, u32)]) -> Option<SchemaId> {
        let known = self.max_ids.as_ref()?;
        let mut assigned =
            here.iter().filter(|(context, max_id)| Claim::of_context(context, *max_id).is_none());
        let beyond = assigned.find(|(context, max_id)| Some(max_id) > known.get(context));
        beyond.map(|(context, max_id)| SchemaId::new(context, *max_id))
    }
}
