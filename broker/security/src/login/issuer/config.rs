//! `token-issuer.toml`, and the files that it names.

use std::{
    fs,
    path::{Path, PathBuf},
    time::SystemTime,
};

use serde::Deserialize;
use tidemark_tls::directory::{self, DirectoryError, TOKEN_ISSUER_FILE, TOKEN_KEYS_FILE};

use super::keys_url::KeysUrl;

/// Most issuers of a cluster.
const ISSUERS_MAX: usize = 32;

/// One issuer, as the operator writes it: at the top level of the file, or as one of several `[[issuers]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    issuer: String,
    audience: Audience,
    audience_claim: Option<String>,
    user_claim: Option<String>,
    #[serde(default)]
    user_prefix: String,
    keys_file: Option<PathBuf>,
    keys_url: Option<String>,
    keys_url_ca: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string or a list of strings")]
enum Audience {
    One(String),
    Several(Vec<String>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entries {
    issuers: Vec<Entry>,
}

/// What the tokens of one issuer must contain, and where its keys are. Equal: nothing has changed on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerConfig {
    /// The claim `iss`.
    pub(super) issuer: String,
    /// A token must name one of them, so that a token for another service is not accepted here.
    pub(super) audiences: Vec<String>,
    pub(super) audience_claim: String,
    pub(super) user_claim: String,
    /// Keeps the users of different issuers apart.
    pub(super) user_prefix: String,
    pub(super) keys: KeySource,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeySource {
    File { path: PathBuf, content: Vec<u8>, modified: SystemTime },
    Url(KeysUrl),
}

impl IssuerConfig {
    /// Reads all issuers of a security directory.
    pub fn read_all(dir: &Path) -> Result<Vec<Self>, DirectoryError> {
        let path = dir.join(TOKEN_ISSUER_FILE);
        let Some(text) = directory::read(&path)? else { return Ok(Vec::new()) };
        let read = |name: &Path| {
            let path = dir.join(name);
            let content = directory::read(&path).map_err(|error| error.to_string())?;
            let content = content.ok_or_else(|| format!("{} is missing", path.display()))?;
            let modified = fs::metadata(&path).and_then(|metadata| metadata.modified());
            Ok((content, modified.map_err(|error| format!("{}: {error}", path.display()))?))
        };
        Self::parse_all(&text, read).map_err(|why| DirectoryError::Tokens { path, why })
    }

    /// `read` returns the content and the modification time of a file.
    pub(crate) fn parse_all(
        text: &[u8],
        read: impl Fn(&Path) -> Result<(Vec<u8>, SystemTime), String>,
    ) -> Result<Vec<Self>, String> {
        let text = tidemark_text::decode(text).map_err(|error| error.to_string())?;
        let entries = entries(&text).map_err(|error| error.to_string())?;
        if entries.len() > ISSUERS_MAX {
            return Err(format!("it lists {} issuers, more than {ISSUERS_MAX}", entries.len()));
        }
        let (is_only, mut all) = (entries.len() == 1, Vec::<Self>::new());
        for entry in entries {
            let name = entry.issuer.clone();
            if all.iter().any(|earlier| earlier.issuer == name) {
                return Err(format!("issuer {name:?} is listed twice; `audience` can be a list"));
            }
            let config = entry.resolve(is_only, &read);
            all.push(config.map_err(|why| format!("issuer {name:?}: {why}"))?);
        }
        Ok(all)
    }
}

fn entries(text: &str) -> Result<Vec<Entry>, toml::de::Error> {
    if toml::from_str::<toml::Table>(text)?.contains_key("issuers") {
        Ok(toml::from_str::<Entries>(text)?.issuers)
    } else {
        Ok(vec![toml::from_str(text)?])
    }
}

impl Entry {
    fn resolve(
        self,
        is_only: bool,
        read: impl Fn(&Path) -> Result<(Vec<u8>, SystemTime), String>,
    ) -> Result<IssuerConfig, String> {
        let audiences = match self.audience {
            Audience::One(audience) => vec![audience],
            Audience::Several(audiences) => audiences,
        };
        if audiences.is_empty() {
            return Err("`audience` needs at least one value".to_owned());
        }
        let keys = match (self.keys_url, self.keys_url_ca, self.keys_file) {
            (Some(_), _, Some(_)) => {
                return Err("set `keys_url` or `keys_file`, not both".to_owned());
            }
            (None, Some(_), _) => return Err("`keys_url_ca` needs `keys_url`".to_owned()),
            // With one file for all, each issuer could sign for the others.
            (None, None, None) if !is_only => {
                return Err("each of several issuers needs `keys_url` or `keys_file`".to_owned());
            }
            (Some(url), ca, None) => {
                let ca = ca.map(|path| read(&path)).transpose()?.map(|(content, _)| content);
                KeySource::Url(KeysUrl::new(&url, ca)?)
            }
            (None, None, path) => {
                let path = path.unwrap_or_else(|| TOKEN_KEYS_FILE.into());
                let (content, modified) = read(&path).map_err(|why| {
                    format!("{why}; put the issuer's public keys there, or set `keys_url`")
                })?;
                KeySource::File { path, content, modified }
            }
        };
        Ok(IssuerConfig {
            issuer: self.issuer,
            audiences,
            audience_claim: self.audience_claim.unwrap_or_else(|| "aud".to_owned()),
            user_claim: self.user_claim.unwrap_or_else(|| "sub".to_owned()),
            user_prefix: self.user_prefix,
            keys,
        })
    }
}
