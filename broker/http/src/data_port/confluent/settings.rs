//! The routes for compatibility levels and modes.

use serde::{Deserialize, Serialize};
use tidemark_formats::confluent::ConfigBody;
use tidemark_protocol::{
    messages::{RegistryCall, RegistryMode, RegistrySettings, SettingsChange},
    subject,
};

use super::{
    Error, Exchange, Outcome,
    error::{INVALID_LEVEL, INVALID_MODE, NO_LEVEL, NO_MODE},
    json,
};

/// Unsupported settings are parsed into a tree, which takes far more memory than their text.
const BODY_BYTES_MAX: usize = 64 << 10;
/// In Confluent's registry, all contexts inherit the settings of this one.
const GLOBAL_CONTEXT: &str = ":.__GLOBAL:";

#[derive(Serialize, Deserialize)]
struct ModeBody {
    mode: String,
}

impl Exchange<'_> {
    pub(super) async fn config(&mut self, method: &str, name: &str) -> Outcome {
        let scope = self.subject(name);
        if method == "PUT" {
            self.check_change(&scope, INVALID_LEVEL)?;
            let mut body: ConfigBody = self.body(INVALID_LEVEL)?;
            if let Some(name) = body.unsupported().next() {
                let message = format!(
                    "the setting {name:?} is not supported; the settings are compatibility, \
                     compatibilityPolicy and normalize"
                );
                return Err(Error::new(INVALID_LEVEL, message));
            }
            let settings = body.settings().map_err(|why| Error::new(INVALID_LEVEL, why))?;
            self.call(RegistryCall::Configure { scope, change: SettingsChange::Set(settings) })
                .await?;
            body = ConfigBody::of(settings);
            body.compatibility = body.compatibility_level.take();
            return Ok(json(&body));
        }
        let has_own = |mut own: RegistrySettings| {
            own.mode = None;
            own != RegistrySettings::default()
        };
        let settings =
            self.read_or_unset(method, scope, has_own, SettingsChange::Unset, NO_LEVEL).await?;
        Ok(json(&ConfigBody::of(settings)))
    }

    pub(super) async fn mode(&mut self, method: &str, name: &str) -> Outcome {
        let scope = self.subject(name);
        let mode = if method == "PUT" {
            self.check_change(&scope, INVALID_MODE)?;
            let mode = RegistryMode::from_name(&self.body::<ModeBody>(INVALID_MODE)?.mode)
                .ok_or_else(|| {
                    Error::new(
                        INVALID_MODE,
                        "the mode must be READWRITE, READONLY, READONLY_OVERRIDE or IMPORT",
                    )
                })?;
            let change = SettingsChange::SetMode { mode, force: self.target.flag("force")? };
            self.call(RegistryCall::Configure { scope, change }).await?;
            mode
        } else {
            let unset = SettingsChange::UnsetMode;
            self.read_or_unset(method, scope, |own| own.mode.is_some(), unset, NO_MODE)
                .await?
                .mode
                .unwrap_or_default()
        };
        Ok(json(&ModeBody { mode: mode.name().to_owned() }))
    }

    fn check_change(&self, scope: &str, code: u32) -> Result<(), Error> {
        if self.body.len() > BODY_BYTES_MAX {
            return Err(Error::new(code, format!("settings can have {BODY_BYTES_MAX} bytes")));
        }
        if scope == GLOBAL_CONTEXT {
            let message = format!(
                "{scope} is not supported; leave it out to change the settings of all contexts"
            );
            return Err(Error::new(code, message));
        }
        Ok(())
    }

    /// Serves GET and DELETE, and returns the effective settings from before. `missing` is the error for a
    /// subject without settings of its own.
    async fn read_or_unset(
        &mut self,
        method: &str,
        scope: String,
        has_own: impl Fn(RegistrySettings) -> bool,
        unset: SettingsChange,
        missing: u32,
    ) -> Result<RegistrySettings, Error> {
        let before = self.call(RegistryCall::Settings { scope: scope.clone() }).await?;
        let may_inherit =
            subject::split(&scope) == ("", "") || self.target.flag("defaultToGlobal")?;
        if !has_own(before.own) && !may_inherit {
            let missing = if method == "GET" { missing } else { 40401 };
            return Err(Error::new(missing, format!("{scope:?} has no such setting of its own")));
        }
        if method == "DELETE" {
            self.call(RegistryCall::Configure { scope, change: unset }).await?;
        }
        Ok(before.effective)
    }
}
