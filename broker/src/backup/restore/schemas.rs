//! Restores the schema registry, by reading the backup of its topic and importing what that holds.

use std::{ops::Range, time::Duration};

use futures_util::future::try_join_all;
use tidemark_bucket::{CatalogTopic, Object};
use tidemark_controller::names::quote;
use tidemark_coordinator::{
    Record, RegistryLoader,
    registry::{RegistryState, id_blocks::LostIds},
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TimestampMs,
    ids::REGISTRY_TOPIC,
    messages::{RegistryCall, RegistryResponse, SchemaVersion, StoreCall},
    subject::{context_of, split},
};
use tokio::time::Instant;

use super::{Restore, internal::Reader, receipts::Items};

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
pub(super) async fn restore(restore: &Restore<'_>, items: &mut Items<'_>) -> Result<u64, Failure> {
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
    Ok(restore.report.tolerate(WHAT, import(restore, &state, items).await)?.unwrap_or(0))
}

/// Imports the subjects of another cluster's topics, or reports why their records cannot be decoded here.
/// `has_all`: the whole registry was restored, so ids of other subjects keep their meaning too.
pub(super) async fn restore_of_topics(
    restore: &Restore<'_>,
    topics: &[(&CatalogTopic, &str)],
    has_all: bool,
) -> Result<(), Failure> {
    // The newest state has all versions that the records of any time can use.
    let Some(Backup { state, .. }) = read(restore, None).await? else { return Ok(()) };
    for (source, name) in topics {
        let imports = state.imports_of_topic(&source.name, name);
        let has_values = imports.iter().any(|it| split(&it.0.subject).1 == format!("{name}-value"));
        if !has_values && !has_all && state.version_count() > 0 {
            restore.report.warn(format!(
                "the source has no subject {}, so if the topic's records have schema ids, those may \
                 mean other schemas here; `tidemark schema import` adds them from an export",
                quote(&format!("{}-value", source.name))
            ));
        }
        for (version, addition) in imports {
            let refusal = match import_version(restore, &version, addition).await {
                Err(failure)
                    if !matches!(failure.code, ErrorCode::NotReady | ErrorCode::Timeout) =>
                {
                    failure
                }
                outcome => {
                    outcome?;
                    continue;
                }
            };
            let SchemaVersion { subject, version, id, .. } = version;
            let what = format!(
                "records of topic {} with schema id {id} may be decoded wrongly or not at all, because \
                 version {version} of {} cannot be imported",
                quote(name),
                quote(&subject)
            );
            restore.report.shortfall(what, refusal.message)?;
        }
    }
    Ok(())
}

/// If that is refused, the id still gets no new meaning.
async fn import_version(
    restore: &Restore<'_>,
    version: &SchemaVersion,
    addition: StoreCall,
) -> Result<(), Failure> {
    let outcome = restore.broker.registry.store(addition, Instant::now() + CALL_TIMEOUT).await;
    if outcome.is_err() {
        let context = context_of(&version.subject).to_owned();
        call(restore, RegistryCall::ReserveIds { context, max_id: version.id }).await?;
    }
    outcome.map(drop)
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

async fn import(
    restore: &Restore<'_>,
    state: &RegistryState,
    items: &mut Items<'_>,
) -> Result<u64, Failure> {
    let (reservations, settings) = state.configuration();
    for reservation in reservations {
        call(restore, reservation).await?;
    }
    let (registry, mut count) = (&restore.broker.registry, 0);
    let item = |(subject, version): &(String, u32)| format!("version {version} {subject}");
    for mut stage in state.imports() {
        stage.retain(|it| items.is_due(&item(it)));
        for some in stage.chunks(IMPORTS_IN_FLIGHT) {
            let importing = some
                .iter()
                .map(|it| registry.store(state.import_of(it), Instant::now() + CALL_TIMEOUT));
            try_join_all(importing.collect::<Vec<_>>()).await?;
        }
        count += stage.len() as u64;
        for version in stage {
            items.add(item(version));
        }
    }
    for setting in settings {
        let RegistryCall::Configure { scope, .. } = &setting else { unreachable!("{setting:?}") };
        if items.take(format!("settings {scope}")) {
            call(restore, setting).await?;
        }
    }
    Ok(count)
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
