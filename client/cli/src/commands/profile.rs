//! Profiles: named clusters, each with its brokers and a colour. One profile is the current one.
//!
//! Profiles are stored in `tidemark/profiles.toml` in the user's configuration directory. In order
//! of precedence, brokers come from `--brokers`, `--profile`, `TIDEMARK_BROKERS`,
//! `TIDEMARK_PROFILE` or the current profile. The default is a broker on localhost.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};

use crate::{
    exit::{CliError, Exit},
    format::output::{self, Output, Page, Report, Rows, Tone},
    session::Session,
};

/// Where a broker listens by default.
const DEFAULT_BROKER: &str = "127.0.0.1:9092";

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark profile set production --at eu-1:9092,eu-2:9092 --mark red
  tidemark profile set local --at 127.0.0.1:9092
  tidemark profile use production
  tidemark --profile local topic list")]
pub(crate) struct ProfileArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the profiles; a star marks the current one
    #[command(visible_alias = "ls")]
    List,
    /// Make a profile the current one
    Use {
        /// Name of the profile
        name: String,
    },
    /// Add or change a profile
    Set(SetArgs),
    /// Remove a profile from the list
    #[command(visible_alias = "rm")]
    Remove {
        /// Name of the profile
        name: String,
    },
}

#[derive(Debug, Args)]
struct SetArgs {
    /// Name of the profile
    name: String,

    /// Brokers of the cluster, as host:port, separated by commas
    #[arg(long, value_name = "BROKERS", value_delimiter = ',')]
    at: Vec<String>,

    /// Background colour of the cluster name that every command shows: red, yellow, green, blue or
    /// none
    #[arg(long, value_name = "COLOUR", value_enum, hide_possible_values = true)]
    mark: Option<Mark>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mark {
    #[default]
    None,
    Red,
    Yellow,
    Green,
    Blue,
}

/// The file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Profiles {
    current: Option<String>,
    #[serde(default)]
    profiles: BTreeMap<String, Profile>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Profile {
    brokers: Vec<String>,
    #[serde(default)]
    mark: Mark,
}

/// The cluster that a command talks to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) brokers: Vec<String>,
    /// The profile's name and colour, if a profile decided.
    named: Option<(String, Mark)>,
}

impl Choice {
    /// Decides which brokers to use, from the flags, the environment and the profiles.
    pub(crate) fn find(brokers: &[String], profile: Option<&str>) -> Result<Self, CliError> {
        let variable = |name| env::var(name).ok().filter(|text| !text.is_empty());
        let listed = |brokers: &str| brokers.split(',').map(str::to_owned).collect();
        let unnamed = |brokers| Ok(Self { brokers, named: None });
        if !brokers.is_empty() {
            return unnamed(brokers.to_vec());
        }
        if profile.is_none()
            && let Some(brokers) = variable("TIDEMARK_BROKERS")
        {
            return unnamed(listed(&brokers));
        }
        let name = profile.map(str::to_owned).or_else(|| variable("TIDEMARK_PROFILE"));
        let profiles = match path() {
            Some(path) => Profiles::read(&path)?,
            None => Profiles::default(),
        };
        match name.or_else(|| profiles.current.clone()) {
            Some(name) => {
                let profile = profiles.get(&name)?.clone();
                Ok(Self { brokers: profile.brokers, named: Some((name, profile.mark)) })
            }
            None => unnamed(vec![DEFAULT_BROKER.to_owned()]),
        }
    }

    /// Names a cluster that has a colour, so that the operator does not take production for a test.
    pub(crate) fn announce(&self, output: Output) {
        let Some((name, mark)) = &self.named else { return };
        let code = match mark {
            Mark::None => return,
            Mark::Red => 41,
            Mark::Yellow => 43,
            Mark::Green => 42,
            Mark::Blue => 44,
        };
        if !io::stderr().is_terminal() {
            return;
        }
        if output.color {
            output::paint_note(&format!(" {name} "), code);
        } else {
            output::note(format_args!("[{name}]"));
        }
    }
}

impl Profiles {
    fn read(path: &Path) -> Result<Self, CliError> {
        let failed = |error: &dyn std::fmt::Display| {
            CliError::usage(format!("cannot read the profiles in {}: {error}", path.display()))
        };
        match fs::read_to_string(path) {
            Ok(text) => toml::from_str(&text).map_err(|error| failed(&error)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(failed(&error)),
        }
    }

    /// Replaces the file as a whole, so that an interruption leaves the old one.
    fn write(&self, path: &Path) -> Result<(), CliError> {
        let failed = |error: &dyn std::fmt::Display| {
            CliError::error(format!("cannot write the profiles to {}: {error}", path.display()))
        };
        let folder = path.parent().expect("the file is in a folder");
        let text = toml::to_string(self).map_err(|error| failed(&error))?;
        let replace = || {
            fs::create_dir_all(folder)?;
            let mut file = tempfile::NamedTempFile::new_in(folder)?;
            io::Write::write_all(&mut file, text.as_bytes())?;
            file.persist(path).map_err(|error| error.error)
        };
        replace().map(drop).map_err(|error| failed(&error))
    }

    fn get(&self, name: &str) -> Result<&Profile, CliError> {
        self.profiles.get(name).ok_or_else(|| {
            let known: Vec<&str> = self.profiles.keys().map(String::as_str).collect();
            let hint = if known.is_empty() {
                format!("add it with `tidemark profile set {name} --at HOST:PORT`")
            } else {
                format!("available profiles: {}", known.join(", "))
            };
            CliError::new(Exit::NotFound, format!("no profile `{name}`")).with_hint(hint)
        })
    }

    fn set(&mut self, args: SetArgs) -> Result<(), CliError> {
        let is_new = !self.profiles.contains_key(&args.name);
        if is_new && args.at.is_empty() {
            return Err(CliError::usage(format!("the new profile `{}` needs --at", args.name)));
        }
        let profile = self.profiles.entry(args.name).or_default();
        if !args.at.is_empty() {
            profile.brokers = args.at;
        }
        profile.mark = args.mark.unwrap_or(profile.mark);
        Ok(())
    }
}

/// `None` if the user has no home folder.
fn path() -> Option<PathBuf> {
    let folder = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let config = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")))?;
    Some(config.join("tidemark/profiles.toml"))
}

#[derive(Serialize)]
struct Listed {
    profiles: Vec<ListedProfile>,
}

#[derive(Serialize)]
struct ListedProfile {
    name: String,
    current: bool,
    #[serde(flatten)]
    profile: Profile,
}

impl Report for Listed {
    const SCHEMA: &'static str = "tidemark/profile.list/1";

    fn page(&self, page: &mut Page) {
        if self.profiles.is_empty() {
            page.line(
                "no profiles; `tidemark profile set NAME --at HOST:PORT` adds one",
                Tone::Plain,
            );
            return;
        }
        let mut rows = Rows::new(&["", "PROFILE", "BROKERS", "MARK"]);
        for it in &self.profiles {
            rows.push(vec![
                if it.current { "*" } else { "" }.to_owned(),
                it.name.clone(),
                it.profile.brokers.join(","),
                format!("{:?}", it.profile.mark).to_lowercase(),
            ]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.profiles.iter().map(|it| it.name.clone()).collect()
    }
}

pub(crate) fn run(session: &Session, args: ProfileArgs) -> Result<Exit, CliError> {
    let path = path().ok_or_else(|| {
        CliError::usage("cannot locate the profiles: neither HOME nor XDG_CONFIG_HOME is set")
    })?;
    let mut profiles = Profiles::read(&path)?;
    match args.verb {
        Verb::List => {}
        Verb::Use { name } => {
            profiles.get(&name)?;
            profiles.current = Some(name);
            profiles.write(&path)?;
        }
        Verb::Set(args) => {
            profiles.set(args)?;
            profiles.write(&path)?;
        }
        Verb::Remove { name } => {
            profiles.get(&name)?;
            profiles.profiles.remove(&name);
            profiles.current = profiles.current.filter(|current| *current != name);
            profiles.write(&path)?;
        }
    }
    let Profiles { current, profiles } = profiles;
    let listed = profiles.into_iter().map(|(name, profile)| ListedProfile {
        current: current.as_ref() == Some(&name),
        name,
        profile,
    });
    session.output.print(&Listed { profiles: listed.collect() })?;
    Ok(Exit::Success)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_survive_in_their_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/profiles.toml");
        let mut profiles = Profiles::read(&path).unwrap();
        assert_eq!(profiles, Profiles::default());
        let args = |name: &str, at: &[&str], mark| SetArgs {
            name: name.to_owned(),
            at: at.iter().map(|it| (*it).to_owned()).collect(),
            mark,
        };
        profiles.set(args("production", &["eu-1:9092", "eu-2:9092"], Some(Mark::Red))).unwrap();
        assert!(profiles.set(args("local", &[], None)).is_err(), "it has no brokers");
        profiles.current = Some("production".to_owned());
        profiles.write(&path).unwrap();
        assert_eq!(Profiles::read(&path).unwrap(), profiles);
        profiles.set(args("production", &["eu-3:9092"], None)).unwrap();
        assert_eq!(profiles.get("production").unwrap().mark, Mark::Red, "what is not given stays");
        assert!(profiles.get("prod").unwrap_err().hint.unwrap().contains("production"));
    }

    #[test]
    fn a_file_that_is_no_list_of_profiles_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("profiles.toml");
        fs::write(&path, "curent = 'x'").unwrap();
        let error = Profiles::read(&path).unwrap_err();
        assert!(error.message.contains("profiles.toml") && error.message.contains("curent"));
    }
}
