//! Finds a version that has a request's schema as another client or registry prints it.
//!
//! The coordinator cannot: it compares stored digests, which must keep their meaning across releases.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::FutureExt as _;
use tidemark_node::registry::Candidate;
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        RegistryCall, RegistryResponse, SchemaDefinition, SchemaId, SchemaKey, SchemaType,
        StoredSchema,
    },
    subject::context_of,
};
use tokio::time::Instant;

use super::Call;

/// Each is parsed, unless it is cached.
const COMPARED_VERSIONS_MAX: usize = 200;

impl Call<'_> {
    /// Puts the newest such version into `state`, a response of `Inspect`, if it has none yet.
    pub(super) async fn find_equivalent(
        &self,
        subject: &str,
        candidate: &Candidate,
        normalize: bool,
        state: &mut RegistryResponse,
        is_look_up: bool,
    ) -> Result<(), Failure> {
        let Ok(parsed) = &candidate.parsed else { return Ok(()) };
        // The digests of Avro cover all its spellings.
        if state.schema.is_some() || candidate.definition.schema_type == SchemaType::Avro {
            return Ok(());
        }
        let (registry, began) = (&self.broker.registry, Instant::now());
        for (version, id) in state.live.iter().rev().take(COMPARED_VERSIONS_MAX).copied() {
            // A registration needs time for its checks, and a second version of a schema is harmless.
            if !is_look_up && began.elapsed() > self.deadline.saturating_duration_since(began) / 2 {
                break;
            }
            let comparing = async {
                let stored =
                    registry.schema(SchemaKey::Id(id), context_of(subject), self.deadline).await?;
                let accepts_other_imports =
                    is_look_up && candidate.definition.schema_type == SchemaType::Protobuf;
                let Some(imports) = other_imports(candidate, &stored)
                    .filter(|imports| imports.is_empty() || accepts_other_imports)
                else {
                    return Ok(None);
                };
                let its = registry.parsed(Arc::clone(&stored), self.deadline).await?;
                let miscounts = candidate.skips_entries(normalize) && its.needs_placeholders();
                if miscounts
                    || !parsed.schema.matches(&its, is_look_up)
                    || !self.declare_the_same(imports).await?
                {
                    return Ok(None);
                }
                let (subject, version) = (subject.to_owned(), Some(version));
                self.direct(RegistryCall::Version { subject, version, deleted: false })
                    .await
                    .map(Some)
            };
            match comparing.boxed().await {
                Ok(Some(found)) if found.versions.first().is_some_and(|it| it.id == id) => {
                    (state.versions, state.schema) = (found.versions, found.schema);
                    break;
                }
                Err(failure) if !is_unusable(failure.code) => return Err(failure),
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether both versions of each import, and of what they import, declare the same types. A Protobuf file can
    /// have several such versions, for writers that count messages differently. A record's indexes only count the
    /// messages of the importing file, so it does not matter which of them that file references.
    async fn declare_the_same(&self, mut imports: Vec<Import>) -> Result<bool, Failure> {
        let registry = &self.broker.registry;
        let read = |id: SchemaId| async move {
            registry.schema(SchemaKey::Id(id.id), &id.context, self.deadline).await
        };
        let mut compared = BTreeSet::new();
        while let Some(import) = imports.pop() {
            if !compared.insert(import.clone()) {
                continue;
            }
            let (own, its) = (read(import.own).await?, read(import.its).await?);
            let Some(more) = paired(&own.definition, &own.dependencies, &its) else {
                return Ok(false);
            };
            let own = registry.parsed(own, self.deadline).await?;
            if !own.declares_the_same(&*registry.parsed(its, self.deadline).await?) {
                return Ok(false);
            }
            imports.extend(more);
        }
        Ok(true)
    }
}

/// A reference for which the request and a stored schema have different versions.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Import {
    own: SchemaId,
    its: SchemaId,
}

/// The version cannot be parsed, or has just been deleted.
fn is_unusable(code: ErrorCode) -> bool {
    use ErrorCode::{
        InvalidSchema, SchemaTooLarge, UnknownSchema, UnknownSchemaVersion, UnknownSubject,
    };
    matches!(
        code,
        InvalidSchema | SchemaTooLarge | UnknownSchema | UnknownSchemaVersion | UnknownSubject
    )
}

/// `None` if more differs than the text and the versions of references.
fn other_imports(candidate: &Candidate, stored: &StoredSchema) -> Option<Vec<Import>> {
    let (own, its) = (&candidate.definition, &stored.definition);
    if (own.schema_type, &own.metadata, &own.rules) != (its.schema_type, &its.metadata, &its.rules)
    {
        return None;
    }
    paired(own, &candidate.dependencies, stored)
}

/// The references that differ in their version. `None` if they differ otherwise; their order does not count.
fn paired(own: &SchemaDefinition, ids: &[SchemaId], stored: &StoredSchema) -> Option<Vec<Import>> {
    if own.references.len() != stored.definition.references.len() {
        return None;
    }
    let mut imports = Vec::new();
    for (wanted, id) in own.references.iter().zip(ids) {
        let mut its = stored.definition.references.iter().zip(&stored.dependencies);
        let (found, its) =
            its.find(|(it, _)| it.name == wanted.name && it.subject == wanted.subject)?;
        if (found, its) != (wanted, id) {
            imports.push(Import { own: id.clone(), its: its.clone() });
        }
    }
    Some(imports)
}
