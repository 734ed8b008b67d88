//! The broker's configuration: parses text into the values that the broker runs with.
//!
//! There are two steps. [`Written`] collects strings from the file, the environment and the flags,
//! without validating them. [`Written::into_config`] turns them into one [`NodeConfig`] or reports
//! all problems at once. The sources, in increasing precedence, are default, file, environment and
//! flag. Nothing here is global: components receive their values as arguments.

mod bucket;
mod file;
pub mod listeners;
mod memory_limit;
pub mod settings;
mod share_defaults;
mod topic_defaults;
pub mod value;

use std::{
    collections::BTreeMap,
    fmt,
    ops::Deref,
    path::{Path, PathBuf},
};

use tidemark_protocol::messages::SettingValue;

pub use self::{
    bucket::{AutoSwitch, OptionalFilePath},
    listeners::NamedAddresses,
    share_defaults::ShareDefaults,
    topic_defaults::TopicValues,
};
use self::{
    settings::{SETTINGS, Setting, SettingValues},
    value::Kind,
};

/// Prefix of every environment variable that the broker reads.
pub const ENVIRONMENT_PREFIX: &str = "TIDEMARK_";
/// Environment variables that are not settings: the path of the file, and log filters.
pub const ENVIRONMENT_CONFIG: &str = "TIDEMARK_CONFIG";
pub const ENVIRONMENT_LOG: &str = "TIDEMARK_LOG";
pub const ENVIRONMENT_ADDRESS_FILE: &str = "TIDEMARK_ADVERTISED_ADDRESS_FILE";
const OTHER_VARIABLES: [&str; 9] = [
    ENVIRONMENT_CONFIG,
    ENVIRONMENT_LOG,
    ENVIRONMENT_ADDRESS_FILE,
    // The CLI, the test packages and the build read these, so they may be set where the broker starts.
    "TIDEMARK_BROKERS",
    "TIDEMARK_PROFILE",
    "TIDEMARK_CA",
    "TIDEMARK_LOGIN",
    "TIDEMARK_BINARIES",
    "TIDEMARK_COMMIT",
];
/// Least similarity (Jaro-Winkler, 1 is equal) at which an unknown name counts as a typing error.
const SIMILARITY_MIN: f64 = 0.8;

/// Formats a number of bytes as settings are written: `64MiB`.
pub fn render_bytes(bytes: u64) -> String {
    value::Bytes::render(&bytes)
}

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Default,
    File { path: PathBuf, line: usize },
    Environment,
    Flag,
}

impl Source {
    /// `default`, `file`, `environment` or `flag`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::File { .. } => "file",
            Self::Environment => "environment",
            Self::Flag => "flag",
        }
    }

    fn place(&self, setting: &Setting) -> String {
        match self {
            Self::Default => "by default".to_owned(),
            Self::File { path, line } => format!("in {}, line {line}", path.display()),
            Self::Environment => format!("in environment variable {}", setting.environment_name()),
            Self::Flag => format!("in flag --{}", setting.flag_name()),
        }
    }
}

/// All problems of a configuration, one sentence each.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    pub problems: Vec<String>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.problems.join("\n"))
    }
}

/// The texts that were written, by name, with their source. Later sources replace earlier ones.
#[derive(Debug, Default)]
pub struct Written {
    texts: BTreeMap<&'static str, (String, Source)>,
    problems: Vec<String>,
    warnings: Vec<String>,
}

impl Written {
    /// Reads the content of a file. An unknown key is a problem: a setting that is silently not in
    /// force is worse than a broker that does not start.
    pub fn read_file(&mut self, path: &Path, content: &str) {
        file::read(self, path, content);
    }

    /// Reads environment variables. An unknown one causes only a warning, because other programs
    /// share the environment. An empty one counts as not set, since that is how compose files pass
    /// on what is not set, unless the setting itself may be empty. An empty `data_dir` is refused.
    pub fn read_environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        for (variable, text) in variables {
            let Some(rest) = variable.strip_prefix(ENVIRONMENT_PREFIX) else { continue };
            let name = rest.to_ascii_lowercase();
            if let Some(setting) = find(&name) {
                // Where the data goes is never guessed if the operator meant to set it.
                let counts = setting.default.is_empty() || setting.name == "data_dir";
                if counts || !text.is_empty() {
                    self.set(setting, text, Source::Environment);
                }
            } else if !OTHER_VARIABLES.contains(&variable.as_str()) {
                let hint = nearest(&name)
                    .map(|setting| format!("; did you mean {}?", setting.environment_name()));
                let hint = hint.unwrap_or_default();
                self.warnings
                    .push(format!("environment variable {variable} is not a setting{hint}"));
            }
        }
    }

    /// The text that is written for the setting of this name.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.texts.get(name).map(|(text, _)| text.as_str())
    }

    /// Adds a problem, which [`Self::into_config`] reports with all others.
    pub fn refuse(&mut self, problem: String) {
        self.problems.push(problem);
    }

    /// Replaces the text that is written for a setting.
    pub fn set(&mut self, setting: &'static Setting, text: String, source: Source) {
        self.texts.insert(setting.name, (text, source));
    }

    /// Checks everything. Returns the configuration, or every problem found.
    pub fn into_config(mut self) -> Result<NodeConfig, ConfigError> {
        let texts = &self.texts;
        let text_of = |name| match texts.get(name) {
            Some((text, _)) => text.as_str(),
            None => known(name).default,
        };
        let mut complaints = Vec::new();
        let mut complain = |name, why| {
            let source = texts.get(name).map_or(&Source::Default, |(_, source)| source);
            complaints.push(format!("`{name}` {why} ({})", source.place(known(name))));
        };
        let values = SettingValues::resolve(text_of, &mut complain);
        self.problems.append(&mut complaints);
        if let Some(values) = &values {
            listeners::check(values, &mut self.problems);
            check_together(values, &mut self.problems);
            self.warnings.extend(listeners::exposure(values));
            let controllers = values.controllers.len();
            if controllers > 0 && controllers % 2 == 0 {
                let less = controllers - 1;
                self.warnings.push(format!(
                    "{controllers} controllers tolerate no more failures than {less}; use an odd \
                     number"
                ));
            }
        }
        match values {
            Some(values) if self.problems.is_empty() => Ok(NodeConfig {
                values,
                texts: self.texts,
                is_temporary: false,
                share_defaults: ShareDefaults::default(),
                warnings: self.warnings,
            }),
            _ => Err(ConfigError { problems: self.problems }),
        }
    }
}

/// Rules that involve more than one setting.
fn check_together(values: &SettingValues, problems: &mut Vec<String>) {
    if values.connection_memory_bytes < values.max_frame_bytes {
        problems.push(format!(
            "`connection_memory_bytes` ({}) must be at least `max_frame_bytes` ({}), or the largest request \
             could never be read",
            render_bytes(values.connection_memory_bytes),
            render_bytes(values.max_frame_bytes),
        ));
    }
    if values.group_heartbeat_interval * 2 > values.group_session_timeout {
        problems.push(format!(
            "`group_heartbeat_interval` ({:?}) must be at most half of `group_session_timeout` \
             ({:?}), or a single late heartbeat removes a member",
            values.group_heartbeat_interval, values.group_session_timeout,
        ));
    }
    if values.listen == values.http_listen && !values.listen.ends_with(":0") {
        problems.push(format!("`listen` and `http_listen` are both {}", values.listen));
    }
}

/// The effective configuration. It dereferences to its [`SettingValues`].
#[derive(Clone, Debug, PartialEq)]
pub struct NodeConfig {
    pub values: SettingValues,
    texts: BTreeMap<&'static str, (String, Source)>,
    /// Whether this is a node of `tidemarkd --dev`, whose data is deleted when it ends.
    pub is_temporary: bool,
    /// Empty, except with `tidemarkd --dev`.
    pub share_defaults: ShareDefaults,
    /// Warnings for the operator that do not keep the broker from starting.
    pub warnings: Vec<String>,
}

impl Default for NodeConfig {
    /// Every setting at its default.
    fn default() -> Self {
        Written::default().into_config().expect("the defaults are in bounds, which is tested")
    }
}

impl Deref for NodeConfig {
    type Target = SettingValues;

    fn deref(&self) -> &SettingValues {
        &self.values
    }
}

impl NodeConfig {
    /// Whether `controllers` lists a node other than this one.
    pub fn has_other_controllers(&self) -> bool {
        self.controllers.keys().any(|node| *node != self.node_id)
    }

    /// A configuration with these settings, as if given by flags, and defaults for the rest.
    pub fn with(settings: &[(&str, &str)]) -> Result<Self, ConfigError> {
        let mut written = Written::default();
        for (name, text) in settings {
            match find(name) {
                Some(setting) => written.set(setting, (*text).to_owned(), Source::Flag),
                None => written.problems.push(unknown(name)),
            }
        }
        written.into_config()
    }

    /// This configuration with one more setting, as if given by a flag.
    pub fn with_flag(self, name: &str, text: String) -> Result<Self, ConfigError> {
        let mut written = Written { texts: self.texts, ..Written::default() };
        written.set(known(name), text, Source::Flag);
        let Self { values, texts, .. } = written.into_config()?;
        Ok(Self { values, texts, ..self })
    }

    /// The settings that a flag, a variable or a file has, as they were written.
    pub fn given(&self) -> impl Iterator<Item = (String, String)> {
        self.texts.iter().map(|(name, (text, _))| ((*name).to_owned(), text.clone()))
    }

    /// Whether no flag, variable or file has a value for this setting.
    pub fn is_default(&self, name: &str) -> bool {
        !self.texts.contains_key(name)
    }

    fn source(&self, name: &str) -> &Source {
        self.texts.get(name).map_or(&Source::Default, |(_, source)| source)
    }

    /// Every setting with its value, default, source and documentation.
    pub fn settings(&self) -> Vec<SettingValue> {
        let describe = |(setting, value): (&Setting, String)| SettingValue {
            name: setting.name.to_owned(),
            value,
            default: setting.default.to_owned(),
            source: self.source(setting.name).name().to_owned(),
            doc: setting.doc_text(),
        };
        SETTINGS.iter().zip(self.values.render()).map(describe).collect()
    }

    /// The configuration as a TOML file that would produce it, with the source of each value beside
    /// it.
    pub fn to_toml(&self) -> String {
        let lines = self.settings().into_iter().map(|setting| {
            let quoted = toml::Value::String(setting.value).to_string();
            let source = match self.source(&setting.name) {
                Source::File { path, line } => format!("file {}:{line}", path.display()),
                _ => setting.source,
            };
            let assignment = format!("{} = {quoted}", setting.name);
            format!(
                "{assignment:<48} # {source}
"
            )
        });
        lines.collect()
    }
}

pub fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

pub fn known(name: &str) -> &'static Setting {
    find(name).expect("the name comes from the list of settings")
}

fn nearest(name: &str) -> Option<&'static Setting> {
    let scored = SETTINGS.iter().map(|setting| (strsim::jaro_winkler(name, setting.name), setting));
    let best = scored.max_by(|(left, _), (right, _)| left.total_cmp(right));
    best.filter(|(similarity, _)| *similarity >= SIMILARITY_MIN).map(|(_, setting)| setting)
}

fn unknown(name: &str) -> String {
    let normal = name.replace('-', "_").to_ascii_lowercase();
    match nearest(&normal) {
        Some(setting) => format!("unknown setting `{name}`; did you mean `{}`?", setting.name),
        None => format!("unknown setting `{name}`; `tidemarkd --help` lists all of them"),
    }
}
