//! The URL of a bucket.

use std::{fmt, path::PathBuf, str::FromStr};

use url::Url;

use crate::{BucketError, layout};

const FORMS: &str =
    "s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    S3,
    Google,
    Azure,
    Directory(PathBuf),
}

/// A valid URL without credentials, so it is safe to show.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BucketUrl {
    /// Without a trailing slash.
    text: String,
    pub(super) place: Place,
    pub(super) bucket: String,
    pub(super) prefix: String,
}

impl BucketUrl {
    /// The directory of a `file://` URL.
    pub fn directory(&self) -> Option<&std::path::Path> {
        if let Place::Directory(path) = &self.place { Some(path) } else { None }
    }

    /// The URL without its last segment, and that segment.
    pub fn split_last(&self) -> Option<(Self, &str)> {
        let (parent, last) = self.text.rsplit_once('/')?;
        Some((parent.parse().ok()?, last))
    }
}

impl FromStr for BucketUrl {
    type Err = BucketError;

    /// No error repeats the text, which may hold a credential.
    fn from_str(text: &str) -> Result<Self, BucketError> {
        let refuse = |why: &str| BucketError::Config(format!("{why}; expected {FORMS}"));
        let url = Url::parse(text).map_err(|_| refuse("is not a URL"))?;
        let has_extras = url.query().is_some() || url.fragment().is_some() || url.port().is_some();
        if has_extras || !url.username().is_empty() || url.password().is_some() {
            return Err(refuse(
                "must not have a user, a port or a query: credentials and endpoints come from \
                 environment variables such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL",
            ));
        }
        let (bucket, prefix) = (url.host_str().unwrap_or(""), url.path().trim_matches('/'));
        let place = match url.scheme() {
            "s3" => Place::S3,
            "gs" => Place::Google,
            "az" => Place::Azure,
            "file" => match url.to_file_path() {
                Ok(path) if !prefix.is_empty() && text.contains(":///") => Place::Directory(path),
                _ => return Err(refuse("needs an absolute path after three slashes")),
            },
            _ => return Err(refuse("has an unknown scheme")),
        };
        let is_plain = layout::is_valid(bucket) && (prefix.is_empty() || layout::is_valid(prefix));
        if !is_plain && !matches!(place, Place::Directory(_)) {
            return Err(refuse("needs a bucket and a prefix of letters, digits, '.', '_' and '-'"));
        }
        let text = url.as_str().trim_end_matches('/').to_owned();
        Ok(Self { text, place, bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_segment_can_be_split_off() {
        let url: BucketUrl = "s3://acme/backups/cluster/".parse().unwrap();
        let (parent, last) = url.split_last().unwrap();
        assert_eq!((parent.to_string().as_str(), last), ("s3://acme/backups", "cluster"));
        assert_eq!("s3://acme".parse::<BucketUrl>().unwrap().split_last(), None);
    }

    #[test]
    fn a_refusal_does_not_repeat_credentials() {
        for text in ["s3://key:SECRET@acme", "az://acme?sig=SECRET", "SECRET", "https://SECRET/a"] {
            let error = text.parse::<BucketUrl>().unwrap_err().to_string();
            assert!(error.contains(FORMS) && !error.contains("SECRET"), "{error}");
        }
        for text in ["file://relative/dir", "file:relative", "s3:///prefix", "s3://acme/a b"] {
            assert!(text.parse::<BucketUrl>().is_err(), "{text}");
        }
    }
}
