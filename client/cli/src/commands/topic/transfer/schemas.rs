//! Carries the schemas of a topic to another registry, with their ids.
//!
//! Invariant: no record is written to a cluster in which its schema id means another schema. Records keep
//! their bytes, so an id that is taken there is a conflict.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_client::{Admin, Client, ErrorCode};
use tidemark_formats::schemas::{Part, schema_key};
use tidemark_protocol::{
    Offset,
    messages::{SchemaKey, SchemaVersion, VersionFilter},
    subject::{
        context_of, topic_of,
        transfer::{self, Renaming, VersionKey},
    },
};

use super::{Item, Portion, origin::Origin};
use crate::{
    commands::schema::{Entry, first_taken, import_one},
    exit::{CliError, Exit},
    format::{output, progress::Status, quantity},
};

/// Reads the versions of `TOPIC-key` and `TOPIC-value`, those of other subjects that the records in `ranges`
/// name, and all that these refer to.
pub(in crate::commands::topic) async fn read(
    client: &Client,
    topic: &str,
    ranges: Vec<(Offset, Offset)>,
) -> Result<Vec<Entry>, CliError> {
    let admin = client.admin();
    let listed = list(&admin).await?;
    let (mut used, others): (Vec<_>, Vec<_>) =
        listed.values().cloned().partition(|it| topic_of(&it.subject) == Some(topic));
    if !others.is_empty() {
        let ids = others.iter().map(|it| it.id);
        let ids = ids.filter(|id| used.iter().all(|own| own.id != *id)).collect();
        for key in scan(client, topic, ranges, &ids).await? {
            let users = versions_using(&admin, key).await?;
            if users.iter().all(|it| !used.contains(it)) {
                used.extend(users.into_iter().min_by_key(|it| it.is_deleted));
            }
        }
    }
    let mut unvisited: Vec<_> = used.into_iter().map(|it| (it.subject, it.version)).collect();
    let mut entries = BTreeMap::new();
    while let Some(key) = unvisited.pop() {
        if entries.contains_key(&key) {
            continue;
        }
        let version = listed.get(&key).ok_or_else(|| unlisted(topic, &key))?;
        let schema = admin.schema(SchemaKey::Id(version.id), context_of(&version.subject)).await?;
        let entry = Entry::new(version, &schema);
        unvisited.extend(entry.references());
        entries.insert(key, entry);
    }
    Ok(entries.into_values().collect())
}

fn unlisted(topic: &str, (subject, version): &VersionKey) -> CliError {
    CliError::error(format!(
        "`{topic}` needs version {version} of {subject:?}, which cannot be read"
    ))
    .with_hint("use a login that may describe that subject, or pass --without-schemas")
}

/// All versions that the user may see.
async fn list(admin: &Admin) -> Result<BTreeMap<VersionKey, SchemaVersion>, CliError> {
    let all = VersionFilter::Prefix { prefix: String::new(), latest_only: false };
    let versions = admin.schema_versions(all).await.map_err(|error| {
        CliError::from(error)
            .context("cannot read the schemas")
            .with_hint("--without-schemas transfers the records alone")
    })?;
    Ok(versions.into_iter().map(|it| ((it.subject.clone(), it.version), it)).collect())
}

async fn versions_using(admin: &Admin, key: SchemaKey) -> Result<Vec<SchemaVersion>, CliError> {
    match admin.schema_versions(VersionFilter::Using { key, subject: String::new() }).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownSchema) => Ok(Vec::new()),
        versions => Ok(versions?),
    }
}

/// Reads the records, to find the schemas that they name.
async fn scan(
    client: &Client,
    topic: &str,
    ranges: Vec<(Offset, Offset)>,
    ids: &BTreeSet<u32>,
) -> Result<BTreeSet<SchemaKey>, CliError> {
    let mut origin = Origin::open(client, topic, (0..).zip(ranges)).await?;
    let status = Status::new();
    let mut named = BTreeSet::new();
    let mut records = 0;
    while let Some(items) = origin.next().await? {
        for item in items {
            let Item::Portion(portion) = item else { continue };
            named.extend(named_by(&portion, ids)?);
            records += u64::from(portion.batch.header.record_count);
        }
        status.show(format!("looking for schemas: {}", quantity::counted(records, "record")));
    }
    Ok(named)
}

/// The schemas that a batch names: those of `ids`, and GUIDs in headers. Any other prefix is binary data.
fn named_by(portion: &Portion, ids: &BTreeSet<u32>) -> Result<BTreeSet<SchemaKey>, CliError> {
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
            named.extend(key.filter(|key| match key {
                SchemaKey::Id(id) => ids.contains(id),
                _ => header.is_some(),
            }));
        }
    }
    Ok(named)
}

/// Imports the versions that the destination lacks, after it has compared all of them with its own.
pub(in crate::commands::topic) async fn register(
    admin: &Admin,
    entries: &[Entry],
    renaming: Renaming<'_>,
) -> Result<(), CliError> {
    if entries.is_empty() {
        return Ok(());
    }
    let mut wanted = renamed(entries, renaming);
    let here = list(admin).await?;
    require_no_conflict(admin, &wanted, &here).await?;
    wanted.retain(|entry| !here.contains_key(&entry.key()));
    let has_schema = |Entry { version, .. }: &Entry| {
        let context = context_of(&version.subject);
        here.values().any(|it| it.id == version.id && context_of(&it.subject) == context)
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

/// The versions under their subjects at the destination, in the order of their import.
fn renamed(entries: &[Entry], renaming: Renaming<'_>) -> Vec<Entry> {
    let by_key: BTreeMap<_, _> = entries.iter().map(|entry| (entry.key(), entry)).collect();
    let used: Vec<_> = by_key.keys().cloned().collect();
    let references =
        |key: &VersionKey| by_key.get(key).map(|it| it.references()).unwrap_or_default();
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
) -> Result<(), CliError> {
    if let Some(SchemaVersion { subject, id, .. }) = first_taken(admin, wanted).await? {
        return Err(conflict(format!(
            "nothing was changed: schema id {id} of {subject:?} means another schema in the \
             destination cluster, so consumers would decode the records wrongly"
        )));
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
pub(in crate::commands::topic) struct AssignedIds(BTreeSet<u32>);

impl AssignedIds {
    pub(in crate::commands::topic) async fn of(admin: &Admin) -> Result<Self, CliError> {
        Ok(Self(list(admin).await?.into_values().map(|it| it.id).collect()))
    }

    pub(in crate::commands::topic) fn check(&self, portion: &Portion) -> Result<(), CliError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let Some(SchemaKey::Id(id)) = named_by(portion, &self.0)?.pop_first() else {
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
