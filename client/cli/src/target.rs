//! Gathers the flags, variables and profiles that choose a cluster. Commands, plugins and completion
//! all get their [`Session`] here.

use std::{
    io::{self, IsTerminal as _},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use clap::Args;
pub(crate) use tidemark_client::target::{Environment, FlagNames, Flags, IdentityFiles};
use tidemark_client::{
    Client,
    target::{
        Choice, Given, Identity, Profile, Source, Target, Trust,
        variables::{BROKERS, CA, CERT, CERT_KEY, LOGIN, PROFILE, SECURITY_DIR, TOKEN_FILE},
    },
};

use crate::{
    exit::CliError,
    format::output::{self, Output},
    profiles::{self, Mark, Profiles},
    session::Session,
};

/// The flags that choose a second cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct Destination {
    /// Brokers of the destination cluster [default: the same cluster]
    #[arg(id = "to_brokers", long = "to-brokers", value_name = "BROKERS", value_delimiter = ',')]
    brokers: Vec<String>,

    /// Profile of the destination cluster, with its login (see `tidemark profile`)
    #[arg(id = "to_profile", long = "to-profile", value_name = "NAME")]
    #[arg(conflicts_with = "to_brokers")]
    profile: Option<String>,

    /// Login file of the destination cluster, with its brokers and CA certificates
    #[arg(id = "to_login", long = "to-login", value_name = "FILE")]
    login: Option<PathBuf>,

    /// CA certificates of the destination cluster [default: those of its login or profile, of --ca,
    /// or of the environment]
    #[arg(id = "to_ca", long = "to-ca", value_name = "FILE")]
    ca: Option<PathBuf>,
}

/// A chosen cluster, and the profile that people know it by.
pub(crate) struct Chosen {
    pub(crate) session: Session,
    mark: Mark,
}

/// Chooses the cluster of a command. It does not connect.
pub(crate) fn choose(
    flags: &Flags,
    environment: &Environment,
    timeout: Option<Duration>,
    output: Output,
) -> Result<Chosen, CliError> {
    let profiles = match Profiles::load() {
        // The profiles could only give this cluster its name.
        Err(_) if flags.profile.is_none() && flags.name_a_cluster() => Profiles::default(),
        loaded => loaded?,
    };
    let target = Target::open(resolve(flags, environment, &profiles)?)?;
    let profile = target.choice().profile.clone().or_else(|| profiles.name_of(target.brokers()));
    let mark = profile.as_ref().map_or(Mark::None, |name| profiles.profiles[name].mark);
    Ok(Chosen { session: Session { target, profile, timeout, output }, mark })
}

fn resolve(
    flags: &Flags,
    environment: &Environment,
    profiles: &Profiles,
) -> Result<Choice, CliError> {
    let name = match &flags.profile {
        Some(name) => Some(name.as_str()),
        None if flags.name_a_cluster() => None,
        None => environment.profile.as_deref().or(profiles.current.as_deref()),
    };
    let profile = name.filter(|name| *name != profiles::NONE).map(|name| {
        let profiles::Profile { brokers, login, ca, .. } = profiles.get(name)?;
        Ok::<_, CliError>(Profile { name, brokers, login: login.as_ref(), ca: ca.as_ref() })
    });
    Ok(tidemark_client::target::resolve(flags, environment, profile.transpose()?)?)
}

impl Chosen {
    /// Names a cluster that has a colour, so that the operator does not take production for a test.
    pub(crate) fn announce(self) -> Session {
        if let Some((name, code)) = self.session.profile.as_ref().zip(self.mark.background())
            && io::stderr().is_terminal()
        {
            if self.session.output.color {
                output::paint_note(&format!(" {name} "), code);
            } else {
                output::note(format_args!("[{name}]"));
            }
        }
        self.session
    }
}

/// Sets the variables of `command` to the target, and removes those that the target does not use.
pub(crate) fn export(target: &Target, command: &mut Command) {
    let choice = target.choice();
    command.env(BROKERS, target.brokers().join(","));
    command.env(PROFILE, choice.profile.as_deref().unwrap_or(profiles::NONE));
    for name in [LOGIN, SECURITY_DIR, CA, CERT, CERT_KEY, TOKEN_FILE] {
        command.env_remove(name);
    }
    match choice.identity.as_ref().map(|identity| &identity.value) {
        Some(Identity::Certificate { chain, key }) => command.env(CERT, chain).env(CERT_KEY, key),
        Some(Identity::TokenFile(path)) => command.env(TOKEN_FILE, path),
        None => command,
    };
    command.envs(choice.login.iter().map(|login| (LOGIN, &login.value)));
    command.envs(match &choice.trust.value {
        Trust::Ca(path) => Some((CA, path)),
        Trust::Administrator(dir) => Some((SECURITY_DIR, dir)),
        Trust::Plain | Trust::OfLogin => None,
    });
}

impl Destination {
    /// Connects to the destination. `None`: the flags name no second cluster.
    ///
    /// The login of `source` is never used here. Its `--ca`, and the certificates of the environment,
    /// apply unless the destination has its own.
    pub(crate) async fn connect(self, source: &Session) -> Result<Option<Client>, CliError> {
        let names = FlagNames { brokers: "--to-brokers", login: "--to-login", ca: "--to-ca" };
        let Self { brokers, profile, login, ca } = self;
        let flags = Flags { brokers, profile, login, ca, names, ..Flags::default() };
        if !flags.name_a_cluster() {
            return match flags.ca {
                Some(_) => Err(CliError::usage("--to-ca needs a destination cluster")
                    .with_hint("add --to-brokers, --to-profile or --to-login")),
                None => Ok(None),
            };
        }
        let of_source = &source.target.choice().trust;
        let environment =
            if let Given { source: Source::Flag(_), value: Trust::Ca(path) } = of_source {
                Environment { ca: Some(path.clone()), ..Environment::default() }
            } else {
                let Environment { security_dir, ca, .. } = Environment::read();
                Environment { security_dir, ca, ..Environment::default() }
            };
        let session = choose(&flags, &environment, source.timeout, source.output)?.announce();
        let client = session.client().await.map_err(|error| {
            let hint = destination_hint(&session.target.choice().trust.source, of_source);
            error.context("cannot connect to the destination").with_hint(hint)
        })?;
        Ok(Some(client))
    }
}

/// The cures for a destination whose certificates come from `trusted`.
fn destination_hint(trusted: &Source, of_source: &Given<Trust>) -> String {
    let secured = "a secured destination needs --to-login, or a --to-profile that has a login";
    let inherited = match (trusted, of_source) {
        (Source::Variable(_), Given { source: Source::Flag(flag), value: Trust::Ca(_) }) => flag,
        (Source::Variable(name), _) => name,
        _ => return format!("check its address; {secured}"),
    };
    format!(
        "check its address; {inherited} applies to the destination too, so if that has no TLS, run \
         without {inherited} and choose the source with --login; {secured}"
    )
}

#[cfg(test)]
mod tests;
