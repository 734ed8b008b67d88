//! Checks a schema against the versions of a subject.

use std::sync::Arc;

use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        Compatibility, RegistryResponse, RegistrySettings, SchemaDefinition, SchemaKey, Versions,
    },
    subject::context_of,
};
use tidemark_schema::{Policy, Schema};
use tokio::time::Instant;

use super::Call;

/// The number and id of each version.
type Numbered = [(u32, u32)];

/// The versions that a registration is checked against.
pub(super) fn to_check(live: &Numbered, settings: RegistrySettings) -> &Numbered {
    if settings.compatibility.unwrap_or_default().is_transitive() { live } else { latest(live) }
}

fn latest(live: &Numbered) -> &Numbered {
    &live[live.len().saturating_sub(1)..]
}

impl Call<'_> {
    pub(super) async fn check(
        &self,
        subject: String,
        definition: SchemaDefinition,
        against: Versions,
    ) -> Result<RegistryResponse, Failure> {
        let candidate = self.candidate(&subject, definition, false).await?;
        let schema = candidate.parsed.clone()?.schema;
        let RegistryResponse { live, effective, .. } =
            self.inspect(&subject, &candidate, false, false).await?;
        let versions = match against {
            Versions::One(wanted) => std::slice::from_ref(
                live.iter().find(|(version, _)| *version == wanted).ok_or_else(|| {
                    let message = format!("subject {subject:?} has no version {wanted}");
                    Failure::new(ErrorCode::UnknownSchemaVersion, message)
                })?,
            ),
            Versions::Latest => latest(&live),
            _ => to_check(&live, effective),
        };
        let mut response = RegistryResponse::default();
        response.reasons = self.incompatibilities(&subject, &schema, versions, effective).await?;
        Ok(response)
    }

    /// The reasons for the newest version that has any.
    pub(super) async fn incompatibilities(
        &self,
        subject: &str,
        new: &Arc<Schema>,
        versions: &Numbered,
        settings: RegistrySettings,
    ) -> Result<Vec<String>, Failure> {
        let (registry, level) = (&self.broker.registry, settings.compatibility.unwrap_or_default());
        let policy =
            if settings.is_lenient == Some(true) { Policy::Lenient } else { Policy::Strict };
        for (version, id) in versions.iter().rev().copied().filter(|_| level != Compatibility::None)
        {
            if Instant::now() >= self.deadline {
                let message =
                    format!("the check of {} versions has not finished; try again", versions.len());
                return Err(Failure::new(ErrorCode::NotReady, message));
            }
            let stored =
                registry.schema(SchemaKey::Id(id), context_of(subject), self.deadline).await?;
            let old = match registry.parsed(stored, self.deadline).await {
                Ok(old) => old,
                Err(failure) if failure.code.is_retriable() => return Err(failure),
                // The version and one that it references have just been deleted.
                Err(failure) if failure.code == ErrorCode::UnknownSchema => return Err(failure),
                Err(Failure { message, .. }) => {
                    return Ok(vec![format!(
                        "version {version} cannot be parsed ({message}); soft-delete it"
                    )]);
                }
            };
            let new = Arc::clone(new);
            let reasons =
                registry.compute(move || compare(&new, version, &old, level, policy)).await?;
            if !reasons.is_empty() {
                return Ok(reasons);
            }
        }
        Ok(Vec::new())
    }
}

fn compare(
    new: &Schema,
    version: u32,
    old: &Schema,
    level: Compatibility,
    policy: Policy,
) -> Vec<String> {
    let mut reasons = Vec::new();
    if level.is_backward() {
        let found = new.reads(old, policy).into_iter();
        reasons.extend(found.map(|why| format!("it cannot read data of version {version}: {why}")));
    }
    if level.is_forward() {
        let found = old.reads(new, policy).into_iter();
        reasons.extend(found.map(|why| format!("version {version} cannot read its data: {why}")));
    }
    reasons
}
