//! `tidemark schema config`: compatibility levels and modes.

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_formats::confluent;
use tidemark_protocol::messages::{
    Compatibility, RegistryCall, RegistryMode, RegistrySettings, SettingsChange,
};

use crate::{
    exit::{CliError, Exit},
    format::output::{Page, Report},
    session::Session,
};

/// Show or change the compatibility level and the mode of a subject or the registry
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark schema config orders-value
  tidemark schema config orders-value --compatibility full-transitive
  tidemark schema config --mode readonly")]
pub(crate) struct ConfigArgs {
    /// A subject, or a context such as `:.staging:` [default: the registry]
    subject: Option<String>,

    /// none, backward, forward or full; append -transitive to check all versions, not only the latest
    #[arg(long, value_name = "LEVEL", value_parser = confluent::compatibility)]
    compatibility: Option<Compatibility>,

    /// Whether optional properties can be added to and removed from any JSON Schema object
    #[arg(long, value_name = "true|false", hide_possible_values = true)]
    lenient: Option<bool>,

    /// Whether all schemas are normalized when they are registered
    #[arg(long, value_name = "true|false", hide_possible_values = true)]
    normalize: Option<bool>,

    /// readwrite, readonly, readonly-override, or import for tools that register with ids
    #[arg(long, value_parser = parse_mode)]
    mode: Option<RegistryMode>,

    /// Set the mode import although there are schemas
    #[arg(long, requires = "mode")]
    force: bool,

    /// Remove its own settings and mode, so that it inherits them
    #[arg(long, conflicts_with_all = ["compatibility", "lenient", "normalize", "mode"])]
    unset: bool,
}

fn parse_mode(text: &str) -> Result<RegistryMode, String> {
    let expected = "expected readwrite, readonly, readonly-override or import";
    RegistryMode::from_name(text).ok_or_else(|| expected.to_owned())
}

#[derive(Serialize)]
struct Configured {
    subject: String,
    compatibility: &'static str,
    lenient: bool,
    normalize: bool,
    mode: &'static str,
    /// The settings that it does not have itself.
    inherited: Vec<&'static str>,
}

impl Report for Configured {
    const SCHEMA: &'static str = "tidemark/schema.config/1";

    fn page(&self, page: &mut Page) {
        let note = if self.subject.is_empty() { " (default)" } else { " (inherited)" };
        let field = |name, value: &dyn ToString| {
            (name, value.to_string() + if self.inherited.contains(&name) { note } else { "" })
        };
        page.fields(&[
            field("compatibility", &self.compatibility),
            field("lenient", &self.lenient),
            field("normalize", &self.normalize),
            field("mode", &self.mode),
        ]);
    }

    fn names(&self) -> Vec<String> {
        vec![self.compatibility.to_owned()]
    }
}

impl ConfigArgs {
    /// A read-only mode forbids other changes, so it is set last and removed first.
    fn changes(&self) -> Vec<SettingsChange> {
        if self.unset {
            return vec![SettingsChange::UnsetMode, SettingsChange::Unset];
        }
        let mut set = RegistrySettings::default();
        (set.compatibility, set.is_lenient, set.normalize) =
            (self.compatibility, self.lenient, self.normalize);
        let set = (set != RegistrySettings::default()).then_some(SettingsChange::Set(set));
        let mode = self.mode.map(|mode| SettingsChange::SetMode { mode, force: self.force });
        let is_writable = matches!(self.mode, Some(RegistryMode::ReadWrite | RegistryMode::Import));
        if is_writable { [mode, set] } else { [set, mode] }.into_iter().flatten().collect()
    }
}

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    args: ConfigArgs,
) -> Result<Exit, CliError> {
    let (changes, scope) = (args.changes(), args.subject.unwrap_or_default());
    for change in changes {
        admin.registry(RegistryCall::Configure { scope: scope.clone(), change }).await?;
    }
    let response = admin.registry(RegistryCall::Settings { scope: scope.clone() }).await?;
    let (own, effective) = (response.own, response.effective);
    let inherited = [
        ("compatibility", own.compatibility.is_none()),
        ("lenient", own.is_lenient.is_none()),
        ("normalize", own.normalize.is_none()),
        ("mode", own.mode.is_none()),
    ];
    session.output.print(&Configured {
        subject: scope,
        compatibility: effective.compatibility.unwrap_or_default().name(),
        lenient: effective.is_lenient.unwrap_or_default(),
        normalize: effective.normalize.unwrap_or_default(),
        mode: effective.mode.unwrap_or_default().name(),
        inherited: inherited.into_iter().filter_map(|(name, is)| is.then_some(name)).collect(),
    })?;
    Ok(Exit::Success)
}
