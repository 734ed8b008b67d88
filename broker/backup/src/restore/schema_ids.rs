//! Decides which schema ids of this cluster may stand for the schemas of a restore's source.
//!
//! Invariant: an id that records may use gets no second meaning. So an id belongs to the source only if it has
//! the same schema here, if it was free, or if a receipt shows that it was reserved for that source. The
//! receipt is stored before the reservation.

use std::collections::BTreeMap;

use tidemark_coordinator::registry::{Catalog, Origins, RegistryState, id_blocks::LostIds};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{RegistryCall, SchemaId, SchemaKey},
    subject::claim::origin_of,
};
use tokio::time::Instant;

use super::{
    Restore,
    receipts::Items,
    schemas::{Backup, CALL_TIMEOUT, call},
};

const PART: &str = "schema-ids";
/// The item of a cluster's restore, which takes all ids that the source may have used.
const ALL: &str = "all";
const CONSEQUENCE: &str = "restored records may be decoded with the wrong schema";

/// Why an id of the source is not available here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    OtherSchema,
    /// It has no schema, but was reserved for another source, or its schema was deleted.
    Reserved,
}

pub(super) struct SourceIds<'a> {
    restore: &'a Restore<'a>,
    items: Items<'a>,
    /// The highest id of each context of this cluster.
    here: Vec<(String, u32)>,
}

impl<'a> SourceIds<'a> {
    pub(super) async fn load(restore: &'a Restore<'a>) -> Result<Self, Failure> {
        let items = Items::load(restore, PART).await?;
        Ok(Self { restore, items, here: call(restore, RegistryCall::Contexts).await?.contexts })
    }

    fn is_free(&self, id: &SchemaId) -> bool {
        !self.here.iter().any(|(context, max_id)| *context == id.context && id.id <= *max_id)
    }

    /// The ids of the source that do not belong to it here.
    pub(super) async fn taken(
        &self,
        source: &RegistryState,
    ) -> Result<BTreeMap<SchemaId, Taken>, Failure> {
        let used: Vec<_> = source.guids().filter(|(id, _)| !self.is_free(id)).collect();
        let (catalog, origins) = (catalog(self.restore).await?, origins(self.restore));
        let unlisted = catalog.unlisted_ids(&source.into(), origins).into_iter();
        let mut taken: BTreeMap<_, _> = unlisted.map(|id| (id, Taken::OtherSchema)).collect();
        for (id, guid) in used {
            let lookup =
                RegistryCall::Schema { key: SchemaKey::Id(id.id), subject: id.context.clone() };
            let found = match call(self.restore, lookup).await {
                Err(failure) if failure.code == ErrorCode::UnknownSchema => None,
                found => found?.schema,
            };
            let why = if let Some(found) = found {
                (found.guid != guid).then_some(Taken::OtherSchema)
            } else {
                let is_own = self.items.was_restored(ALL)
                    || self.items.was_restored(&item(id))
                    || catalog.is_claimed_only_by(id, origins.source);
                (!is_own).then_some(Taken::Reserved)
            };
            taken.extend(why.map(|why| (id.clone(), why)));
        }
        Ok(taken)
    }

    /// Stores that the free ids of the source are about to be reserved for it.
    pub(super) async fn take_free(mut self, source: &RegistryState) -> Result<(), Failure> {
        let free = source.guids().filter(|(id, _)| self.is_free(id));
        for item in free.map(|(id, _)| item(id)).collect::<Vec<_>>() {
            self.items.add(item);
        }
        self.items.store().await
    }

    /// Stores that [`Self::reservation`] has succeeded.
    pub(super) async fn take_all(mut self) -> Result<(), Failure> {
        self.items.add(ALL.to_owned());
        self.items.store().await
    }

    /// The backup can have records whose schema it lacks, so no id that the source may have used is assigned
    /// again. Fails if one has been already.
    pub(super) async fn reservation(
        &self,
        newest: Option<&Backup>,
    ) -> Result<Option<u32>, Failure> {
        let Restore { cluster_id, report, .. } = self.restore;
        if self.restore.is_own_backup() {
            return Ok(None);
        }
        let lost =
            newest.map_or(LostIds::WITHOUT_REGISTRY, |it| LostIds::new(&it.state, it.is_damaged));
        if !(self.items.was_restored(ALL) && lost.is_reserved(cluster_id, &self.here)) {
            self.require_unused(newest, &lost).await?;
        }
        match lost.reservation(cluster_id) {
            Ok(max_id) => Ok(Some(max_id)),
            Err(why) => report.refused(CONSEQUENCE, why).map(|()| None),
        }
    }

    async fn require_unused(&self, newest: Option<&Backup>, lost: &LostIds) -> Result<(), Failure> {
        let Some(Backup { state, .. }) = newest else {
            let cure = "restore a consistent cut, or into a cluster without schemas";
            return require_later_free(self.restore, &Backup::default(), cure).await;
        };
        let taken = self.taken(state).await?;
        let later =
            lost.ambiguous_id(&self.here).map(|id| (id, "may have used it after its last backup"));
        let other =
            || taken.into_keys().next().map(|id| (id, "may have used it for another schema"));
        let Some((SchemaId { context, id, .. }, why)) = later.or_else(other) else { return Ok(()) };
        let message = format!(
            "{CONSEQUENCE}: this cluster has already assigned schema id {context}{id}, or reserved it, and the \
             source {why}; restore into a cluster without schemas, and import others afterwards"
        );
        Err(Failure::new(ErrorCode::RegistryForbids, message))
    }
}

/// Claims the ids of the source that have got no schema here.
pub(super) async fn claim_missing(
    restore: &Restore<'_>,
    source: &RegistryState,
) -> Result<(), Failure> {
    for claim in catalog(restore).await?.missing_claims(&source.into(), origins(restore)) {
        call(restore, claim.reservation()).await?;
    }
    Ok(())
}

/// Fails if restored records can be newer than the backup of their registry, and the source's next ids are
/// taken here.
pub(super) async fn require_later_free(
    restore: &Restore<'_>,
    newest: &Backup,
    cure: &str,
) -> Result<(), Failure> {
    if newest.is_complete(restore) {
        return Ok(());
    }
    let Some(id) = catalog(restore).await?.threatened_id(&(&newest.state).into()) else {
        return Ok(());
    };
    let message = format!(
        "{CONSEQUENCE}: this cluster has already assigned schema id {id}, and the source may have used it \
         after the last backup of its schemas; {cure}"
    );
    Err(Failure::new(ErrorCode::RegistryForbids, message))
}

/// Keeps the ids for the source that it may have assigned after the last backup of its registry.
pub(super) async fn claim_later(
    restore: &Restore<'_>,
    source: &RegistryState,
) -> Result<(), Failure> {
    let source = Catalog::from(source);
    if let Ok(Some(max_id)) = catalog(restore).await?.reservation(&source, true) {
        call(restore, RegistryCall::ReserveIds { context: String::new(), max_id }).await?;
    }
    call(restore, source.claim_ahead(origins(restore).source).reservation()).await.map(drop)
}

fn origins(restore: &Restore<'_>) -> Origins {
    Origins { here: origin_of(&restore.broker.cluster_id), source: origin_of(restore.cluster_id) }
}

/// The listing of this cluster's registry.
async fn catalog(restore: &Restore<'_>) -> Result<Catalog, Failure> {
    let (mut catalog, mut after) = (Catalog::default(), None);
    loop {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let page =
            restore.broker.registry.catalog(None, after, deadline).await?.unwrap_or_default();
        after = catalog.add(page);
        if after.is_none() {
            return Ok(catalog);
        }
    }
}

fn item(id: &SchemaId) -> String {
    format!("{}{}", id.context, id.id)
}
