//! Finds the versions that must not be imported, because their ids have another meaning in this cluster.

use futures_util::{StreamExt as _, stream};
use tidemark_client::{Admin, AdminError, ErrorCode};
use tidemark_protocol::{
    messages::{RegistryCall, SchemaKey, SchemaVersion},
    subject::{
        claim::{Claim, block_of, origin_of},
        context_of,
    },
};

use super::snapshot::Entry;

const LOOKUPS_IN_FLIGHT: usize = 16;

/// What is known of the registry that versions come from. It decides which [`Claim`]s they may fill.
#[derive(Debug)]
pub(crate) enum Provenance {
    /// They may fill all: the operator has said so, or they are from this cluster.
    Vouched,
    Registry {
        cluster_id: Option<String>,
        claims: Vec<Claim>,
    },
}

impl Provenance {
    pub(crate) const fn of_cluster(cluster_id: Option<String>) -> Self {
        Self::Registry { cluster_id, claims: Vec::new() }
    }

    /// Whether a schema may get an id that has none here. `here` has the highest id of each context.
    fn may_fill(&self, id: u32, here: &[(String, u32)]) -> bool {
        let Self::Registry { cluster_id, claims: theirs } = self else { return true };
        let origin = cluster_id.as_deref().map(origin_of);
        let claims = Claim::all(here.iter().map(|(context, max_id)| (context, max_id)));
        if claims.iter().any(|claim| claim.covers(id)) {
            return !claims.iter().any(|claim| claim.refuses(id, origin.as_slice(), theirs));
        }
        // A mirror or a restore has skipped the lower blocks for its source, and may have claimed only some.
        let reserved = here.iter().find(|(context, _)| context.is_empty());
        let is_skipped = reserved.is_some_and(|(_, max_id)| id <= block_of(*max_id));
        !is_skipped || claims.iter().any(|claim| Some(claim.origin) == origin)
    }
}

#[derive(Debug)]
pub(crate) enum Conflict<'a> {
    /// Its id belongs to another schema.
    Taken(&'a SchemaVersion),
    /// Its id is kept for another cluster, whose records may name it.
    Claimed(&'a SchemaVersion),
}

/// A taken id comes first, because no consent resolves it.
pub(crate) async fn first_conflict<'a>(
    admin: &Admin,
    entries: &'a [Entry],
    provenance: &Provenance,
) -> Result<Option<Conflict<'a>>, AdminError> {
    let used = admin.registry(RegistryCall::Contexts).await?.contexts;
    let is_claimed = |SchemaVersion { subject, id, .. }: &SchemaVersion| {
        context_of(subject).is_empty() && !provenance.may_fill(*id, &used)
    };
    let may_be_taken = entries.iter().filter(|Entry { version, .. }| {
        used.iter().any(|(context, max_id)| {
            context == context_of(&version.subject) && version.id <= *max_id
        })
    });
    let reading = stream::iter(may_be_taken).map(async |entry| {
        let SchemaVersion { subject, id, .. } = &entry.version;
        (entry, admin.schema(SchemaKey::Id(*id), context_of(subject)).await)
    });
    let mut reading = reading.buffered(LOOKUPS_IN_FLIGHT);
    let mut claimed = None;
    while let Some((entry, found)) = reading.next().await {
        let version = &entry.version;
        match found {
            Ok(stored) if stored.id.context == context_of(&version.subject) => {
                if entry.differs_from(&stored) {
                    return Ok(Some(Conflict::Taken(version)));
                }
            }
            Err(error) if error.code() != Some(ErrorCode::UnknownSchema) => return Err(error),
            _ => claimed = claimed.or_else(|| is_claimed(version).then_some(version)),
        }
    }
    Ok(claimed.map(Conflict::Claimed))
}
