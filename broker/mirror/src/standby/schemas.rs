//! Copies the source's schemas with their ids, and tells the copiers which records they may append.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tidemark_controller::{
    Image,
    mirror_facts::{Clearance, FactChange},
};
use tidemark_coordinator::registry::{Catalog, Origins, Overlap, Plan, Reach};
use tidemark_mirror_core::verdict::{Finding, Kind};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        AddBasis, STATE_SCHEMAS_MAX, SchemaChange, SchemaId, SchemaImport, SchemaVersion, StoreCall,
    },
    subject::{self, claim::origin_of, context_of},
};
use tokio::time::Instant;

use super::{
    Mode, Obstacle, Round, is_copying, is_in_use,
    schema_findings::{self, Refusals, named},
    schema_ids,
    schema_source::{Definition, Listing, REGISTRY_TIMEOUT, SchemaSource, Side},
};
use crate::{Mirrors, client::source_of};

/// Most passes of a round. Each imports at least one more level of references.
const PASSES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Memory {
    source: SchemaSource,
    here: Listing,
    /// The revision of the source for which ids were last reserved.
    reserved_for: Option<u64>,
    /// Whether all ids are claimed for the source, because its schemas were not read.
    has_claimed_unknown: bool,
    /// What was found when nothing more could be done, for these revisions and this metadata.
    settled: Option<([Option<u64>; 3], Comparison)>,
    /// That of the last comparison.
    clearance: Clearance,
    reading: Reading,
}

/// How the last attempt to read the source's schemas has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reading {
    #[default]
    Done,
    /// The source shows none, but its records may use one elsewhere.
    NoRegistry,
    Failed,
}

#[derive(Clone, Debug)]
struct Comparison {
    findings: Vec<Finding>,
    /// Which records may be copied if the findings have no conflict of ids.
    clearance: Clearance,
}

/// The schemas of a source whose mirror is about to start.
#[derive(Debug, Default)]
pub(crate) struct CheckedSchemas {
    pub(crate) catalog: Catalog,
    pub(crate) clearance: Clearance,
    pub(crate) reading: Reading,
}

impl Memory {
    pub(super) fn into_source(self) -> CheckedSchemas {
        let Self { source, clearance, reading, .. } = self;
        CheckedSchemas { catalog: source.listing.catalog, clearance, reading }
    }
}

pub(super) async fn copy(round: &mut Round<'_>, memory: &mut Memory) -> Result<(), Obstacle> {
    let read = memory.source.read(round).await;
    memory.reading = match read {
        Ok(true) => Reading::Done,
        Ok(false) => Reading::NoRegistry,
        Err(_) => Reading::Failed,
    };
    if round.mode.stores() {
        keep_ids(round, memory).await?;
    } else if let Err(obstacle) = &read
        && round.mirrors.node.image().mirror(round.name).is_none()
    {
        memory.here.update(round, Side::Here).await?;
        let taken = memory.here.catalog.first_id_beside(round.origin());
        round.findings.extend(schema_findings::incomparable(obstacle, taken));
    }
    let Comparison { findings, mut clearance } = if read? {
        Box::pin(follow(round, memory)).await?
    } else {
        Comparison { findings: Vec::new(), clearance: Clearance::Unlimited }
    };
    memory.clearance = clearance;
    // A promotion compares only for its own topics.
    if round.mode == Mode::Follow {
        if schema_findings::has_id_conflict(&findings, overlap(round)) {
            clearance = Clearance::Withheld;
        }
        let mirror = round.name.to_owned();
        round.mirrors.store(FactChange::Clearance { mirror, clearance }).await?;
    }
    round.findings.extend(findings);
    Ok(())
}

/// Keeps the source's ids free, even if its schemas cannot be read.
async fn keep_ids(round: &mut Round<'_>, memory: &mut Memory) -> Result<(), Failure> {
    let revision = memory.source.listing.revision.unwrap_or(u64::MAX);
    if round.known(memory.reserved_for) != Some(revision) {
        let is_first = round.known(memory.reserved_for).is_none_or(|it| it == u64::MAX);
        match schema_ids::reserve(round.mirrors, &memory.source.listing.catalog, is_first).await? {
            Some(warning) => round.warn(warning),
            None => memory.reserved_for = Some(revision),
        }
    }
    if memory.reading != Reading::Done && !memory.has_claimed_unknown {
        schema_ids::claim_unknown(round.mirrors, &round.client.cluster.id).await?;
        memory.has_claimed_unknown = true;
    }
    let since_ms = (memory.reading == Reading::Failed).then(|| round.mirrors.node.clock.wall_ms());
    let mirror = round.name.to_owned();
    round.mirrors.store(FactChange::UnreadSchemas { mirror, since_ms }).await
}

fn overlap(round: &Round<'_>) -> Overlap {
    let guard = round.mirrors.node.image().id_guard(round.name);
    if guard.allows_overlap { Overlap::Allowed } else { Overlap::Refused }
}

/// Plans and stores, until a pass changes nothing.
async fn follow(round: &mut Round<'_>, memory: &mut Memory) -> Result<Comparison, Obstacle> {
    let Memory { source, here, settled, .. } = memory;
    let (mut last, mut refusals) = (None, Refusals::new());
    let origins =
        Origins { here: origin_of(&round.mirrors.node.cluster_id), source: round.origin() };
    let theirs = &source.listing.catalog;
    for _ in 0..PASSES_MAX {
        here.update(round, Side::Here).await?;
        let image = round.mirrors.node.image();
        let revisions = [source.listing.revision, here.revision, Some(image.metadata_index())];
        if let Some((_, comparison)) =
            settled.as_ref().filter(|it| it.0 == revisions && round.mode == Mode::Follow)
        {
            return Ok(comparison.clone());
        }
        let mut plan = here.catalog.plan(theirs, origins, overlap(round), reach_in(round, &image));
        let is_done = plan.changes.is_empty() && plan.additions.is_empty();
        if is_done || !round.mode.stores() || last == Some(here.revision) {
            refusals.retain(|_, _| !is_done);
            let findings = describe(round, &image, &plan, refusals);
            let ahead =
                here.catalog.is_above(theirs, origins).then(|| theirs.claim_ahead(origins.source));
            if round.mode.stores() {
                let claims = here.catalog.missing_claims(theirs, origins).into_iter().chain(ahead);
                schema_ids::claim(round.mirrors, here.catalog.unstored(claims)).await?;
            }
            let clearance = match (source.revision(), ahead) {
                (None, _) => Clearance::Unlimited,
                (Some(_), Some(claim)) => Clearance::Below(claim.max_id + 1),
                (Some(revision), None) => Clearance::UpTo(revision),
            };
            let comparison = Comparison { findings, clearance };
            *settled = (round.mode == Mode::Follow).then(|| (revisions, comparison.clone()));
            return Ok(comparison);
        }
        (last, refusals) = (Some(here.revision), Refusals::new());
        change(round, std::mem::take(&mut plan.changes), &mut refusals).await?;
        for some in plan.additions.chunks(STATE_SCHEMAS_MAX) {
            add(round, source, some, &mut refusals).await?;
        }
    }
    Err(Obstacle::Failed("the registry here keeps changing".to_owned()))
}

/// A subject follows its topic. Any application may use a subject that has none. The copy of a topic that
/// the source has deleted stays, and still needs its schemas.
fn reach_in<'a>(round: &'a Round<'_>, image: &'a Image) -> impl Fn(&str) -> Reach + 'a {
    let orphans = image.topics_of_mirror(round.name);
    let orphans =
        orphans.filter(|(topic, state)| source_of(&round.client.cluster, topic, state).is_none());
    let orphans: BTreeSet<&str> = orphans.map(|(topic, _)| &*topic.name).collect();
    let shared = if image.is_partly_promoted(round.name) {
        Reach::Additions
    } else if is_in_use(image) || !orphans.is_empty() {
        Reach::Reversible
    } else {
        Reach::Everything
    };
    move |scope| match subject::topic_of(scope).filter(|topic| image.topic(topic).is_some()) {
        Some(topic) if orphans.contains(topic) => Reach::Additions,
        // A check also counts the topics that a mirror would adopt.
        Some(topic) if is_copying(image, round.name, topic) || round.topics.contains(topic) => {
            Reach::Everything
        }
        Some(_) => Reach::Additions,
        None => shared,
    }
}

/// Notes the registry's refusal of one version. Other failures end the round.
fn tolerate(
    outcome: Result<(), Failure>,
    what: String,
    refusals: &mut Refusals,
) -> Result<(), Failure> {
    use ErrorCode::{
        InvalidSchema, InvalidSubject, RegistryChanged, RegistryForbids, SchemaReferenced,
        SchemaTooLarge,
    };
    let Err(failure) = outcome else { return Ok(()) };
    let kind = match failure.code {
        InvalidSubject | RegistryForbids | SchemaTooLarge => Kind::SchemaConflict,
        // Either registry may have changed since the plan.
        InvalidSchema | RegistryChanged | SchemaReferenced => Kind::Behind,
        _ => return Err(failure),
    };
    refusals.entry((kind, failure.message)).or_default().insert(what);
    Ok(())
}

async fn change(
    round: &mut Round<'_>,
    changes: Vec<SchemaChange>,
    refusals: &mut Refusals,
) -> Result<(), Failure> {
    let (registry, origin) = (&round.mirrors.registry, round.origin());
    for change in changes {
        let (what, is_deletion) = match &change {
            SchemaChange::Remove { version, .. } => {
                (format!("the deletion of {}", named(version)), true)
            }
            SchemaChange::Mark(versions) => {
                ("deletions".to_owned(), versions.iter().any(|it| it.is_deleted))
            }
            _ => ("compatibility settings".to_owned(), false),
        };
        let deadline = Instant::now() + REGISTRY_TIMEOUT;
        let outcome = registry.store(StoreCall::Follow { origin, change }, deadline).await;
        if is_deletion {
            registry.forget();
        }
        tolerate(outcome.map(drop), what, refusals)?;
    }
    Ok(())
}

/// A version whose references are in the same call is refused, and added by the next pass.
async fn add(
    round: &mut Round<'_>,
    source: &SchemaSource,
    additions: &[(SchemaVersion, String, SchemaImport)],
    refusals: &mut Refusals,
) -> Result<(), Obstacle> {
    let id_of = |version: &SchemaVersion| SchemaId::new(context_of(&version.subject), version.id);
    let ids = additions.iter().map(|(version, ..)| id_of(version)).collect();
    let (definitions, mut imports) = (source.definitions(round, ids).await?, Vec::new());
    for (version, subject, how) in additions {
        let id = id_of(version);
        let found = definitions.get(&id).cloned().zip(source.listing.catalog.identity(&id));
        imports.push(import(round.mirrors, subject, *how, found));
    }
    for ((version, ..), outcome) in additions.iter().zip(join_all(imports).await) {
        tolerate(outcome, named(version), refusals)?;
    }
    Ok(())
}

async fn import(
    mirrors: &Mirrors,
    subject: &str,
    import: SchemaImport,
    found: Option<(Definition, [u8; 32])>,
) -> Result<(), Failure> {
    let refusal = |why: &str| Failure::new(ErrorCode::InvalidSchema, why);
    let ((definition, guid), identity) =
        found.ok_or_else(|| refusal("the source has just deleted it"))?;
    let (registry, deadline) = (&mirrors.registry, Instant::now() + REGISTRY_TIMEOUT);
    let candidate = registry.candidate(subject, definition, true, &|_| Ok(()), deadline).await?;
    let mut digests = candidate.digests();
    // Its id would otherwise mean something else here than at the source.
    if digests.identity != identity {
        return Err(refusal("one of its references is another schema here"));
    }
    digests.guid = guid.unwrap_or(digests.guid);
    let (definition, dependencies) = (candidate.definition, candidate.dependencies);
    let (subject, basis) = (subject.to_owned(), AddBasis::Imported(import));
    let call = StoreCall::Add { subject, definition, digests, dependencies, basis };
    registry.store(call, deadline).await.map(drop)
}

/// What is known of the subjects that the plan names.
fn describe(round: &Round<'_>, image: &Image, plan: &Plan, refusals: Refusals) -> Vec<Finding> {
    let exists =
        |it: &&str| image.topic(it).is_some() || round.client.cluster.topics.contains_key(*it);
    let matters = |subject: &str| {
        subject::topic_of(subject).filter(exists).is_none_or(|it| round.topics.contains(it))
    };
    schema_findings::describe(plan, refusals, matters, reach_in(round, image))
}
