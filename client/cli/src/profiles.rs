//! The file of profiles, `tidemark/profiles.toml` in the user's configuration directory. It holds
//! the paths of login files, and never a password.

use std::{
    collections::BTreeMap,
    env, fs, io,
    path::{Path, PathBuf},
};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
pub(crate) use tidemark_client::target::NO_PROFILE as NONE;

use crate::exit::{CliError, Exit};

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profiles {
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) profiles: BTreeMap<String, Profile>,
}

/// A named cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    pub(crate) brokers: Vec<String>,
    #[serde(default)]
    pub(crate) mark: Mark,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) login: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ca: Option<PathBuf>,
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

impl Mark {
    /// The terminal's code for the background colour.
    pub(crate) fn background(self) -> Option<u8> {
        match self {
            Self::None => None,
            Self::Red => Some(41),
            Self::Yellow => Some(43),
            Self::Green => Some(42),
            Self::Blue => Some(44),
        }
    }
}

impl Profiles {
    /// Reads the user's profiles.
    pub(crate) fn load() -> Result<Self, CliError> {
        path().map_or_else(|| Ok(Self::default()), |path| Self::read(&path))
    }

    pub(crate) fn read(path: &Path) -> Result<Self, CliError> {
        let failed = |error: &dyn std::fmt::Display| {
            CliError::usage(format!("cannot read the profiles in {}: {error}", path.display()))
        };
        // Also if the directory is closed to this user, like the HOME that `sudo -u` keeps.
        if !path.exists() {
            return Ok(Self::default());
        }
        let text = tidemark_text::read(path).map_err(|error| failed(&error))?;
        toml::from_str(&text).map_err(|error| failed(&error))
    }

    /// Replaces the file as a whole, so that an interruption leaves the old one.
    pub(crate) fn write(&self, path: &Path) -> Result<(), CliError> {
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

    pub(crate) fn get(&self, name: &str) -> Result<&Profile, CliError> {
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

    /// A profile that lists one of these addresses, preferably one with a mark.
    pub(crate) fn name_of(&self, brokers: &[String]) -> Option<String> {
        let lists_one = |profile: &Profile| brokers.iter().any(|it| profile.brokers.contains(it));
        let found = self.profiles.iter().filter(|(_, profile)| lists_one(profile));
        found.min_by_key(|(_, profile)| profile.mark == Mark::None).map(|(name, _)| name.clone())
    }
}

/// `None` if the user has no home folder.
pub(crate) fn path() -> Option<PathBuf> {
    let folder = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let config = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")))?;
    Some(config.join("tidemark/profiles.toml"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marked_cluster_is_known_by_any_of_its_addresses() {
        let profiles: Profiles = toml::from_str(
            "profiles.a = { brokers = ['eu-2:1'] }
             profiles.production = { brokers = ['eu-1:1', 'eu-2:1'], mark = 'red' }",
        )
        .unwrap();
        assert_eq!(profiles.name_of(&["eu-2:1".to_owned()]).as_deref(), Some("production"));
        assert_eq!(profiles.name_of(&["us-1:1".to_owned()]), None);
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
