//! The parts of a target, each with the flag, variable or profile that has given it.

use std::{fmt, path::PathBuf};

/// Where a broker listens by default.
const DEFAULT_BROKER: &str = "127.0.0.1:9092";

/// Where a part of a [`Choice`] comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Source {
    Flag(&'static str),
    Variable(&'static str),
    Profile(String),
    #[default]
    Default,
}

/// A value with its source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Given<T> {
    pub source: Source,
    pub value: T,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Addresses {
    Listed(Vec<String>),
    /// The addresses in the login file.
    OfLogin,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    /// No TLS.
    #[default]
    Plain,
    /// The CA certificates in this file, or those of the operating system if it is [`SYSTEM_CA`](super::SYSTEM_CA).
    Ca(PathBuf),
    /// The `cluster.pem` in this directory, which also authenticates the administrator.
    Administrator(PathBuf),
    /// The CA certificates in the login file, or no TLS if it has none.
    OfLogin,
}

/// A user other than that of a login file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// A client certificate, and the file with its key.
    Certificate {
        chain: PathBuf,
        key: PathBuf,
    },
    TokenFile(PathBuf),
}

/// What the flags, the environment and the profiles choose, before any file is read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    pub addresses: Given<Addresses>,
    pub trust: Given<Trust>,
    pub login: Option<Given<PathBuf>>,
    pub identity: Option<Given<Identity>>,
    pub profile: Option<String>,
    /// Addresses from other sources, which must lead to the same cluster.
    pub others: Vec<Given<Addresses>>,
    /// A security directory that has yielded to the login, and must belong to the same cluster.
    pub unused_dir: Option<Given<PathBuf>>,
}

impl Default for Addresses {
    fn default() -> Self {
        Self::Listed(vec![DEFAULT_BROKER.to_owned()])
    }
}

impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(name) | Self::Variable(name) => out.write_str(name),
            Self::Profile(name) => write!(out, "profile `{name}`"),
            Self::Default => out.write_str("the default address"),
        }
    }
}
