//! Resolves TLS settings and credentials from flags and environment variables.
//!
//! `--login` or `TIDEMARK_LOGIN` names a file that holds both. Without one, the order of precedence
//! is `--ca`, then `TIDEMARK_SECURITY_DIR`, whose `cluster.pem` authenticates this program as the
//! administrator, then `TIDEMARK_CA`.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use tidemark_client::{LoginFile, Security};

use crate::exit::CliError;

/// Reads the login that the flag or the environment names; `None`: neither does.
pub fn find_login(file: Option<&Path>) -> Result<Option<LoginFile>, CliError> {
    let Some(path) = file.map(Path::to_owned).or_else(|| variable("TIDEMARK_LOGIN")) else {
        return Ok(None);
    };
    LoginFile::read(path).map(Some).map_err(|error| {
        CliError::usage(error.to_string())
            .with_hint("`tidemark user create NAME --print tidemark` writes such a file")
    })
}

/// The path in an environment variable, unless it is unset or empty.
pub fn variable(name: &str) -> Option<PathBuf> {
    env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Reads the certificates that decide. With neither flag nor variable connections are plain.
pub fn find(ca: Option<&Path>) -> Result<Security, CliError> {
    let ca = match ca {
        Some(path) => Some(path.to_owned()),
        None => match variable("TIDEMARK_SECURITY_DIR") {
            Some(dir) => {
                return Security::administrator(&dir).map_err(|error| {
                    CliError::usage(error.to_string()).with_hint(
                        "this directory comes from TIDEMARK_SECURITY_DIR; unset it to connect as \
                         another user, or without TLS",
                    )
                });
            }
            None => variable("TIDEMARK_CA"),
        },
    };
    let Some(path) = ca else { return Ok(Security::default()) };
    let unusable = |why: String| {
        CliError::usage(format!("cannot use the CA certificates in {}: {why}", path.display()))
            .with_hint(
                "use the certificate in the cluster's `cluster.pem`, or that of the CA that \
                 issued the broker's certificate",
            )
    };
    let authorities = fs::read(&path).map_err(|error| unusable(error.to_string()))?;
    Security::trusting(&authorities).map_err(|error| unusable(error.to_string()))
}
