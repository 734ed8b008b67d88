//! Finds a version that has a request's schema as another client or registry prints it.
//!
//! The coordinator cannot: it compares stored digests, which must keep their meaning across releases.

use std::sync::Arc;

use futures_util::FutureExt as _;
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{RegistryCall, RegistryResponse, SchemaKey, SchemaType, StoredSchema},
    subject::context_of,
};
use tokio::time::Instant;

use super::Call;
use crate::registry::Candidate;

/// Each is parsed, unless it is cached.
const COMPARED_VERSIONS_MAX: usize = 200;

impl Call<'_> {
    /// Puts the newest such version into `state`, a response of `Inspect`, if it has none yet.
    pub(super) async fn find_equivalent(
        &self,
        subject: &str,
        (candidate, normalize): (&Candidate, bool),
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
                if !differs_only_in_text(candidate, &stored) {
                    return Ok(None);
                }
                let its = registry.parsed(Arc::clone(&stored), self.deadline).await?;
                let miscounts = candidate.skips_entries(normalize) && its.needs_placeholders();
                if miscounts || !parsed.schema.matches(&its, is_look_up) {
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

/// The order of references does not count.
fn differs_only_in_text(candidate: &Candidate, stored: &StoredSchema) -> bool {
    let (own, its) = (&candidate.definition, &stored.definition);
    let is_shared = |wanted| its.references.iter().zip(&stored.dependencies).any(|it| it == wanted);
    (own.schema_type, &own.metadata, &own.rules) == (its.schema_type, &its.metadata, &its.rules)
        && own.references.len() == its.references.len()
        && own.references.iter().zip(&candidate.dependencies).all(is_shared)
}
