//! Restores the schema registry, by reading the backup of its topic and importing what that holds.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use futures_util::future::try_join_all;
use tidemark_bucket::{CatalogTopic, Object, consistent::ConsistentCut};
use tidemark_controller::names::quote;
use tidemark_coordinator::{Record, RegistryLoader, registry::RegistryState};
use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    ids::REGISTRY_TOPIC,
    messages::{RegistryCall, RegistryResponse, SchemaId, SchemaKey, SchemaVersion},
    subject::context_of,
};
use tokio::time::Instant;

use super::{
    Restore,
    internal::{AsOf, Reader},
    plan::Basis,
    receipts::Items,
    schema_ids::{SourceIds, Taken, claim_later, claim_missing, require_later_free},
    topics::restored_as,
    verdict::Internal,
};

/// The number of versions that are imported concurrently. It is so small that `try_join_all` polls
/// them in a fixed order, which keeps a simulated run repeatable.
const IMPORTS_IN_FLIGHT: usize = 30;
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const WHAT: &str = "the schemas";
/// The part of the receipts that has the versions that any restore has imported.
const IMPORTED: &str = "imported-schemas";

/// What can be read of a registry's backup.
#[derive(Default)]
pub(super) struct Backup {
    pub(super) state: RegistryState,
    pub(super) is_damaged: bool,
}

impl Backup {
    /// Whether it has every id that a restored record can name. Only a consistent cut shows that.
    pub(super) fn is_complete(&self, restore: &Restore<'_>) -> bool {
        !self.is_damaged && restore.plan.consistent().is_some()
    }
}

/// Reports what [`restore`] would find, and changes nothing.
pub(super) async fn survey(restore: &Restore<'_>) -> Result<(), Failure> {
    let newest = read(restore, AsOf::NEWEST).await?;
    let ids = SourceIds::load(restore).await?;
    ids.reservation(newest.as_ref()).await?;
    drop(newest);
    if let Some(as_of) = earlier_state(restore) {
        read(restore, as_of).await?;
    }
    Ok(())
}

fn earlier_state<'a>(restore: &Restore<'a>) -> Option<AsOf<'a>> {
    let at_cut = restore.plan.consistent().map(|cut| AsOf::basis(Basis::Cut(cut)));
    at_cut.or(restore.request.at_ms.map(|_| AsOf::wanted_time(restore)))
}

/// Returns the number of versions. A schema of this cluster is never replaced.
pub(crate) async fn restore(restore: &Restore<'_>, items: &mut Items<'_>) -> Result<u64, Failure> {
    // Whatever the time to restore to, the source's applications have seen all of its ids.
    let mut backup = read(restore, AsOf::NEWEST).await?;
    let ids = SourceIds::load(restore).await?;
    if let Some(max_id) = ids.reservation(backup.as_ref()).await? {
        ids.take_all().await?;
        call(restore, RegistryCall::ReserveIds { context: String::new(), max_id }).await?;
        tracing::info!("schemas that are registered here now get ids above {max_id}");
    }
    if let Some(as_of) = earlier_state(restore) {
        drop(backup);
        backup = read(restore, as_of).await?;
    }
    let Some(Backup { state, .. }) = backup else {
        if !Backup::default().is_complete(restore) && !restore.is_own_backup() {
            claim_later(restore, &RegistryState::default()).await?;
        }
        return Ok(0);
    };
    Ok(restore.report.tolerate(WHAT, import(restore, &state, items).await)?.unwrap_or(0))
}

/// Imports the subjects of another cluster's topics. The topics' records can also use any other
/// schema id of the source. So no registration gets one of the source's ids from now on, and an
/// id that is taken already needs the operator's consent.
pub(super) async fn restore_of_topics(
    restore: &Restore<'_>,
    topics: &[(&CatalogTopic, &str)],
) -> Result<(), Failure> {
    let newest = read(restore, AsOf::NEWEST).await?;
    if newest.is_none() && Backup::default().is_complete(restore) {
        return Ok(());
    }
    let newest = newest.unwrap_or_default();
    let state = &newest.state;
    let ids = SourceIds::load(restore).await?;
    let taken = ids.taken(state).await?;
    if !topics.is_empty() && !restore.request.allows_id_overlap {
        require_none(&taken)?;
        let cure = "add --allow-id-overlap if no record of the topic names such an id";
        require_later_free(restore, &newest, cure).await?;
    }
    ids.take_free(state).await?;
    for reservation in state.configuration().0 {
        let what =
            || "schemas that are registered later may get ids of the restored records".to_owned();
        report_refusal(restore, call(restore, reservation).await, what)?;
    }
    let mut own = BTreeSet::new();
    let mut items = Items::load(restore, IMPORTED).await?;
    for (source, name) in topics {
        let is_repeated = restored_as(&restore.broker.image(), name, source.id).is_some();
        // Versions may have been deleted since, and the newest records may use later ones than the cut has.
        let earlier = read_with(restore, source).await?;
        let states = earlier.iter().map(|backup| &backup.state).chain([state]);
        let imports: Vec<_> =
            states.flat_map(|state| state.imports_of_topic(&source.name, name)).collect();
        let mut seen = BTreeSet::new();
        for (SchemaVersion { subject, version, id, .. }, addition) in imports {
            let schema_id = SchemaId::new(context_of(&subject), id);
            let item = format!("version {version} {subject}");
            if !seen.insert(item.clone()) {
                continue;
            }
            own.insert(schema_id.clone());
            if is_repeated && !items.is_due(&item) {
                continue;
            }
            let outcome = if taken.get(&schema_id) == Some(&Taken::Reserved) {
                let message = format!("id {id} is reserved here, so other records may use it");
                Err(Failure::new(ErrorCode::RegistryForbids, message))
            } else {
                restore.broker.registry.store(addition, Instant::now() + CALL_TIMEOUT).await
            };
            if outcome.is_ok() {
                items.add(item);
            }
            report_refusal(restore, outcome, || {
                format!(
                    "records of topic {} with schema id {id} may be decoded wrongly or not at all, because \
                 version {version} of {} cannot be imported",
                    quote(name),
                    quote(&subject)
                )
            })?;
        }
    }
    if let Some(SchemaId { context, id, .. }) = taken.keys().find(|id| !own.contains(id)) {
        restore.report.warn(format!(
            "the source's schema id {context}{id}, and perhaps others, mean other schemas here. Records \
             that use no live version of TOPIC-key or TOPIC-value can be decoded wrongly"
        ));
    }
    claim_missing(restore, state).await?;
    if !newest.is_complete(restore) {
        claim_later(restore, state).await?;
    }
    items.store().await
}

fn require_none(taken: &BTreeMap<SchemaId, Taken>) -> Result<(), Failure> {
    let Some(SchemaId { context, id, .. }) = taken.keys().next() else { return Ok(()) };
    let message = format!(
        "nothing was restored: the source's schema id {context}{id} is taken or reserved here, so records \
         could be decoded wrongly; restore into a cluster without schemas, or add --allow-id-overlap if \
         no record of the topic names such an id"
    );
    Err(Failure::new(ErrorCode::RegistryForbids, message))
}

/// The registry as it was at the time to which a topic is restored. `None`: that is its newest state.
async fn read_with(restore: &Restore<'_>, topic: &CatalogTopic) -> Result<Option<Backup>, Failure> {
    // The deletion of an empty topic does not wait for the registry's upload.
    let has_registry =
        |cut: &ConsistentCut| registry(restore).is_some_and(|topic| cut.topic(topic.id).is_some());
    let closed = restore.closed(topic).await?.filter(has_registry);
    let at_deletion = || AsOf::basis(restore.basis_of(topic, closed.as_ref()));
    let as_of = restore.is_wanted_as_deleted(topic).then(at_deletion);
    let Some(as_of) = as_of.or(earlier_state(restore)) else { return Ok(None) };
    read(restore, as_of).await
}

/// Imports the schemas that topics of this cluster had at the restored time, and that have been
/// deleted since.
pub(super) async fn restore_deleted(
    restore: &Restore<'_>,
    topics: &[(&CatalogTopic, &str)],
) -> Result<(), Failure> {
    for (source, name) in topics {
        let Some(Backup { state, .. }) = read_with(restore, source).await? else { continue };
        for (SchemaVersion { subject, version, id, is_deleted, .. }, addition) in
            state.imports_of_topic(&source.name, name)
        {
            // Consumers need only the id. The producers of a topic that gets its name back need the subject too.
            let context = context_of(&subject).to_owned();
            let mut needed =
                vec![RegistryCall::Schema { key: SchemaKey::Id(id), subject: context }];
            if source.name == *name && !is_deleted {
                let subject = subject.clone();
                let version = Some(version);
                needed.push(RegistryCall::Version { subject, version, deleted: false });
            }
            let mut outcome = look_up(restore, &needed).await;
            if outcome.as_ref().is_err_and(is_unknown) {
                let deadline = Instant::now() + CALL_TIMEOUT;
                outcome = match restore.broker.registry.store(addition, deadline).await {
                    // An import undoes no soft deletion.
                    Ok(_) => look_up(restore, &needed).await,
                    Err(refusal) => Err(refusal),
                };
            }
            report_refusal(restore, outcome, || {
                format!(
                    "topic {} lacks version {version} of {}, with schema id {id}, which was deleted and cannot be \
                     imported; register that schema again, under any subject",
                    quote(name),
                    quote(&subject)
                )
            })?;
        }
    }
    Ok(())
}

async fn look_up(restore: &Restore<'_>, lookups: &[RegistryCall]) -> Result<(), Failure> {
    for lookup in lookups {
        call(restore, lookup.clone()).await?;
    }
    Ok(())
}

fn is_unknown(failure: &Failure) -> bool {
    use ErrorCode::{UnknownSchema, UnknownSchemaVersion, UnknownSubject};
    matches!(failure.code, UnknownSchema | UnknownSchemaVersion | UnknownSubject)
}

/// A failure that another attempt could cure ends the step instead.
fn report_refusal<T>(
    restore: &Restore<'_>,
    outcome: Result<T, Failure>,
    consequence: impl FnOnce() -> String,
) -> Result<(), Failure> {
    match outcome {
        Err(failure) if !matches!(failure.code, ErrorCode::NotReady | ErrorCode::Timeout) => {
            restore.report.refused(consequence(), failure.message)
        }
        outcome => outcome.map(drop),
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
    let registry = &restore.broker.registry;
    let mut count = 0;
    let item = |(subject, version): &(String, u32)| format!("version {version} {subject}");
    let mut imported = Items::load(restore, IMPORTED).await?;
    for mut stage in state.imports() {
        stage.retain(|it| items.is_due(&item(it)));
        for some in stage.chunks(IMPORTS_IN_FLIGHT) {
            let importing = some.iter().map(|version| {
                registry.store(state.import_of(version), Instant::now() + CALL_TIMEOUT)
            });
            try_join_all(importing.collect::<Vec<_>>()).await?;
        }
        count += stage.len() as u64;
        for version in stage {
            items.add(item(version));
            imported.add(item(version));
        }
    }
    imported.store().await?;
    claim_missing(restore, state).await?;
    if !restore.is_own_backup() {
        claim_later(restore, state).await?;
    }
    for setting in settings {
        let RegistryCall::Configure { scope, .. } = &setting else { unreachable!("{setting:?}") };
        if items.take(format!("settings {scope}")) {
            call(restore, setting).await?;
        }
    }
    Ok(count)
}

pub(super) async fn call(
    restore: &Restore<'_>,
    call: RegistryCall,
) -> Result<RegistryResponse, Failure> {
    restore.broker.registry.call(call, Instant::now() + CALL_TIMEOUT).await
}

fn registry<'a>(restore: &Restore<'a>) -> Option<&'a CatalogTopic> {
    restore.catalog.topics.iter().find(|it| it.name == REGISTRY_TOPIC)
}

/// `None`: the source had no registry. One that cannot be read is a shortfall, and counts as empty.
async fn read(restore: &Restore<'_>, as_of: AsOf<'_>) -> Result<Option<Backup>, Failure> {
    let Some(topic) = registry(restore) else {
        return Ok(None);
    };
    let backup = restore.report.tolerate(WHAT, Box::pin(load(restore, topic, as_of)).await)?;
    Ok(backup.or_else(|| Some(Backup { state: RegistryState::default(), is_damaged: true })))
}

async fn load(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    as_of: AsOf<'_>,
) -> Result<Backup, Failure> {
    let corrupt = |why: String| {
        Failure::new(ErrorCode::CorruptData, format!("the backup of the schema registry: {why}"))
    };
    let mut reader = Reader::open(restore, topic, 0, as_of, Internal::Schemas).await?;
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
            let offset = record.offset;
            let key = record.key.unwrap_or_default().to_vec();
            let record = Record { key, value: record.value.map(|value| value.to_vec()) };
            if offset >= from && !record.is_opening() {
                loader.replay(offset, &record).map_err(|error| error.to_string())?;
            }
        }
    }
    Ok(loader)
}
