//! Soft and permanent deletion of versions.

use std::{collections::BTreeSet, sync::Arc};

use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{RegistryMode, RegistryResponse, SchemaId, SchemaVersion, Versions},
    subject::context_of,
};

use super::{
    Decided, RegistryState,
    record::{Change, SchemaValue, VersionValue},
    state::VersionKey,
    unsupported,
};

impl RegistryState {
    pub(super) fn delete(&self, subject: &str, versions: Versions, permanent: bool) -> Decided {
        let chosen = self.to_delete(subject, versions, permanent)?;
        self.require_mode(subject, &[RegistryMode::ReadWrite, RegistryMode::Import], "a deletion")?;
        let numbers: BTreeSet<u32> = chosen.iter().map(|(version, _)| *version).collect();
        let stays = |(its, version): &&VersionKey| its != subject || !numbers.contains(version);
        let (mut changes, mut response) = (Vec::new(), RegistryResponse::default());
        for (version, value) in &chosen {
            let key = (subject.to_owned(), *version);
            // The id of a soft-deleted version still resolves, and needs its references.
            let counts = |it: &&VersionKey| permanent || !self.versions[*it].is_deleted;
            if let Some((other, its)) = self.referrers(&key).filter(stays).find(counts) {
                let message = format!(
                    "version {its} of subject {other:?} has a reference to version {version} of \
                     {subject:?}; delete that first"
                );
                return Err(Failure::new(ErrorCode::SchemaReferenced, message));
            }
            let left = VersionValue::own(value.id, true);
            changes.push(Change::Version(key.0, *version, (!permanent).then_some(left)));
            response.versions.push(SchemaVersion::new("", *version, value.id, true));
        }
        if !permanent {
            return Ok((changes, response));
        }
        for id in chosen.iter().map(|(_, value)| value.id).collect::<BTreeSet<_>>() {
            let id = SchemaId::new(context_of(subject), id);
            if !self.users(&id).any(|it| stays(&it)) {
                let retired = SchemaValue { digests: self.schemas[&id].digests, content: None };
                changes.push(Change::Schema(id, Arc::new(retired)));
            }
        }
        if self.versions_of(subject).count() == chosen.len() && self.settings.contains_key(subject)
        {
            changes.push(Change::Settings(subject.to_owned(), None));
        }
        Ok((changes, response))
    }

    /// A soft deletion takes live versions, and a permanent one soft-deleted versions.
    fn to_delete(
        &self,
        subject: &str,
        versions: Versions,
        permanent: bool,
    ) -> Result<Vec<(u32, VersionValue)>, Failure> {
        let latest = self.version(subject, None, true)?;
        let (mut chosen, what) = match versions {
            Versions::All => (self.versions_of(subject).collect(), String::new()),
            Versions::Latest if permanent => (vec![latest], format!("version {} of ", latest.0)),
            Versions::Latest => (vec![self.version(subject, None, false)?], String::new()),
            Versions::One(version) => (
                vec![self.version(subject, Some(version), true)?],
                format!("version {version} of "),
            ),
            _ => return Err(unsupported()),
        };
        let has_live = chosen.iter().any(|(_, value)| !value.is_deleted);
        if has_live && permanent {
            let message = format!("{what}subject {subject:?} must be soft-deleted first");
            return Err(Failure::new(ErrorCode::SchemaNotDeleted, message));
        }
        if !has_live && !permanent {
            let message =
                format!("{what}subject {subject:?} is soft-deleted already; delete it permanently");
            return Err(Failure::new(ErrorCode::SchemaAlreadyDeleted, message));
        }
        chosen.retain(|(_, value)| value.is_deleted == permanent);
        Ok(chosen)
    }
}
