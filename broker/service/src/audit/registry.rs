//! The audit events of the schema registry. They do not contain the text of schemas.

use tidemark_protocol::messages::{
    RegistryCall, RegistryResponse, RegistrySettings, SettingsChange, Versions,
};
use tidemark_security::audit::Action;

use super::{Attempt, NONE};
use crate::Guarded;

/// The resource of a change to the whole registry.
const REGISTRY_NAME: &str = "registry";

/// `None` if the call changes nothing.
pub fn begin(broker: &Guarded, call: &RegistryCall) -> Option<Attempt> {
    let audit = |action, scope: &str| {
        broker.audit(action, if scope.is_empty() { REGISTRY_NAME } else { scope })
    };
    Some(match call {
        RegistryCall::Register { subject, .. } => audit(Action::SchemaRegister, subject),
        RegistryCall::Import { subject, import, .. } => {
            audit(Action::SchemaImport, subject).with("id", NONE, Some(import.id))
        }
        RegistryCall::Delete { subject, versions, permanent } => {
            let versions = match versions {
                Versions::One(version) => version.to_string(),
                other => format!("{other:?}").to_lowercase(),
            };
            let attempt = audit(Action::SchemaDelete, subject);
            attempt.with("versions", Some(versions), NONE).with("permanent", NONE, Some(permanent))
        }
        RegistryCall::Configure { scope, .. } => audit(Action::SchemaConfigure, scope),
        RegistryCall::ReserveIds { context, max_id } => {
            audit(Action::SchemaReserveIds, context).with("max_id", NONE, Some(max_id))
        }
        _ => return None,
    })
}

/// Adds the versions that a call has added or deleted. Producers register their schema each time
/// that they start, which is no change.
pub(crate) fn versions(attempt: &mut Attempt, response: &RegistryResponse, is_deletion: bool) {
    if !is_deletion && !response.is_new {
        return attempt.discard();
    }
    for one in &response.versions {
        let (name, id) = (format!("version {}", one.version), format!("id {}", one.id));
        let (old, new) = if is_deletion { (Some(id), None) } else { (None, Some(id)) };
        attempt.note(&name, old, new);
    }
}

/// Adds the settings that a change sets or removes.
pub fn settings(attempt: &mut Attempt, before: Option<RegistrySettings>, change: SettingsChange) {
    let before = before.unwrap_or_default();
    let mut after = before;
    match change {
        SettingsChange::Set(set) => after = set.or(before),
        SettingsChange::SetMode { mode, .. } => after.mode = Some(mode),
        SettingsChange::UnsetMode => after.mode = None,
        _ => (after.compatibility, after.is_lenient, after.normalize) = (None, None, None),
    }
    let mut note = |name, value: fn(RegistrySettings) -> Option<String>| {
        if value(before) != value(after) {
            attempt.note(name, value(before), value(after));
        }
    };
    note("compatibility", |it| it.compatibility.map(|level| level.name().to_owned()));
    note("lenient", |it| it.is_lenient.map(|is| is.to_string()));
    note("normalize", |it| it.normalize.map(|is| is.to_string()));
    note("mode", |it| it.mode.map(|mode| mode.name().to_owned()));
}
