//! Decides a command's addresses, trust and login. It reads no file and no variable.
//!
//! Flags come first, with the profile that `--profile` names; then the environment; then the profile
//! of `TIDEMARK_PROFILE` or `profile use`.
//!
//! Invariant: unless a flag overrides it, a source that names a cluster either gives the addresses
//! or is listed in [`Choice::others`] or [`Choice::unused_dir`].

use std::path::PathBuf;

use tidemark_cli_core::target::{Addresses, Choice, Given, Source, Trust};

use super::{BROKERS, CA, Environment, Flags, LOGIN, SECURITY_DIR};
use crate::{
    exit::CliError,
    profiles::{NONE, Profile, Profiles},
};

/// The values that one level of precedence gives.
#[derive(Default)]
struct Level {
    addresses: Option<Given<Addresses>>,
    trust: Option<Given<Trust>>,
    login: Option<Given<PathBuf>>,
}

pub(super) fn resolve(
    flags: &Flags,
    environment: &Environment,
    profiles: &Profiles,
) -> Result<Choice, CliError> {
    let name = match &flags.profile {
        Some(name) => Some(name.as_str()),
        None if flags.name_a_cluster() => None,
        None => environment.profile.as_deref().or(profiles.current.as_deref()),
    };
    let name = name.filter(|name| *name != NONE);
    let profile = match name {
        Some(name) => Level::of_profile(name, profiles.get(name)?),
        None => Level::default(),
    };
    let (mut high, low) = match flags.profile {
        Some(_) => (Level::of_flags(flags).or(profile), Level::default()),
        None => (Level::of_flags(flags), profile),
    };
    high.addresses = high.addresses.or_else(|| high.login.as_ref().map(addresses_of));

    let has_yielded =
        environment.login.is_some() && high.addresses.is_none() && high.trust.is_none();
    let unused_dir = environment.security_dir.clone().filter(|_| has_yielded);

    let mut exported = Level::of_environment(environment);
    if low.login.as_ref().is_some_and(|kept| environment.login.as_ref() == Some(&kept.value)) {
        // The environment only repeats the profile's login, as that of a plugin does.
        exported = Level { addresses: exported.addresses, ..Level::default() };
    }
    let of_login = exported.login.as_ref().filter(|_| high.login.is_none()).map(addresses_of);
    let named = match high.addresses.take() {
        Some(addresses) => [Some(addresses), of_login, None],
        None => [exported.addresses.take(), low.addresses.clone(), of_login],
    };
    let mut named = named.into_iter().flatten();

    let Level { trust, login, .. } = high.or(exported).or(low);
    let trust = trust.unwrap_or_default();
    Ok(Choice {
        addresses: named.next().unwrap_or_default(),
        others: named.collect(),
        unused_dir: given(Source::Variable(SECURITY_DIR), unused_dir),
        login: login.filter(|_| !matches!(trust.value, Trust::Administrator(_))),
        trust,
        profile: name.map(str::to_owned),
    })
}

impl Level {
    fn of_flags(flags: &Flags) -> Self {
        let login = given(Source::Flag(flags.names.login), flags.login.clone());
        let ca = given(Source::Flag(flags.names.ca), flags.ca.clone().map(Trust::Ca));
        Self {
            addresses: given(Source::Flag(flags.names.brokers), listed(&flags.brokers)),
            trust: ca.or_else(|| login.as_ref().map(trust_of)),
            login,
        }
    }

    fn of_profile(name: &str, profile: &Profile) -> Self {
        let source = || Source::Profile(name.to_owned());
        let login = given(source(), profile.login.clone());
        let ca = given(source(), profile.ca.clone().map(Trust::Ca));
        Self {
            addresses: given(source(), Some(Addresses::Listed(profile.brokers.clone()))),
            trust: ca.or_else(|| login.as_ref().map(trust_of)),
            login,
        }
    }

    fn of_environment(environment: &Environment) -> Self {
        let login = given(Source::Variable(LOGIN), environment.login.clone());
        let dir = environment.security_dir.clone().map(Trust::Administrator);
        let dir = given(Source::Variable(SECURITY_DIR), dir);
        let ca = given(Source::Variable(CA), environment.ca.clone().map(Trust::Ca));
        Self {
            addresses: given(Source::Variable(BROKERS), listed(&environment.brokers)),
            trust: login.as_ref().map(trust_of).or(dir).or(ca),
            login,
        }
    }

    fn or(self, lower: Self) -> Self {
        Self {
            addresses: self.addresses.or(lower.addresses),
            trust: self.trust.or(lower.trust),
            login: self.login.or(lower.login),
        }
    }
}

fn given<T>(source: Source, value: Option<T>) -> Option<Given<T>> {
    value.map(|value| Given { source, value })
}

fn listed(brokers: &[String]) -> Option<Addresses> {
    (!brokers.is_empty()).then(|| Addresses::Listed(brokers.to_vec()))
}

fn addresses_of(login: &Given<PathBuf>) -> Given<Addresses> {
    Given { source: login.source.clone(), value: Addresses::OfLogin }
}

fn trust_of(login: &Given<PathBuf>) -> Given<Trust> {
    Given { source: login.source.clone(), value: Trust::OfLogin }
}

#[cfg(test)]
mod tests;
