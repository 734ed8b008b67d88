//! Compatibility levels and modes. A subject inherits them from its context, and that from the
//! registry.

use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{RegistryMode, RegistryResponse, RegistrySettings, SettingsChange},
    subject,
};

use super::{Decided, RegistryState, record::Change, unsupported};

impl RegistryState {
    fn own(&self, scope: &str) -> RegistrySettings {
        self.settings.get(scope).copied().unwrap_or_default()
    }

    pub(super) fn effective(&self, scope: &str) -> RegistrySettings {
        RegistrySettings::effective(scope, |scope| self.own(scope))
    }

    pub(super) fn describe_settings(&self, scope: &str) -> RegistryResponse {
        let mut response = RegistryResponse::default();
        (response.own, response.effective) = (self.own(scope), self.effective(scope));
        response
    }

    /// Refuses `what` unless the scope is in one of the `allowed` modes.
    pub(super) fn require_mode(
        &self,
        scope: &str,
        allowed: &[RegistryMode],
        what: &str,
    ) -> Result<(), Failure> {
        let mode = self.effective(scope).mode.unwrap_or_default();
        if allowed.contains(&mode) {
            return Ok(());
        }
        let (scope, mode, needed) = (named(scope), mode.name(), allowed[0].name());
        let message = format!("{scope} is in mode {mode}, but {what} needs the mode {needed}");
        Err(Failure::new(ErrorCode::RegistryForbids, message))
    }

    pub(super) fn configure(&self, scope: String, change: SettingsChange) -> Decided {
        let before = self.own(&scope);
        let (mut after, mode) = match change {
            SettingsChange::Set(set) => (set.or(before), before.mode),
            SettingsChange::Unset => (RegistrySettings::default(), before.mode),
            SettingsChange::SetMode { mode, force } => {
                if mode == RegistryMode::Import && !force && before.mode != Some(mode) {
                    self.require_empty(&scope)?;
                }
                (before, Some(mode))
            }
            SettingsChange::UnsetMode => (before, None),
            _ => return Err(unsupported()),
        };
        after.mode = mode;
        let response = self.describe_settings(&scope);
        if after == before {
            return Ok((Vec::new(), response));
        }
        if after.mode == before.mode {
            let allowed = [RegistryMode::ReadWrite, RegistryMode::Import];
            self.require_mode(&scope, &allowed, "a change of its settings")?;
        }
        let after = Some(after).filter(|it| *it != RegistrySettings::default());
        Ok((vec![Change::Settings(scope, after)], response))
    }

    fn require_empty(&self, scope: &str) -> Result<(), Failure> {
        let is_subject = !subject::split(scope).1.is_empty();
        let later = self.versions.range((scope.to_owned(), 0)..);
        let mut within = later.take_while(|((subject, _), _)| {
            if is_subject { subject == scope } else { subject.starts_with(scope) }
        });
        if within.all(|(_, value)| value.is_deleted) {
            return Ok(());
        }
        let message = format!("{} has schemas; force the mode IMPORT to add to them", named(scope));
        Err(Failure::new(ErrorCode::RegistryForbids, message))
    }
}

fn named(scope: &str) -> String {
    match subject::split(scope) {
        ("", "") => "the registry".to_owned(),
        (_, "") => format!("context {scope}"),
        _ => format!("subject {scope:?}"),
    }
}
