//! Adds versions, and assigns ids.

use std::sync::Arc;

use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        AddBasis, RegistryMode, RegistryResponse, SchemaDefinition, SchemaDigests, SchemaId,
        SchemaImport, SchemaVersion, StoredSchema,
    },
    subject::{claim::block_of, context_of, qualified},
};

use super::{
    CONTEXTS_MAX, Decided, NUMBER_MAX, RegistryState, VERSIONS_MAX,
    record::{Change, Content, SchemaValue, VersionValue},
    unsupported,
};

/// A schema for a subject.
pub(super) struct Addition {
    pub(super) subject: String,
    pub(super) definition: SchemaDefinition,
    pub(super) digests: SchemaDigests,
    pub(super) dependencies: Vec<SchemaId>,
}

impl RegistryState {
    pub(super) fn add(&self, addition: Addition, basis: &AddBasis) -> Decided {
        let subject = &addition.subject;
        match basis {
            AddBasis::Checked { live, effective } => {
                if (live, *effective) != (&self.live(subject), self.effective(subject)) {
                    return Err(changed(subject));
                }
                self.require_mode(
                    subject,
                    &[RegistryMode::ReadWrite],
                    "a registration without an id",
                )?;
                self.require_dependencies(&addition, false)?;
                let context = context_of(subject);
                let mut known = self.with_guid(addition.digests.guid).filter(|id| {
                    id.context == context
                        && self.schemas[id].digests.identity == addition.digests.identity
                });
                let id = known.next().map_or(self.next_id(context), |id| id.id);
                let version = self.next_version(subject);
                self.insert(addition, version, VersionValue::own(id, false))
            }
            AddBasis::Imported(import) => self.import(addition, import),
            _ => Err(unsupported()),
        }
    }

    fn import(&self, addition: Addition, import: &SchemaImport) -> Decided {
        let (subject, SchemaImport { id, is_deleted, .. }) = (&addition.subject, *import);
        let known = self.schemas.get(&SchemaId::new(context_of(subject), id));
        if known.is_some_and(|known| known.digests.identity != addition.digests.identity) {
            let message = format!(
                "id {id} belongs to another schema, and an id never changes its meaning; import into \
                 an empty registry or into a context of its own"
            );
            return Err(Failure::new(ErrorCode::RegistryForbids, message));
        }
        let existing = self.versions_of(subject).rfind(|(version, value)| match import.version {
            Some(wanted) => *version == wanted,
            None => value.id == id && !value.is_deleted,
        });
        if let Some((version, value)) = existing {
            if value.id != id {
                let message = format!(
                    "version {version} of subject {subject:?} is schema {}, not {id}; an import never \
                     replaces a version",
                    value.id
                );
                return Err(Failure::new(ErrorCode::RegistryForbids, message));
            }
            // A repeated import follows the soft deletes at its source, and undoes none here.
            if value.is_deleted || !is_deleted {
                return Ok((Vec::new(), self.describe(subject, version, value)));
            }
            let value = VersionValue::own(id, is_deleted);
            let change = Change::Version(subject.clone(), version, Some(value));
            return Ok((vec![change], self.describe(subject, version, value)));
        }
        if import.needs_mode {
            self.require_mode(subject, &[RegistryMode::Import], "a registration with an id")?;
        }
        self.require_dependencies(&addition, true)?;
        let version = import.version.unwrap_or_else(|| self.next_version(subject));
        self.insert(addition, version, VersionValue::own(id, is_deleted))
    }

    fn next_id(&self, context: &str) -> u32 {
        self.max_id(context).max(block_of(self.max_id(""))) + 1
    }

    pub(super) fn next_version(&self, subject: &str) -> u32 {
        self.versions_of(subject).next_back().map_or(1, |(version, _)| version + 1)
    }

    /// Checks that each reference still is the schema that the broker has read.
    fn require_dependencies(&self, addition: &Addition, deleted: bool) -> Result<(), Failure> {
        let context = context_of(&addition.subject);
        let current = addition.definition.references.iter().map(|reference| {
            let subject = qualified(context, &reference.subject);
            let (_, value) = self.version(&subject, Some(reference.version), deleted).ok()?;
            Some(SchemaId::new(context_of(&subject), value.id))
        });
        if current.eq(addition.dependencies.iter().cloned().map(Some)) {
            Ok(())
        } else {
            Err(changed(&addition.subject))
        }
    }

    fn insert(&self, addition: Addition, version: u32, value: VersionValue) -> Decided {
        let Addition { subject, definition, digests, dependencies } = addition;
        if [version, value.id].iter().any(|number| !(1..=NUMBER_MAX).contains(number)) {
            let message = format!("ids and versions must be from 1 to {NUMBER_MAX}");
            return Err(Failure::new(ErrorCode::RegistryForbids, message));
        }
        if self.versions_of(&subject).count() >= VERSIONS_MAX {
            let message = format!(
                "subject {subject:?} has reached the limit of {VERSIONS_MAX} versions; delete old ones \
                 permanently"
            );
            return Err(Failure::new(ErrorCode::SchemaTooLarge, message));
        }
        let id = SchemaId::new(context_of(&subject), value.id);
        let (mut changes, mut response) = self.reserve_ids(&id.context, id.id)?;
        if self.content(&id).is_none() {
            let content =
                Content { definition: definition.clone(), dependencies: dependencies.clone() };
            changes.push(Change::Schema(
                id.clone(),
                Arc::new(SchemaValue { digests, content: Some(content) }),
            ));
        }
        response.versions.push(SchemaVersion::new(&subject, version, value.id, value.is_deleted));
        response.schema = Some(StoredSchema::new(id, digests.guid, definition, dependencies));
        response.is_new = true;
        changes.push(Change::Version(subject, version, Some(value)));
        Ok((changes, response))
    }

    pub(super) fn reserve_ids(&self, context: &str, max_id: u32) -> Decided {
        let refuse = |code, message: String| Err(Failure::new(code, message));
        if context_of(context) != context || max_id > NUMBER_MAX {
            let message =
                format!("ids up to {NUMBER_MAX} can be reserved, in a context like :.NAME:");
            return refuse(ErrorCode::InvalidRequest, message);
        }
        if max_id <= self.max_id(context) {
            return Ok((Vec::new(), RegistryResponse::default()));
        }
        // The default context holds the reservations of mirrors and restores, so it always has room.
        let named = self.max_ids.len() - usize::from(self.max_ids.contains_key(""));
        if named >= CONTEXTS_MAX && !context.is_empty() && !self.max_ids.contains_key(context) {
            let message =
                format!("the registry has {CONTEXTS_MAX} contexts already; use one of them");
            return refuse(ErrorCode::SchemaTooLarge, message);
        }
        Ok((vec![Change::MaxId(context.to_owned(), max_id)], RegistryResponse::default()))
    }
}

fn changed(subject: &str) -> Failure {
    let message = format!("subject {subject:?} was changed during the registration; try again");
    Failure::new(ErrorCode::RegistryChanged, message)
}
