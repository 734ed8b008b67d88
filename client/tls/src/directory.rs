//! The `security_dir` directory: the cluster's CA, and an optional certificate that a node presents
//! to clients instead of the ones it issues itself.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use rustls::ServerConfig;

use crate::{
    Authority, AuthorityError, ClientAuthority, TrustError, configs::signing_key, own_server,
};

/// The file with the authority.
pub const AUTHORITY_FILE: &str = "cluster.pem";
/// A certificate and its key that clients are shown instead of those that the node makes.
pub const OWN_CERTIFICATE_FILE: &str = "tls.crt";
pub const OWN_KEY_FILE: &str = "tls.key";
/// The CA that issued [`OWN_CERTIFICATE_FILE`], under the name that cert-manager gives it. Brokers do not read it.
pub const OWN_CA_FILE: &str = "ca.crt";
/// Authorities whose certificates clients may log in with.
pub const CLIENT_AUTHORITY_FILE: &str = "client-ca.crt";
/// Whose tokens clients may log in with, and the issuer's public keys.
pub const TOKEN_ISSUER_FILE: &str = "token-issuer.toml";
pub const TOKEN_KEYS_FILE: &str = "token-keys.json";
/// Permissions of each who is neither the owner nor in the group. A Kubernetes secret is readable for its group.
const OTHERS: u32 = 0o007;

/// Why a security directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error(
        "{} is missing; create it once with `tidemark cluster secure {}`, and copy it to every \
         node of the cluster",
        dir.join(AUTHORITY_FILE).display(), dir.display()
    )]
    Missing { dir: PathBuf },
    #[error("{} already exists; replacing it would disconnect every node and client that uses it", path.display())]
    Exists { path: PathBuf },
    #[error(
        "{} contains a private key and is world-readable; `chmod 600` it, or for a Kubernetes \
         Secret set `defaultMode: 0440` on the volume and `fsGroup` on the pod",
        path.display()
    )]
    Open { path: PathBuf },
    #[error("cannot read or write {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot use {}: {source}", path.display())]
    Authority { path: PathBuf, source: AuthorityError },
    #[error("cannot use {}: {source}", path.display())]
    Own { path: PathBuf, source: TrustError },
    #[error("{} exists, but {TOKEN_KEYS_FILE}, which holds the issuer's public keys, is missing from \
         the same directory", path.display())]
    NoTokenKeys { path: PathBuf },
    #[error("cannot use {}: {why}", path.display())]
    Tokens { path: PathBuf, why: String },
}

/// The content of a security directory. Equal: nothing has changed.
#[derive(Clone, PartialEq, Eq)]
pub struct Files {
    pub authority: Vec<u8>,
    /// Certificate and key.
    pub own: Option<(Vec<u8>, Vec<u8>)>,
    /// Certificates of authorities.
    pub clients: Option<Vec<u8>>,
    /// What is said of the issuer of tokens, and its keys.
    pub tokens: Option<(Vec<u8>, Vec<u8>)>,
}

impl std::fmt::Debug for Files {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Files").finish_non_exhaustive()
    }
}

impl Files {
    /// Reads them. It requires [`TOKEN_KEYS_FILE`] beside [`TOKEN_ISSUER_FILE`], which a directory lacks if its issuers
    /// name other sources of keys; [`Files::read_certificates`] accepts those too.
    pub fn read(dir: &Path) -> Result<Self, DirectoryError> {
        let certificates = Self::read_certificates(dir)?;
        let path = dir.join(TOKEN_ISSUER_FILE);
        let tokens = match (read(&path)?, read(&dir.join(TOKEN_KEYS_FILE))?) {
            (None, _) => None,
            (Some(_), None) => return Err(DirectoryError::NoTokenKeys { path }),
            (Some(issuer), Some(keys)) => Some((issuer, keys)),
        };
        Ok(Self { tokens, ..certificates })
    }

    /// Reads all but the files of token issuers.
    pub fn read_certificates(dir: &Path) -> Result<Self, DirectoryError> {
        let authority = read_secret(&dir.join(AUTHORITY_FILE))?;
        let authority = authority.ok_or_else(|| DirectoryError::Missing { dir: dir.to_owned() })?;
        let own = match read(&dir.join(OWN_CERTIFICATE_FILE))? {
            None => None,
            Some(certificate) => {
                let path = dir.join(OWN_KEY_FILE);
                let missing =
                    || DirectoryError::Own { path: path.clone(), source: TrustError::NoKey };
                Some((certificate, read_secret(&path)?.ok_or_else(missing)?))
            }
        };
        let clients = read(&dir.join(CLIENT_AUTHORITY_FILE))?;
        Ok(Self { authority, own, clients, tokens: None })
    }

    /// The server settings with the operator's own certificate, if there is one. An error names the file at fault.
    pub fn own_server(
        &self,
        dir: &Path,
        clients: &ClientAuthority,
    ) -> Result<Option<ServerConfig>, DirectoryError> {
        let Some((chain, key)) = &self.own else { return Ok(None) };
        let blame = |file, source| DirectoryError::Own { path: dir.join(file), source };
        signing_key(key).map_err(|source| blame(OWN_KEY_FILE, source))?;
        own_server(chain, key, clients)
            .map(Some)
            .map_err(|source| blame(OWN_CERTIFICATE_FILE, source))
    }

    /// Whose certificates clients may log in with.
    #[cfg(feature = "x509")]
    pub fn clients(
        &self,
        dir: &Path,
        strictness: crate::clients::Strictness,
    ) -> Result<ClientAuthority, DirectoryError> {
        let Some(clients) = &self.clients else { return Ok(ClientAuthority::default()) };
        let path = dir.join(CLIENT_AUTHORITY_FILE);
        ClientAuthority::parse(clients, strictness)
            .map_err(|source| DirectoryError::Own { path, source })
    }

    /// Reads the authority, which they have.
    pub fn authority(&self, dir: &Path) -> Result<Authority, DirectoryError> {
        let path = dir.join(AUTHORITY_FILE);
        Authority::parse(&self.authority)
            .map_err(|source| DirectoryError::Authority { path, source })
    }
}

/// Makes a new authority in `dir`, and the directory if it is missing. Never replaces one. `now`: since the Unix epoch.
pub fn create_authority(dir: &Path, now: Duration) -> Result<PathBuf, DirectoryError> {
    let path = dir.join(AUTHORITY_FILE);
    let text = Authority::generate(now)
        .map_err(|source| DirectoryError::Authority { path: path.clone(), source })?;
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => DirectoryError::Exists { path: path.clone() },
        _ => DirectoryError::Io { path: path.clone(), source },
    };
    if !dir.is_dir() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
    }
    let options = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    let mut file = options.map_err(failed)?;
    if let Err(source) = file.write_all(text.as_bytes()).and_then(|()| file.sync_all()) {
        // A part of it would keep the next attempt from making a whole one.
        fs::remove_file(&path).ok();
        return Err(DirectoryError::Io { path, source });
    }
    Ok(path)
}

fn read_secret(path: &Path) -> Result<Option<Vec<u8>>, DirectoryError> {
    let content = read(path)?;
    if content.is_some() && is_world_readable(path).map_err(|source| io_error(path, source))? {
        return Err(DirectoryError::Open { path: path.to_owned() });
    }
    Ok(content)
}

/// Whether users who are neither its owner nor in its group have any access to a file.
pub fn is_world_readable(path: &Path) -> io::Result<bool> {
    Ok(fs::metadata(path)?.permissions().mode() & OTHERS != 0)
}

/// Reads a file of at most 1 MiB. `None`: it does not exist.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, DirectoryError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(io_error(path, source)),
    };
    let content = tidemark_text::read_bytes(file, tidemark_text::FILE_BYTES_MAX);
    content.map(Some).map_err(|source| io_error(path, source))
}

fn io_error(path: &Path, source: io::Error) -> DirectoryError {
    DirectoryError::Io { path: path.to_owned(), source }
}
