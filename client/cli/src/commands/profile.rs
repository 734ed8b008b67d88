//! `tidemark profile`: add, choose, list and remove named clusters.

use std::path::{self, Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;
use tidemark_client::target::{SYSTEM_CA, read_ca, read_login};

use crate::{
    exit::{CliError, Exit},
    format::output::{self, Page, Report, Rows, Tone},
    profiles::{self, Mark, NONE, Profile, Profiles},
    session::Session,
    target::{Environment, Flags},
};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark profile set production --login ops/tidemark.toml --mark red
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
    ///
    /// Commands use the current profile unless a flag names a cluster. They fail if
    /// `TIDEMARK_BROKERS` or `TIDEMARK_LOGIN` names another cluster.
    Use {
        /// Name of the profile, or `none`
        name: String,
    },
    /// Add or change a profile
    ///
    /// The profile keeps the paths of the files that --login and --ca name. What is not given stays
    /// as it is.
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

    /// Brokers of the cluster, as host:port, separated by commas [default for a new profile: those
    /// of --login]
    #[arg(long, value_name = "BROKERS", value_delimiter = ',')]
    at: Vec<String>,

    /// Background colour of the cluster name that every command shows: red, yellow, green, blue or
    /// none
    #[arg(long, value_name = "COLOUR", value_enum, hide_possible_values = true)]
    mark: Option<Mark>,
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
        let mut rows = Rows::new(&["", "PROFILE", "BROKERS", "MARK", "LOGIN"]);
        for it in &self.profiles {
            rows.push(vec![
                if it.current { "*" } else { "" }.to_owned(),
                it.name.clone(),
                it.profile.brokers.join(","),
                format!("{:?}", it.profile.mark).to_lowercase(),
                it.profile.login.as_ref().map_or_default(|path| path.display().to_string()),
            ]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.profiles.iter().map(|it| it.name.clone()).collect()
    }
}

pub(crate) fn run(session: &Session, args: ProfileArgs, flags: Flags) -> Result<Exit, CliError> {
    let path = profiles::path().ok_or_else(|| {
        CliError::usage("cannot locate the profiles: neither HOME nor XDG_CONFIG_HOME is set")
    })?;
    let mut profiles = Profiles::read(&path)?;
    let environment = Environment::read();
    match args.verb {
        Verb::List => {}
        Verb::Use { name } => {
            make_current(&mut profiles, name, &environment)?;
            profiles.write(&path)?;
        }
        Verb::Set(args) => {
            set(&mut profiles, args, flags)?;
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
    let variables = environment.cluster_variables();
    let current = environment.profile.or(current).filter(|name| name != NONE);
    let listed = profiles.into_iter().map(|(name, profile)| ListedProfile {
        current: current.as_ref() == Some(&name),
        name,
        profile,
    });
    session.output.print(&Listed { profiles: listed.collect() })?;
    if let Some(name) = current.filter(|_| !variables.is_empty()) {
        output::note(format_args!(
            "the environment sets {}; commands fail if it names another cluster than `{name}`",
            variables.join(" and ")
        ));
    }
    Ok(Exit::Success)
}

fn make_current(
    profiles: &mut Profiles,
    name: String,
    environment: &Environment,
) -> Result<(), CliError> {
    if name != NONE {
        profiles.get(&name)?;
    }
    if let Some(exported) = environment.profile.as_ref().filter(|exported| **exported != name) {
        let message = format!("TIDEMARK_PROFILE chooses `{exported}`, and would override `{name}`");
        return Err(CliError::new(Exit::Conflict, message).with_hint("unset TIDEMARK_PROFILE"));
    }
    profiles.current = Some(name).filter(|name| name != NONE);
    Ok(())
}

fn set(profiles: &mut Profiles, args: SetArgs, flags: Flags) -> Result<(), CliError> {
    let SetArgs { name, at, mark } = args;
    if name == NONE {
        return Err(CliError::usage(format!("the name `{NONE}` is reserved for no profile")));
    }
    if flags.identity.cert.is_some() || flags.identity.token_file.is_some() {
        return Err(CliError::usage("a profile holds no client certificate or token")
            .with_hint("pass --cert or --token-file to each command"));
    }
    let mut profile = profiles.profiles.get(&name).cloned().unwrap_or_default();
    let brokers = [at, flags.brokers].concat();
    if !brokers.is_empty() {
        profile.brokers = brokers;
    }
    if let Some(path) = flags.login {
        let login = read_login(&path)?;
        if profile.brokers.is_empty() {
            profile.brokers = login.brokers;
        }
        profile.login = Some(lasting(&path)?);
    }
    if let Some(path) = flags.ca {
        read_ca(&path)?;
        profile.ca = Some(if path.as_os_str() == SYSTEM_CA { path } else { lasting(&path)? });
    }
    if profile.brokers.is_empty() {
        return Err(CliError::usage(format!("the new profile `{name}` needs --at or --login")));
    }
    profile.mark = mark.unwrap_or(profile.mark);
    profiles.profiles.insert(name, profile);
    Ok(())
}

/// The path under which later commands find this file, from any directory.
fn lasting(file: &Path) -> Result<PathBuf, CliError> {
    path::absolute(file).ok().filter(|path| path.is_file()).ok_or_else(|| {
        CliError::usage(format!("a profile keeps only paths, and {} is not a file", file.display()))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn profiles_survive_in_their_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/profiles.toml");
        let login = dir.path().join("login.toml");
        fs::write(&login, "brokers = ['eu-1:9092']\nuser = 'ops'\npassword = 'secret'").unwrap();
        let mut profiles = Profiles::read(&path).unwrap();
        assert_eq!(profiles, Profiles::default());
        let args = |name: &str, at: &[&str], mark| SetArgs {
            name: name.to_owned(),
            at: at.iter().map(|it| (*it).to_owned()).collect(),
            mark,
        };
        let flags = Flags { login: Some(login.clone()), ..Flags::default() };
        set(&mut profiles, args("production", &[], Some(Mark::Red)), flags).unwrap();
        assert_eq!(profiles.get("production").unwrap().brokers, ["eu-1:9092"]);
        assert!(set(&mut profiles, args("local", &[], None), Flags::default()).is_err());
        assert!(set(&mut profiles, args(NONE, &["a:1"], None), Flags::default()).is_err());
        profiles.current = Some("production".to_owned());
        profiles.write(&path).unwrap();
        assert_eq!(Profiles::read(&path).unwrap(), profiles);
        assert!(!fs::read_to_string(&path).unwrap().contains("secret"));

        set(&mut profiles, args("production", &["eu-3:9092"], None), Flags::default()).unwrap();
        let brokers = vec!["eu-3:9092".to_owned()];
        let kept = Profile { brokers, mark: Mark::Red, login: Some(login), ca: None };
        assert_eq!(profiles.get("production").unwrap(), &kept, "what is not given stays");
        assert!(profiles.get("prod").unwrap_err().hint.unwrap().contains("production"));
    }
}
