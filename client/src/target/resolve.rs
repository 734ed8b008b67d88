//! Decides a program's addresses, trust and login from its flags, variables and profile. [`resolve`] reads no file.
//!
//! Flags come first, with the profile that `--profile` names; then the environment; then the profile
//! of `TIDEMARK_PROFILE` or `profile use`.
//!
//! Invariants:
//! - Unless a flag overrides it, a source that names a cluster either gives the addresses
//!   or is listed in [`Choice::others`] or [`Choice::unused_dir`].
//! - A token or certificate from the environment goes only to the environment's own cluster.

use std::{env, path::PathBuf};

use self::variables::{BROKERS, CA, CERT, CERT_KEY, LOGIN, PROFILE, SECURITY_DIR, TOKEN_FILE};
use super::{Addresses, Choice, Given, Identity, Source, TargetError, Trust};

/// The names of the variables.
pub mod variables {
    pub const BROKERS: &str = "TIDEMARK_BROKERS";
    pub const PROFILE: &str = "TIDEMARK_PROFILE";
    pub const LOGIN: &str = "TIDEMARK_LOGIN";
    pub const SECURITY_DIR: &str = "TIDEMARK_SECURITY_DIR";
    pub const CA: &str = "TIDEMARK_CA";
    pub const CERT: &str = "TIDEMARK_CERT";
    pub const CERT_KEY: &str = "TIDEMARK_CERT_KEY";
    pub const TOKEN_FILE: &str = "TIDEMARK_TOKEN_FILE";
}

/// The name that chooses no profile.
pub const NO_PROFILE: &str = "none";

/// The flags that choose a cluster.
#[derive(Debug, Default)]
pub struct Flags {
    pub brokers: Vec<String>,
    pub profile: Option<String>,
    pub login: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    pub identity: IdentityFiles,
    pub names: FlagNames,
}

/// What messages call the [`Flags`].
#[derive(Debug)]
pub struct FlagNames {
    pub brokers: &'static str,
    pub login: &'static str,
    pub ca: &'static str,
}

/// The variables that choose a cluster. An empty one counts as unset.
#[derive(Debug, Default)]
pub struct Environment {
    pub brokers: Vec<String>,
    pub profile: Option<String>,
    pub login: Option<PathBuf>,
    pub security_dir: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    pub identity: IdentityFiles,
}

/// The files that can make an [`Identity`].
#[derive(Clone, Debug, Default)]
pub struct IdentityFiles {
    pub cert: Option<PathBuf>,
    /// Default: `cert`.
    pub cert_key: Option<PathBuf>,
    pub token_file: Option<PathBuf>,
}

/// The profile that is in effect.
#[derive(Clone, Copy, Debug)]
pub struct Profile<'a> {
    pub name: &'a str,
    pub brokers: &'a [String],
    pub login: Option<&'a PathBuf>,
    pub ca: Option<&'a PathBuf>,
}

/// The values that one level of precedence gives.
#[derive(Default)]
struct Level {
    addresses: Option<Given<Addresses>>,
    trust: Option<Given<Trust>>,
    login: Option<Given<PathBuf>>,
}

pub fn resolve(
    flags: &Flags,
    environment: &Environment,
    profile: Option<Profile<'_>>,
) -> Result<Choice, TargetError> {
    let choice = resolve_cluster(flags, environment, profile);
    let is_of_environment =
        matches!(choice.addresses.source, Source::Variable(_) | Source::Default);
    if environment.identity.cert_key.is_some() && environment.identity.cert.is_none() {
        let message = format!("{CERT_KEY} is set without {CERT}");
        return Err(TargetError::usage(message).with_hint("set both, or neither"));
    }
    let mut users = flags.identity.given(Source::Flag("--cert"), Source::Flag("--token-file"));
    if users.is_empty() && is_of_environment {
        users = environment.identity.given(Source::Variable(CERT), Source::Variable(TOKEN_FILE));
    }
    let Some(identity) = users.pop() else { return Ok(choice) };
    let is_administrator = matches!(choice.trust.value, Trust::Administrator(_));
    let other = users.first().map(|it| &it.source).or(choice.login.as_ref().map(|it| &it.source));
    if let Some(other) = other.or(is_administrator.then_some(&choice.trust.source)) {
        let message = format!("{} and {other} each name a user", identity.source);
        return Err(TargetError::usage(message).with_hint("give only one of them"));
    }
    if choice.trust.value == Trust::Plain {
        let hint = "name the brokers' CA certificates, or `system`, with --ca or TIDEMARK_CA";
        return Err(TargetError::usage(format!("{} needs TLS", identity.source)).with_hint(hint));
    }
    Ok(Choice { identity: Some(identity), ..choice })
}

fn resolve_cluster(
    flags: &Flags,
    environment: &Environment,
    profile: Option<Profile<'_>>,
) -> Choice {
    let name = profile.map(|it| it.name);
    let profile = profile.map_or_default(Level::of_profile);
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
    Choice {
        identity: None,
        addresses: named.next().unwrap_or_default(),
        others: named.collect(),
        unused_dir: given(Source::Variable(SECURITY_DIR), unused_dir),
        login: login.filter(|_| !matches!(trust.value, Trust::Administrator(_))),
        trust,
        profile: name.map(str::to_owned),
    }
}

impl Flags {
    pub fn name_a_cluster(&self) -> bool {
        !self.brokers.is_empty()
            || self.login.is_some()
            || self.profile.as_deref().is_some_and(|name| name != NO_PROFILE)
    }
}

impl Default for FlagNames {
    fn default() -> Self {
        Self { brokers: "--brokers", login: "--login", ca: "--ca" }
    }
}

impl Environment {
    pub fn read() -> Self {
        let value = |name| env::var_os(name).filter(|value| !value.is_empty());
        let text = |name| value(name).map(|value| value.to_string_lossy().into_owned());
        let path = |name| value(name).map(PathBuf::from);
        Self {
            brokers: text(BROKERS).map_or_default(|list| crate::config::addresses(&list)),
            profile: text(PROFILE),
            login: path(LOGIN),
            security_dir: path(SECURITY_DIR),
            ca: path(CA),
            identity: IdentityFiles {
                cert: path(CERT),
                cert_key: path(CERT_KEY),
                token_file: path(TOKEN_FILE),
            },
        }
    }

    /// The variables that are set, and must name the same cluster as the current profile.
    pub fn cluster_variables(&self) -> Vec<&'static str> {
        let variables = [
            (BROKERS, !self.brokers.is_empty()),
            (LOGIN, self.login.is_some()),
            (SECURITY_DIR, self.security_dir.is_some()),
            (CA, self.ca.is_some()),
        ];
        variables.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
    }

    pub(super) fn names_only_a_profile(&self) -> bool {
        let has_addresses = !self.brokers.is_empty() || self.login.is_some();
        !has_addresses && self.profile.as_deref().is_some_and(|name| name != NO_PROFILE)
    }
}

impl IdentityFiles {
    fn given(&self, of_cert: Source, of_token: Source) -> Vec<Given<Identity>> {
        let certificate = self.cert.clone().map(|chain| {
            let key = self.cert_key.as_ref().unwrap_or(&chain).clone();
            Identity::Certificate { chain, key }
        });
        let token = self.token_file.clone().map(Identity::TokenFile);
        given(of_cert, certificate).into_iter().chain(given(of_token, token)).collect()
    }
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

    fn of_profile(profile: Profile<'_>) -> Self {
        let source = || Source::Profile(profile.name.to_owned());
        let login = given(source(), profile.login.cloned());
        let ca = given(source(), profile.ca.cloned().map(Trust::Ca));
        Self {
            addresses: given(source(), Some(Addresses::Listed(profile.brokers.to_vec()))),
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
