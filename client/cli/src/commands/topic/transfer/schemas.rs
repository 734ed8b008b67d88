//! Carries the schemas of a topic to another registry, with their ids.
//!
//! Invariant: no record is written to a cluster in which its schema id means another schema. Records keep
//! their bytes, so an id that is taken there is a conflict. An id whose schema cannot be read is claimed
//! there instead of being refused, because binary data can look like one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidemark_client::{Admin, Client, ErrorCode};
use tidemark_formats::schemas::{Part, schema_key};
use tidemark_protocol::{
    Offset,
    messages::{RegistryCall, SchemaKey, SchemaVersion, VersionFilter},
    subject::{
        claim::{Claim, block_of, origin_of},
        context_of, topic_of,
        transfer::{self, Renaming, VersionKey},
    },
};

use super::{Item, Portion, origin::Origin};
use crate::{
    commands::schema::{Conflict, Entry, Provenance, first_conflict, import_one},
    exit::{CliError, Exit},
    format::{output, progress::Status, quantity},
};

/// Binary data can look like any number of ids. The lowest ones are kept.
const UNREADABLE_IDS_MAX: usize = 10_000;

/// The schemas that the records of a topic can name. Export files store it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::commands::topic) struct Schemas {
    versions: Vec<Entry>,
    /// Ids in the records whose schemas were deleted, or are hidden from the user.
    unreadable_ids: BTreeSet<u32>,
}

impl Schemas {
    /// For an import into the cluster of the export, where every id still means the same.
    pub(in crate::commands::topic) fn without_unreadable(&self) -> Self {
        Self { versions: self.versions.clone(), unreadable_ids: BTreeSet::new() }
    }
}

/// What the user may see of a registry.
#[derive(Default)]
struct Listing {
    versions: BTreeMap<VersionKey, SchemaVersion>,
    /// The highest id of the other versions, or 0.
    hidden_max_id: u32,
}

/// Reads the versions of `TOPIC-key` and `TOPIC-value`, those of other subjects that the records in `ranges`
/// name, and all that these refer to.
pub(in crate::commands::topic) async fn read(
    client: &Client,
    topic: &str,
    ranges: Vec<(Offset, Offset)>,
) -> Result<Schemas, CliError> {
    let admin = client.admin();
    let listed = list(&admin).await?.versions;
    let listed_ids: BTreeSet<_> = listed.values().map(|it| it.id).collect();
    let own = listed.values().filter(|it| topic_of(&it.subject) == Some(topic));
    let mut used: Vec<_> = own.cloned().collect();
    let own_ids: BTreeSet<_> = used.iter().map(|it| it.id).collect();
    let contexts = admin.registry(RegistryCall::Contexts).await?.contexts;
    let assigned = 1..=contexts.iter().map(|(_, max_id)| *max_id).max().unwrap_or(0);
    let is_foreign = |id| assigned.contains(&id) && !own_ids.contains(&id);

    let mut named = BTreeSet::new();
    let mut unreadable_ids = BTreeSet::new();
    if assigned.clone().any(is_foreign) {
        let collect = |key| match key {
            SchemaKey::Id(id) if !is_foreign(id) => {}
            SchemaKey::Id(id) if !listed_ids.contains(&id) => {
                if unreadable_ids.insert(id) && unreadable_ids.len() > UNREADABLE_IDS_MAX {
                    unreadable_ids.pop_last();
                }
            }
            key => drop(named.insert(key)),
        };
        scan(client, topic, ranges, collect).await?;
    }
    for key in named {
        let users = versions_using(&admin, key).await?;
        if users.iter().all(|it| !used.contains(it)) {
            used.extend(users.into_iter().min_by_key(|it| it.is_deleted));
        }
    }
    let versions = with_references(&admin, used, &listed).await?;
    if let Some(id) = unreadable_ids.first() {
        output::note(format_args!(
            "warning: records seem to name schema id {id}, which is hidden or deleted, so its schema is \
             left out; unless they are plain binary data, grant this user `describe` on their original \
             topic and start again"
        ));
    }
    Ok(Schemas { versions, unreadable_ids })
}

/// Reads these versions, and those that they refer to, directly or not.
async fn with_references(
    admin: &Admin,
    used: Vec<SchemaVersion>,
    listed: &BTreeMap<VersionKey, SchemaVersion>,
) -> Result<Vec<Entry>, CliError> {
    let mut unvisited: Vec<_> = used.into_iter().map(|it| (it.subject, it.version)).collect();
    let mut entries = BTreeMap::new();
    while let Some(key) = unvisited.pop() {
        if entries.contains_key(&key) {
            continue;
        }
        let version = listed.get(&key).ok_or_else(|| unlisted(&key))?;
        let schema = admin.schema(SchemaKey::Id(version.id), context_of(&version.subject)).await?;
        let entry = Entry::new(version, &schema);
        unvisited.extend(entry.references());
        entries.insert(key, entry);
    }
    Ok(entries.into_values().collect())
}

fn unlisted((subject, version): &VersionKey) -> CliError {
    CliError::error(format!(
        "a schema refers to version {version} of {subject:?}, which cannot be read"
    ))
    .with_hint("use a login that may describe that subject, or pass --without-schemas")
}

async fn list(admin: &Admin) -> Result<Listing, CliError> {
    let mut listing = Listing::default();
    loop {
        let filter = VersionFilter::Prefix { prefix: String::new(), latest_only: false };
        let after = listing.versions.keys().next_back().cloned();
        let page = admin.registry(RegistryCall::List { filter, after }).await.map_err(|error| {
            CliError::from(error)
                .context("cannot read the schemas")
                .with_hint("--without-schemas transfers the records alone")
        })?;
        let keyed = page.versions.into_iter().map(|it| ((it.subject.clone(), it.version), it));
        listing.versions.extend(keyed);
        listing.hidden_max_id = page.hidden_max_id.max(listing.hidden_max_id);
        if !page.has_more {
            return Ok(listing);
        }
    }
}

async fn versions_using(admin: &Admin, key: SchemaKey) -> Result<Vec<SchemaVersion>, CliError> {
    match admin.schema_versions(VersionFilter::Using { key, subject: String::new() }).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownSchema) => Ok(Vec::new()),
        versions => Ok(versions?),
    }
}

/// Reads the records, and passes on the schemas that they name.
async fn scan(
    client: &Client,
    topic: &str,
    ranges: Vec<(Offset, Offset)>,
    mut collect: impl FnMut(SchemaKey),
) -> Result<(), CliError> {
    let mut origin = Origin::open(client, topic, (0..).zip(ranges)).await?;
    let status = Status::new();
    let mut records = 0;
    while let Some(items) = origin.next().await? {
        for item in items {
            let Item::Portion(portion) = item else { continue };
            named_by(&portion)?.into_iter().for_each(&mut collect);
            records += u64::from(portion.batch.header.record_count);
        }
        status.show(format!("looking for schemas: {}", quantity::counted(records, "record")));
    }
    Ok(())
}

/// The schemas that a batch seems to name. Serializers write a GUID only in a header, so a prefix that looks
/// like one is binary data.
fn named_by(portion: &Portion) -> Result<BTreeSet<SchemaKey>, CliError> {
    let mut named = BTreeSet::new();
    for record in portion.batch.iter_records().map_err(|error| portion.damaged(&error))? {
        let record = record.map_err(|error| portion.damaged(&error))?;
        if record.offset < portion.from {
            continue;
        }
        for (part, bytes) in [(Part::Key, &record.key), (Part::Value, &record.value)] {
            let header = record.headers.iter().rfind(|it| it.key == part.header());
            let header = header.and_then(|it| it.value.as_deref());
            let key = bytes.as_deref().and_then(|bytes| schema_key(bytes, header));
            named.extend(key.filter(|key| matches!(key, SchemaKey::Id(_)) || header.is_some()));
        }
    }
    Ok(named)
}

/// Imports the versions that the destination lacks, after it has compared all of them with its own.
pub(in crate::commands::topic) async fn register(
    admin: &Admin,
    Schemas { versions, unreadable_ids }: &Schemas,
    source_cluster_id: &str,
    renaming: Renaming<'_>,
) -> Result<(), CliError> {
    if versions.is_empty() && unreadable_ids.is_empty() {
        return Ok(());
    }
    let mut wanted = renamed(versions, renaming);
    let listing = list(admin).await?;
    require_free(unreadable_ids, &AssignedIds::from(&listing))?;
    let here = listing.versions;
    let is_own = admin.metadata(Some(Vec::new())).await?.cluster_id == source_cluster_id;
    let source = Provenance::of_cluster(Some(source_cluster_id.to_owned()));
    require_no_conflict(admin, &wanted, &here, if is_own { &Provenance::Vouched } else { &source })
        .await?;
    let contexts = admin.registry(RegistryCall::Contexts).await?.contexts;
    reserve(admin, unreadable_ids, &contexts, origin_of(source_cluster_id)).await?;
    wanted.retain(|entry| !here.contains_key(&entry.key()));
    stay_apart(admin, &wanted, &contexts, origin_of(source_cluster_id)).await?;
    let has_schema = |Entry { version, .. }: &Entry| {
        let context = context_of(&version.subject);
        here.values()
            .any(|stored| stored.id == version.id && context_of(&stored.subject) == context)
    };
    for entry in &wanted {
        let SchemaVersion { subject, version, .. } = &entry.version;
        let failed = format!("cannot import version {version} of {subject:?}");
        match import_one(admin, entry).await {
            Ok(Ok(_)) => {}
            Ok(Err(why)) => return Err(conflict(format!("{failed}: {why}"))),
            Err(error) if error.code() != Some(ErrorCode::NotAuthorized) => {
                return Err(CliError::from(error).context(failed));
            }
            Err(_refused) if wanted.iter().all(has_schema) => {
                output::note(format_args!(
                    "note: not authorized to create the subject {subject:?}; the records can be \
                     decoded, because the cluster has their schemas under other subjects"
                ));
                break;
            }
            Err(refused) => {
                return Err(CliError::from(refused).context(failed).with_hint(
                    "use a login that may alter the cluster, or let an administrator run \
                     `tidemark schema import` first",
                ));
            }
        }
    }
    Ok(())
}

fn require_free(unreadable_ids: &BTreeSet<u32>, assigned: &AssignedIds) -> Result<(), CliError> {
    let Some(id) = unreadable_ids.iter().find(|id| assigned.may_have(**id)) else { return Ok(()) };
    let message = format!(
        "nothing was changed: records name schema id {id}, which could not be read at the source, and \
         may mean another schema in the destination cluster"
    );
    Err(CliError::new(Exit::Conflict, message).with_hint(
        "read the source with a login that has `describe` on the records' original topic; or pass \
         --without-schemas if they are plain binary data, or their consumers use another registry",
    ))
}

fn claimed(SchemaVersion { subject, id, .. }: &SchemaVersion) -> CliError {
    let message = format!(
        "nothing was changed: records of another cluster may use schema id {id} of {subject:?} in the \
         destination cluster, so consumers would decode those wrongly"
    );
    CliError::new(Exit::Conflict, message).with_hint(
        "if those records share the source's registry, run `tidemark schema import --allow-id-overlap` for it \
         there first; otherwise encode the records again with `tidemark consume --decode` and `tidemark produce --schema`",
    )
}

/// A registry continues after its highest id. If an import would move it into the block from which the source
/// assigns, this claims that block for the source, and reserves the next one.
async fn stay_apart(
    admin: &Admin,
    wanted: &[Entry],
    contexts: &[(String, u32)],
    origin: u64,
) -> Result<(), CliError> {
    let versions = wanted.iter().map(|entry| &entry.version);
    let ids = versions.filter(|it| context_of(&it.subject).is_empty()).map(|it| it.id);
    let own =
        contexts.iter().find(|(context, _)| context.is_empty()).map_or(0, |(_, max_id)| *max_id);
    let Some(max_id) = ids.max().filter(|max_id| block_of(*max_id) > own) else { return Ok(()) };
    let claim = Claim { origin, max_id }.whole_block();
    let next = RegistryCall::ReserveIds { context: String::new(), max_id: claim.max_id + 1 };
    for call in [claim.reservation(), next] {
        admin.registry(call).await.map_err(|error| {
            CliError::from(error).context(format!("cannot reserve the schema ids around {max_id}"))
        })?;
    }
    Ok(())
}

/// Keeps later registrations and the schemas of other clusters from taking these ids.
async fn reserve(
    admin: &Admin,
    ids: &BTreeSet<u32>,
    contexts: &[(String, u32)],
    origin: u64,
) -> Result<(), CliError> {
    let Some(&max_id) = ids.last() else { return Ok(()) };
    let claims = Claim::merge(ids.iter().map(|&max_id| Claim { origin, max_id }));
    let claimed = claims.iter().map(|claim| (claim.context(), claim.max_id));
    for (context, max_id) in claimed.chain([(String::new(), max_id)]) {
        // A reservation needs more rights than this comparison.
        if contexts.iter().any(|(its, reserved)| *its == context && *reserved >= max_id) {
            continue;
        }
        admin.registry(RegistryCall::ReserveIds { context, max_id }).await.map_err(|error| {
            let failed = format!("cannot reserve schema id {max_id}, which records seem to name");
            CliError::from(error).context(failed).with_hint(
                "use a login that may alter the cluster; or pass --without-schemas if the records are \
                 plain binary data",
            )
        })?;
    }
    output::note(format_args!(
        "warning: the schemas of some ids in the records could not be read at the source; new schemas \
         get ids above {max_id}, so `tidemark schema import` can still add the missing ones"
    ));
    Ok(())
}

/// The versions under their subjects at the destination, in the order of their import.
fn renamed(entries: &[Entry], renaming: Renaming<'_>) -> Vec<Entry> {
    let by_key: BTreeMap<_, _> = entries.iter().map(|entry| (entry.key(), entry)).collect();
    let used: Vec<_> = by_key.keys().cloned().collect();
    let references = |key: &VersionKey| by_key.get(key).map_or_default(|it| it.references());
    let imports = transfer::imports(&used, renaming, references).into_iter();
    let renamed = imports.filter_map(|import| {
        let mut entry = Entry::clone(by_key.get(&import.source)?);
        entry.version.subject = import.subject;
        Some(entry)
    });
    renamed.collect()
}

async fn require_no_conflict(
    admin: &Admin,
    wanted: &[Entry],
    here: &BTreeMap<VersionKey, SchemaVersion>,
    provenance: &Provenance,
) -> Result<(), CliError> {
    match first_conflict(admin, wanted, provenance).await? {
        Some(Conflict::Taken(SchemaVersion { subject, id, .. })) => {
            return Err(conflict(format!(
                "nothing was changed: schema id {id} of {subject:?} means another schema in the \
                 destination cluster, so consumers would decode the records wrongly"
            )));
        }
        Some(Conflict::Claimed(version)) => return Err(claimed(version)),
        None => {}
    }
    let other = |entry: &Entry| here.get(&entry.key()).filter(|it| it.id != entry.version.id);
    let Some(SchemaVersion { subject, version, .. }) = wanted.iter().find_map(other) else {
        return Ok(());
    };
    let message = format!(
        "nothing was changed: version {version} of {subject:?} is another schema at the destination"
    );
    Err(CliError::new(Exit::Conflict, message).with_hint(
        "choose another name for the topic, or delete that subject permanently if nothing uses it",
    ))
}

fn conflict(message: String) -> CliError {
    CliError::new(Exit::Conflict, message).with_hint(
        "encode the records again with `tidemark consume --decode` and `tidemark produce --schema`; \
         or pass --without-schemas if their consumers use another registry",
    )
}

/// Guards the import of a file that has no schemas to compare: its records may name no id of this cluster.
#[derive(Debug, Default)]
pub(in crate::commands::topic) struct AssignedIds {
    visible: BTreeSet<u32>,
    hidden_max_id: u32,
}

impl From<&Listing> for AssignedIds {
    fn from(Listing { versions, hidden_max_id }: &Listing) -> Self {
        Self { visible: versions.values().map(|it| it.id).collect(), hidden_max_id: *hidden_max_id }
    }
}

impl AssignedIds {
    pub(in crate::commands::topic) async fn of(admin: &Admin) -> Result<Self, CliError> {
        Ok(Self::from(&list(admin).await?))
    }

    fn may_have(&self, id: u32) -> bool {
        self.visible.contains(&id) || (1..=self.hidden_max_id).contains(&id)
    }

    pub(in crate::commands::topic) fn check(&self, portion: &Portion) -> Result<(), CliError> {
        if self.visible.is_empty() && self.hidden_max_id == 0 {
            return Ok(());
        }
        let is_assigned = |key: &SchemaKey| matches!(key, SchemaKey::Id(id) if self.may_have(*id));
        let Some(SchemaKey::Id(id)) = named_by(portion)?.into_iter().find(is_assigned) else {
            return Ok(());
        };
        let message = format!(
            "the file is from another cluster and has no schemas, but a record names schema id {id}, \
             which may mean another schema here"
        );
        Err(CliError::new(Exit::Conflict, message).with_hint(
            "export the topic again with its schemas; or, if the ids mean the same here, add \
             --without-schemas",
        ))
    }
}
