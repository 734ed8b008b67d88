//! Plans the settings and modes of subjects, contexts and the registry. It does no I/O.
//!
//! Invariant: `readwrite` is set before all other changes of the registry, and any other mode after them.

use std::collections::BTreeMap;

use tidemark_protocol::messages::{RegistryMode, RegistrySettings};

use super::{conflict, step};
use crate::{
    commands::apply::{
        change::Change,
        file::SchemaSettings,
        plan::{Stage, Step},
        wanted::{Defined, Wanted},
    },
    exit::CliError,
};

type ByScope = BTreeMap<String, RegistrySettings>;

/// The own settings of each scope.
pub(super) struct Scopes {
    before: ByScope,
    /// While versions are added and deleted.
    during: ByScope,
}

fn effective(own: &ByScope, scope: &str) -> RegistrySettings {
    RegistrySettings::effective(scope, |scope| own.get(scope).copied().unwrap_or_default())
}

impl Scopes {
    pub(super) fn plan(before: ByScope, wanted: &Wanted) -> (Self, Vec<Step>) {
        let mut during = before.clone();
        let mut modes = Vec::new();
        let mut settings = Vec::new();
        for (name, Defined { value: subject, at }) in &wanted.subjects {
            let own = during.entry(name.clone()).or_default();
            let old = SchemaSettings::from(*own);
            let new = subject.settings;
            if let Some(after) = new.mode().filter(|mode| own.mode != Some(*mode)) {
                let change = Change::SetMode { name: name.clone(), before: own.mode, after };
                let is_first = after == RegistryMode::ReadWrite;
                modes.push(step(if is_first { Stage::Schemas } else { Stage::Modes }, change, at));
                own.mode = if is_first { Some(after) } else { own.mode };
            }
            let before = old.without_mode();
            let after = new.without_mode();
            if before != after && !subject.is_absent {
                let mode = own.mode;
                *own = after.into();
                own.mode = mode;
                let change = Change::ConfigureSubject { name: name.clone(), before, after };
                settings.push(step(Stage::Schemas, change, at));
            }
        }
        modes.append(&mut settings);
        (Self { before, during }, modes)
    }

    /// Whether the subject may accept a schema that it refuses now.
    pub(super) fn is_loosened(&self, subject: &str) -> bool {
        let checks = |own| {
            let settings = effective(own, subject);
            let level = settings.compatibility.unwrap_or_default();
            let is_strict = settings.is_lenient != Some(true);
            [level.is_backward(), level.is_forward(), level.is_transitive(), is_strict]
        };
        checks(&self.before).into_iter().zip(checks(&self.during)).any(|(old, new)| old && !new)
    }

    /// Refuses a step that the mode of its scope forbids. The registry takes imports in any mode, but `apply` does not.
    pub(super) fn require_mode(&self, step: &Step) -> Result<(), CliError> {
        let (scope, may_import) = match &step.change {
            Change::RegisterSchema { subject, .. } => (subject, false),
            Change::ImportSchema(entry) => (&entry.version.subject, true),
            Change::ConfigureSubject { name, .. } | Change::DeleteSchema { subject: name, .. } => {
                (name, true)
            }
            _ => return Ok(()),
        };
        let mode = effective(&self.during, scope).mode.unwrap_or_default();
        if mode == RegistryMode::ReadWrite || (mode == RegistryMode::Import && may_import) {
            return Ok(());
        }
        let at = step.at.as_ref().expect("a file defines each change of the registry");
        Err(conflict(at, &format!("the mode {} forbids this change", mode.name()))
            .with_hint("apply it with `mode: readwrite`, and set the mode again afterwards"))
    }
}
