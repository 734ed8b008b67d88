//! Compares the files' schemas with the registry.
//!
//! Invariant: a version with an id gets that id and its number, or the plan is refused.

mod settings;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidemark_client::{Admin, AdminError, ErrorCode};
use tidemark_protocol::{
    messages::{RegistryCall, SchemaDefinition, SchemaVersion, VersionFilter},
    subject::{
        context_of, qualified, split,
        transfer::{self, VersionKey},
    },
};

use self::settings::Scopes;
use super::{
    REQUESTS_IN_FLIGHT,
    change::Change,
    file::Origin,
    plan::{Stage, Step},
    wanted::{Defined, Subject, Wanted},
};
use crate::{
    commands::schema::{Conflict, Entry, Provenance, all_settings, first_conflict},
    exit::{CliError, Exit},
};

/// The versions of each subject, by number.
type Listed = BTreeMap<String, BTreeMap<u32, SchemaVersion>>;

fn step(stage: Stage, change: Change, at: &Origin) -> Step {
    Step { stage, change, at: Some(at.clone()) }
}

fn conflict(at: &Origin, why: &str) -> CliError {
    CliError::new(Exit::Conflict, format!("{at}: {why}"))
}

/// The steps for the registry, each after those that it refers to.
pub(super) async fn plan(
    admin: &Admin,
    wanted: &Wanted,
    provenance: &Provenance,
) -> Result<Vec<Step>, CliError> {
    if wanted.subjects.is_empty() {
        return Ok(Vec::new());
    }
    let mut listed = Listed::new();
    for version in admin
        .schema_versions(VersionFilter::Prefix { prefix: String::new(), latest_only: false })
        .await?
    {
        listed.entry(version.subject.clone()).or_default().insert(version.version, version);
    }
    require_visible(admin, wanted, &listed).await?;
    let (scopes, mut steps) = Scopes::plan(all_settings(admin).await?, wanted);
    require_free_ids(admin, wanted, provenance).await?;
    steps.extend(imports(wanted, &listed)?);
    steps.extend(registrations(admin, wanted, &listed, &scopes).await?);
    let deletions = deletions(admin, wanted, &listed, &steps).await?;
    steps.extend(deletions);
    steps.iter().try_for_each(|step| scopes.require_mode(step))?;
    Ok(steps)
}

/// The listings lack the subjects that the caller may not see, but a question about one is refused.
async fn require_visible(admin: &Admin, wanted: &Wanted, listed: &Listed) -> Result<(), CliError> {
    let unseen = wanted.subjects.iter().filter(|(name, Defined { value: subject, .. })| {
        let gets_versions = !subject.pinned.is_empty() || !subject.unpinned.is_empty();
        !split(name).1.is_empty() && !listed.contains_key(*name) && !gets_versions
    });
    let asking =
        stream::iter(unseen).map(async |(name, subject): (&String, &Defined<Subject>)| match admin
            .schema_versions(VersionFilter::Subject(name.clone()))
            .await
        {
            Err(error) if error.code() != Some(ErrorCode::UnknownSubject) => {
                Err(CliError::from(error).context(&subject.at))
            }
            _ => Ok(()),
        });
    asking.buffered(REQUESTS_IN_FLIGHT).try_collect().await
}

/// A version is deleted after those that refer to it.
async fn deletions(
    admin: &Admin,
    wanted: &Wanted,
    listed: &Listed,
    earlier: &[Step],
) -> Result<Vec<Step>, CliError> {
    let mut referrers = BTreeMap::new();
    for (name, Defined { value: subject, .. }) in &wanted.subjects {
        let marked = subject.pinned.iter().map(|it| &it.value.version).filter(|it| it.is_deleted);
        let marked: BTreeSet<_> = marked.map(|it| it.version).collect();
        let live = listed
            .get(name)
            .into_iter()
            .flat_map(BTreeMap::values)
            .filter(|version| !version.is_deleted);
        for version in
            live.map(|it| it.version).filter(|it| subject.is_absent || marked.contains(it))
        {
            let found = admin
                .schema_versions(VersionFilter::Referencing { subject: name.clone(), version })
                .await?;
            let found = found
                .into_iter()
                .filter(|version| !version.is_deleted)
                .map(|version| (version.subject, version.version));
            referrers.insert((name.clone(), version), found.collect::<Vec<_>>());
        }
    }
    for step in earlier {
        let (referrer, definition) = match &step.change {
            Change::RegisterSchema { subject, version, definition, .. } => {
                ((subject.clone(), *version), definition)
            }
            Change::ImportSchema(entry) if !entry.version.is_deleted => {
                (entry.key(), &entry.definition)
            }
            _ => continue,
        };
        for key in references(&referrer.0, definition) {
            referrers.entry(key).and_modify(|found| found.push(referrer.clone()));
        }
    }
    for ((name, version), found) in &referrers {
        if let Some((other, _)) = found.iter().find(|key| !referrers.contains_key(key)) {
            let why = format!("{other} refers to version {version} of {name}");
            return Err(conflict(&wanted.subjects[name].at, &why)
                .with_hint("delete that subject too, or keep this one"));
        }
    }
    let ordered = transfer::stages(referrers.keys().collect(), |key| referrers[key].clone());
    let deletion = |(subject, version): &(String, u32)| {
        let id = listed[subject][version].id;
        let change = Change::DeleteSchema { subject: subject.clone(), version: *version, id };
        step(Stage::SchemaDeletions, change, &wanted.subjects[subject].at)
    };
    Ok(ordered.into_iter().flatten().map(deletion).collect())
}

/// The versions that have an id in the files.
fn pinned(wanted: &Wanted) -> BTreeMap<VersionKey, &Defined<Entry>> {
    let pinned = wanted.subjects.values().flat_map(|subject| &subject.value.pinned);
    pinned.map(|entry| (entry.value.key(), entry)).collect()
}

async fn require_free_ids(
    admin: &Admin,
    wanted: &Wanted,
    provenance: &Provenance,
) -> Result<(), CliError> {
    let pinned = pinned(wanted);
    let entries: Vec<Entry> = pinned.values().map(|it| it.value.clone()).collect();
    let (version, why, hint) = match first_conflict(admin, &entries, provenance).await? {
        None => return Ok(()),
        Some(Conflict::Taken(version)) => (
            version,
            "belongs to another schema in this cluster",
            "correct the file, or remove `id` and `version` if no record has that id",
        ),
        Some(Conflict::Claimed(version)) => (
            version,
            "is kept for records that were mirrored, restored or imported here",
            "if this is their schema, wait until the mirror has copied it, or add --allow-id-overlap; otherwise \
             remove `id` and `version`",
        ),
    };
    let at = &pinned[&(version.subject.clone(), version.version)].at;
    Err(conflict(at, &format!("id {} {why}", version.id)).with_hint(hint))
}

fn imports(wanted: &Wanted, listed: &Listed) -> Result<Vec<Step>, CliError> {
    let pinned = pinned(wanted);
    let mut missing = BTreeSet::new();
    let mut by_id = BTreeMap::new();
    for (key @ (subject, number), Defined { value: entry, at }) in &pinned {
        let first =
            by_id.entry((context_of(subject), entry.version.id)).or_insert(&entry.definition);
        if first.text != entry.definition.text {
            return Err(at.error(format!(
                "another schema in the files has the id {} too",
                entry.version.id
            )));
        }
        match listed.get(subject).and_then(|versions| versions.get(number)) {
            Some(existing) if existing.id != entry.version.id => {
                return Err(conflict(
                    at,
                    &format!("version {number} of {subject} has the id {} here", existing.id),
                ));
            }
            Some(existing) if existing.is_deleted && !entry.version.is_deleted => {
                let why = format!(
                    "version {number} of {subject} is soft-deleted here, which cannot be undone"
                );
                return Err(conflict(at, &why)
                    .with_hint("mark it `deleted: true`, and add the schema as a new version"));
            }
            Some(_) => {}
            None => drop(missing.insert(key)),
        }
    }
    for Defined { value: entry, at } in missing.iter().map(|key| pinned[*key]) {
        let is_known = |key: &&(String, u32)| pinned.contains_key(*key) || exists(listed, key);
        if let Some((subject, number)) = entry.references().iter().find(|key| !is_known(key)) {
            return Err(at.error(format!(
                "it refers to version {number} of {subject}, which does not exist"
            )));
        }
    }
    let ordered =
        transfer::stages(missing, |key| pinned[key].value.references()).into_iter().flatten();
    let import = |entry: &Defined<Entry>| {
        step(Stage::Schemas, Change::ImportSchema(entry.value.clone()), &entry.at)
    };
    Ok(ordered.map(|key| import(pinned[key])).collect())
}

fn exists(listed: &Listed, (subject, number): &(String, u32)) -> bool {
    listed.get(subject).is_some_and(|versions| versions.contains_key(number))
}

fn references<'a>(
    subject: &'a str,
    definition: &'a SchemaDefinition,
) -> impl Iterator<Item = (String, u32)> {
    definition.references.iter().map(|it| (qualified(context_of(subject), &it.subject), it.version))
}

/// Whether the subject has this schema as a live version.
async fn has(
    admin: &Admin,
    subject: &str,
    definition: &SchemaDefinition,
) -> Result<bool, AdminError> {
    let subject = subject.to_owned();
    let definition = definition.clone();
    match admin
        .registry(RegistryCall::LookUp { subject, definition, normalize: false, deleted: false })
        .await
    {
        Err(error)
            if matches!(
                error.code(),
                Some(ErrorCode::UnknownSchema | ErrorCode::UnknownSubject)
            ) =>
        {
            Ok(false)
        }
        outcome => outcome.map(|_| true),
    }
}

async fn registrations(
    admin: &Admin,
    wanted: &Wanted,
    listed: &Listed,
    scopes: &Scopes,
) -> Result<Vec<Step>, CliError> {
    let all = wanted
        .subjects
        .iter()
        .flat_map(|(name, subject)| subject.value.unpinned.iter().map(move |one| (name, one)));
    let looking =
        stream::iter(all).map(async |(name, version): (&String, &Defined<SchemaDefinition>)| {
            let may_exist = listed.contains_key(name)
                && references(name, &version.value).all(|key| exists(listed, &key));
            let found = if may_exist { has(admin, name, &version.value).await } else { Ok(false) };
            let found = found.map_err(|error| CliError::from(error).context(&version.at))?;
            Ok::<_, CliError>((!found).then_some((name, version)))
        });
    let missing: Vec<_> = looking.buffered(REQUESTS_IN_FLIGHT).try_collect().await?;
    // A new version is taken to get the next number of its subject.
    let mut numbered = BTreeMap::new();
    let mut last = BTreeMap::new();
    for (name, version) in missing.into_iter().flatten() {
        let pinned = wanted.subjects[name].value.pinned.last().map(|it| it.value.version.version);
        let existing = listed.get(name).and_then(|versions| versions.keys().next_back().copied());
        let number = last.entry(name).or_insert(pinned.max(existing).unwrap_or(0));
        *number += 1;
        numbered.insert((name.clone(), *number), version);
    }
    for ((name, _), version) in &numbered {
        let is_pinned = |(subject, number): &(String, u32)| {
            let mut pinned =
                wanted.subjects.get(subject).into_iter().flat_map(|subject| &subject.value.pinned);
            pinned.any(|entry| entry.value.version.version == *number)
        };
        let is_known = |key: &(String, u32)| {
            let stored = listed.get(&key.0).and_then(|versions| versions.get(&key.1));
            stored.is_some_and(|version| !version.is_deleted)
                || numbered.contains_key(key)
                || is_pinned(key)
        };
        if let Some((subject, number)) = references(name, &version.value).find(|key| !is_known(key))
        {
            return Err(version.at.error(format!(
                "it refers to version {number} of {subject}, which does not exist"
            )));
        }
    }
    let earlier = |key @ (name, number): &(String, u32)| {
        references(name, &numbered[key].value).chain([(name.clone(), number - 1)]).collect()
    };
    let ordered = transfer::stages(numbered.keys().collect(), earlier).into_iter().flatten();
    let register = |key: &(String, u32)| {
        let Defined { value, at } = numbered[key];
        step(
            Stage::Schemas,
            Change::RegisterSchema {
                subject: key.0.clone(),
                version: key.1,
                definition: value.clone(),
                is_loosened: scopes.is_loosened(&key.0),
            },
            at,
        )
    };
    Ok(ordered.map(register).collect())
}
