//! Copies the source's schemas with their ids, and keeps the ids that are assigned here apart from the
//! source's.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use tidemark_controller::{Image, mirror_facts::FactChange, names::quote};
use tidemark_coordinator::registry::{Catalog, Plan, Reach};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        AddBasis, CatalogPage, RegistryCall, STATE_SCHEMAS_MAX, SchemaChange, SchemaId,
        SchemaImport, SchemaVersion, StoreCall,
    },
    subject::{self, context_of},
};
use tokio::time::Instant;

use super::{
    Mode, Obstacle, Round, is_copying, is_in_use,
    schema_source::{Definition, Listing, REGISTRY_TIMEOUT, SchemaSource, Side},
};
use crate::{Mirrors, client::source_of, some_of, supervisor::Findings};

/// The versions that the registry has refused, by the reason.
type Refusals = BTreeMap<String, BTreeSet<String>>;
/// Most passes of a round. Each imports at least one more level of references.
const PASSES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Memory {
    source: SchemaSource,
    here: Listing,
    /// The revision of the source for which ids were last reserved.
    reserved_for: Option<u64>,
    /// What was found when nothing more could be done, for these revisions and this metadata.
    settled: Option<([Option<u64>; 3], Findings)>,
}

impl Memory {
    pub(super) fn into_source(self) -> Catalog {
        self.source.listing.catalog
    }
}

/// Makes schemas that are registered here get ids far above those of `source`, which is empty if it is
/// unknown. Records can arrive before their schema, so this comes before the first of them, and before a
/// forced promotion of a mirror that an earlier release has started.
pub(crate) async fn reserve_ids(mirrors: &Mirrors, source: &Catalog) -> Result<(), Failure> {
    reserve(mirrors, source, true).await.map(drop)
}

/// Returns a warning if no ids are left.
async fn reserve(
    mirrors: &Mirrors,
    source: &Catalog,
    is_first: bool,
) -> Result<Option<String>, Failure> {
    let (registry, deadline) = (&mirrors.registry, Instant::now() + REGISTRY_TIMEOUT);
    let failed =
        |it: Failure| Failure::new(it.code, format!("cannot reserve schema ids: {}", it.message));
    let (mut here, mut page) = (Catalog::default(), CatalogPage::default());
    page.max_ids = registry.call(RegistryCall::Contexts, deadline).await.map_err(failed)?.contexts;
    here.add(page);
    match here.reservation(source, is_first) {
        Ok(Some(max_id)) => {
            let call = RegistryCall::ReserveIds { context: String::new(), max_id };
            registry.call(call, deadline).await.map_err(failed)?;
            tracing::info!("schemas that are registered here now get ids above {max_id}");
            Ok(None)
        }
        Ok(None) => Ok(None),
        Err(why) => Ok(Some(format!(
            "{why} for this cluster; register no schema here before a planned promotion"
        ))),
    }
}

pub(super) async fn copy(round: &mut Round<'_>, memory: &mut Memory) -> Result<(), Obstacle> {
    let read = memory.source.read(round).await;
    let revision = memory.source.listing.revision.unwrap_or(u64::MAX);
    if round.mode != Mode::Check && round.known(memory.reserved_for) != Some(revision) {
        let is_first = round.known(memory.reserved_for).is_none_or(|it| it == u64::MAX);
        match reserve(round.mirrors, &memory.source.listing.catalog, is_first).await? {
            Some(warning) => round.findings.warnings.push(warning),
            None => memory.reserved_for = Some(revision),
        }
    }
    if round.mode != Mode::Check {
        let since_ms = read.is_err().then(|| round.mirrors.node.clock.wall_ms());
        let mirror = round.name.to_owned();
        round.mirrors.store(FactChange::UnreadSchemas { mirror, since_ms }).await?;
    }
    if !read? {
        return Ok(());
    }
    let findings = Box::pin(follow(round, memory)).await?;
    round.findings.problems.extend(findings.problems);
    round.findings.warnings.extend(findings.warnings);
    Ok(())
}

/// Plans and stores, until a pass changes nothing.
async fn follow(round: &mut Round<'_>, memory: &mut Memory) -> Result<Findings, Obstacle> {
    let Memory { source, here, settled, .. } = memory;
    let (mut last, mut refusals) = (None, Refusals::new());
    for _ in 0..PASSES_MAX {
        here.update(round, Side::Here).await?;
        let image = round.mirrors.node.image();
        let revisions = [source.listing.revision, here.revision, Some(image.metadata_index())];
        if let Some((_, findings)) =
            settled.as_ref().filter(|it| it.0 == revisions && round.mode == Mode::Follow)
        {
            return Ok(findings.clone());
        }
        let mut plan =
            here.catalog.plan(&source.listing.catalog, round.origin(), reach_in(round, &image));
        let is_done = plan.changes.is_empty() && plan.additions.is_empty();
        if is_done || round.mode == Mode::Check || last == Some(here.revision) {
            refusals.retain(|_, _| !is_done);
            let findings = describe(round, &image, &plan, refusals);
            *settled = (round.mode == Mode::Follow).then(|| (revisions, findings.clone()));
            return Ok(findings);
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
    match outcome {
        Err(Failure {
            code:
                InvalidSchema | InvalidSubject | RegistryChanged | RegistryForbids | SchemaReferenced
                | SchemaTooLarge,
            message,
            ..
        }) => {
            refusals.entry(message).or_default().insert(what);
            Ok(())
        }
        outcome => outcome,
    }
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

fn named(version: &SchemaVersion) -> String {
    format!("{} version {}", quote(&version.subject), version.version)
}

/// What concerns only other topics than those of the round is a warning.
fn describe(round: &Round<'_>, image: &Image, plan: &Plan, refusals: Refusals) -> Findings {
    let reach = reach_in(round, image);
    let matters = |version: &&SchemaVersion| {
        let exists =
            |it: &&str| image.topic(it).is_some() || round.client.cluster.topics.contains_key(*it);
        subject::topic_of(&version.subject)
            .filter(exists)
            .is_none_or(|it| round.topics.contains(it))
    };
    let mut findings = Findings::default();
    let Findings { problems, warnings, .. } = &mut findings;
    let (serious, other): (Vec<_>, Vec<_>) = plan.id_conflicts.iter().partition(matters);
    for (versions, findings) in [(serious, &mut *problems), (other, &mut *warnings)] {
        let with_id = |it: &&SchemaVersion| format!("{} ({})", it.id, named(it));
        findings.extend((!versions.is_empty()).then(|| format!(
            "these schema ids of the source belong to other schemas here, so records would be decoded \
             wrongly: {}; use an empty registry, or run `tidemark schema import URL --context NAME`",
            some_of(versions.iter().map(with_id))
        )));
    }
    let is_serious = |it: &&SchemaVersion| matters(it) && reach(&it.subject) != Reach::Additions;
    let (serious, other): (Vec<_>, Vec<_>) = plan.version_conflicts.iter().partition(is_serious);
    let cure = "; register this cluster's under another subject if records use them, and delete them \
                with `tidemark schema delete --version N`, then with `--permanent`";
    for (versions, findings, cure) in [(serious, &mut *problems, cure), (other, &mut *warnings, "")]
    {
        findings.extend((!versions.is_empty()).then(|| {
            format!(
                "these versions are other schemas here than at the source: {}{cure}",
                some_of(versions.into_iter().map(named))
            )
        }));
    }
    let refusals = refusals.into_iter().take(3);
    problems.extend(refusals.map(|(why, what)| format!("cannot copy {}: {why}", some_of(what))));
    if !plan.own_versions.is_empty() {
        warnings.push(format!(
            "the source lacks these schemas, which stay; delete those that it has deleted: {}",
            some_of(plan.own_versions.iter().map(named))
        ));
    }
    if !plan.own_settings.is_empty() {
        let scope = |it: &String| if it.is_empty() { "the registry".to_owned() } else { quote(it) };
        warnings.push(format!(
            "these keep other compatibility settings than the source has, because they are used here: {}",
            some_of(plan.own_settings.iter().map(scope))
        ));
    }
    warnings.extend(plan.threatened_id.map(|id| format!(
        "schema id {id} is taken here, and the source may assign it next or has deleted another \
             schema with it; its records with that id would be decoded wrongly"
    )));
    findings
}
