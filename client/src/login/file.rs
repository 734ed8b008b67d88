//! The login file, which holds everything an application needs to connect as a user.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::Deserialize;

use super::{Credential, Credentials};
use crate::{Client, ClientConfig, ConnectError, Security, SecurityError};

/// Addresses, user, password and the certificates to trust: what `tidemark user create --save` writes into
/// `tidemark.toml`. The client reads user and password again for each connection, so replacing the file rotates them.
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use tidemark_client::{ClientConfig, LoginFile};
///
/// let client = LoginFile::read("shop/tidemark.toml")?.connect(ClientConfig::default()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct LoginFile {
    /// Brokers to begin with.
    pub brokers: Vec<String>,
    pub security: Security,
    credential: Credential,
    /// `None`: it is a pipe, and cannot be read again.
    path: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    brokers: Vec<String>,
    user: String,
    password: String,
    /// In PEM format. `None`: connections are plain.
    ca: Option<String>,
}

/// Why a file is none with a login.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot use the credentials in {path}: {reason}")]
pub struct LoginFileError {
    path: Arc<str>,
    reason: Arc<str>,
}

impl LoginFile {
    pub fn read(path: impl AsRef<Path>) -> Result<Self, LoginFileError> {
        let path = path.as_ref();
        let unusable = |reason: String| LoginFileError {
            path: path.display().to_string().into(),
            reason: reason.into(),
        };
        let text = tidemark_text::read(path).map_err(|error| unusable(error.to_string()))?;
        // Not the parser's whole message: it shows the line, which may have the password.
        let Content { brokers, user, password, ca } =
            toml::from_str(&text).map_err(|error| unusable(error.message().to_owned()))?;
        let security = match ca {
            Some(ca) => Security::trusting(ca.as_bytes())
                .map_err(|error: SecurityError| unusable(error.to_string()))?,
            None => Security::default(),
        };
        let credential = Credential::Password { user, password };
        let path = std::path::absolute(path).ok().filter(|path| path.is_file());
        Ok(Self { brokers, security, credential, path })
    }

    /// The user and password that the file has at each connection.
    pub fn credentials(&self) -> Credentials {
        match self.path.clone() {
            Some(path) => Credentials::from_file(path, |path| Ok(Self::read(path)?.credential)),
            None => self.credential.clone().into(),
        }
    }

    /// Connects as the user, to these brokers: those of `config` do not count.
    pub async fn connect(self, config: ClientConfig) -> Result<Client, ConnectError> {
        let credentials = self.credentials();
        let config = ClientConfig { bootstrap: self.brokers, ..config };
        Client::connect_using(config, self.security, credentials).await
    }
}

/// Passwords do not belong into logs.
impl fmt::Debug for LoginFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("LoginFile").field("credential", &self.credential).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_wrong_file_is_named_and_its_password_is_not() {
        let missing = LoginFile::read("/nowhere/shop.toml").unwrap_err().to_string();
        assert!(missing.contains("/nowhere/shop.toml"), "{missing}");
        let path = std::env::temp_dir().join(format!("{}.toml", uuid::Uuid::new_v4()));
        let login = "brokers = [\"a:1\"]\nuser = \"shop\"\npassword = \"geheim\"";
        fs::write(&path, login).unwrap();
        let read = format!("{:?}", LoginFile::read(&path).unwrap());
        fs::write(&path, format!("{login} x")).unwrap();
        let broken = LoginFile::read(&path).unwrap_err().to_string();
        fs::remove_file(&path).unwrap();
        assert!(read.contains("shop") && !read.contains("geheim"), "{read}");
        assert!(!broken.contains("geheim"), "{broken}");
    }
}
