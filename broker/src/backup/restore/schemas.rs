//! Restores the schema registry, by reading the backup of its topic and importing what that holds.

use std::{ops::Range, time::Duration};

use futures_util::future::try_join_all;
use tidemark_bucket::{CatalogTopic, Object};
use tidemark_coordinator::{
    Record, RegistryLoader,
    registry::{RegistryState, id_blocks::LostIds},
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TimestampMs,
    ids::REGISTRY_TOPIC,
    messages::{RegistryCall, RegistryResponse},
};
use tokio::time::Instant;

use super::{Restore, internal::Reader};

/// So few that `try_join_all` polls them in a fixed order, which keeps a simulated run repeatable.
const IMPORTS_IN_FLIGHT: usize = 30;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const WHAT: &str = "the schemas";

/// What can be read of a registry's backup.
struct Backup {
    state: RegistryState,
    is_damaged: bool,
}

/// Reports what [`restore`] would find, and changes nothing.
pub(super) async fn survey(restore: &Restore<'_>) -> Result<(), Failure> {
    reservation(restore, read(restore, None).await?.as_ref()).await.map(drop)
}

/// Returns the number of versions. A schema of this cluster is never replaced.
pub(super) async fn restore(restore: &Restore<'_>) -> Result<u64, Failure> {
    // Whatever the time to restore to, the source's applications have seen all of its ids.
    let mut backup = read(restore, None).await?;
    if let Some(max_id) = reservation(restore, backup.as_ref()).await? {
        call(restore, RegistryCall::ReserveIds { context: String::new(), max_id }).await?;
        tracing::info!("schemas that are registered here now get ids above {max_id}");
    }
    if let Some(at_ms) = restore.request.at_ms {
        drop(backup);
        backup = read(restore, Some(at_ms)).await?;
    }
    let Some(Backup { state, .. }) = backup else { return Ok(0) };
    Ok(restore.report.tolerate(WHAT, import(restore, &state).await)?.unwrap_or(0))
}

/// The backup can have records whose schema it lacks, so no id that the source may have used is assigned
/// again. Fails if one has been already.
async fn reservation(
    restore: &Restore<'_>,
    newest: Option<&Backup>,
) -> Result<Option<u32>, Failure> {
    if restore.is_own_backup() {
        return Ok(None);
    }
    let lost =
        newest.map_or(LostIds::WITHOUT_REGISTRY, |it| LostIds::new(&it.state, it.is_damaged));
    let consequence = "restored records may be decoded with the wrong schema";
    let here = call(restore, RegistryCall::Contexts).await?.contexts;
    if let Some(id) = lost.ambiguous_id(restore.cluster_id, &here) {
        let message = format!(
            "{consequence}: this cluster has already assigned schema id {}{}, which the source may have \
             used after its last backup; restore into a cluster without schemas, and import others afterwards",
            id.context, id.id
        );
        return Err(Failure::new(ErrorCode::RegistryForbids, message));
    }
    match lost.reservation(restore.cluster_id) {
        Ok(max_id) => Ok(Some(max_id)),
        Err(why) => restore.report.shortfall(consequence, why).map(|()| None),
    }
}

async fn import(restore: &Restore<'_>, state: &RegistryState) -> Result<u64, Failure> {
    let (reservations, settings) = state.configuration();
    for reservation in reservations {
        call(restore, reservation).await?;
    }
    let registry = &restore.broker.registry;
    for mut stage in state.imports() {
        while !stage.is_empty() {
            let some = stage.split_off(stage.len().saturating_sub(IMPORTS_IN_FLIGHT));
            let importing = some
                .into_iter()
                .map(|it| registry.store(state.import_of(it), Instant::now() + CALL_TIMEOUT));
            try_join_all(importing.collect::<Vec<_>>()).await?;
        }
    }
    for setting in settings {
        call(restore, setting).await?;
    }
    Ok(state.version_count() as u64)
}

async fn call(restore: &Restore<'_>, call: RegistryCall) -> Result<RegistryResponse, Failure> {
    restore.broker.registry.call(call, Instant::now() + CALL_TIMEOUT).await
}

/// `None`: the source had no registry. One that cannot be read is a shortfall, and counts as empty.
async fn read(
    restore: &Restore<'_>,
    at_ms: Option<TimestampMs>,
) -> Result<Option<Backup>, Failure> {
    let Some(topic) = restore.catalog.topics.iter().find(|it| it.name == REGISTRY_TOPIC) else {
        return Ok(None);
    };
    let backup = restore.report.tolerate(WHAT, Box::pin(load(restore, topic, at_ms)).await)?;
    Ok(backup.or_else(|| Some(Backup { state: RegistryState::default(), is_damaged: true })))
}

async fn load(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    at_ms: Option<TimestampMs>,
) -> Result<Backup, Failure> {
    let corrupt = |why: String| {
        Failure::new(ErrorCode::CorruptData, format!("the backup of the schema registry: {why}"))
    };
    let mut reader = Reader::open(restore, (topic, 0), at_ms, "schemas may be missing").await?;
    let mut loader = RegistryLoader::default();
    while let Some((object, offsets)) = reader.next().await? {
        let replaying = move || replay(&object, offsets, loader);
        loader = restore.broker.registry.compute(replaying).await?.map_err(corrupt)?;
    }
    let state = loader.state().map_err(|error| corrupt(error.to_string()))?;
    Ok(Backup { state, is_damaged: reader.has_skipped || reader.has_damaged_manifest })
}

fn replay(
    object: &Object,
    Range { start: from, end }: Range<Offset>,
    mut loader: RegistryLoader,
) -> Result<RegistryLoader, String> {
    for batch in object.batches(from, end) {
        for record in batch.records().map_err(|error| error.to_string())? {
            let (offset, key) = (record.offset, record.key.unwrap_or_default().to_vec());
            let record = Record { key, value: record.value.map(|value| value.to_vec()) };
            if offset >= from && !record.is_opening() {
                loader.replay(offset, &record).map_err(|error| error.to_string())?;
            }
        }
    }
    Ok(loader)
}
