//! Finds the files of a source, and keeps what was made of them until one of them changes. That
//! saves deriving the keys of a store, and fetching a token, for each connection.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ring::digest::{SHA256, digest};
use tidemark_tls::{directory, system_certificates};

use crate::{Source, kafka, toml};

const PATH_BYTES_MAX: usize = 1024;

type Content = Result<Option<Vec<u8>>, String>;

/// The sources that a broker has read.
#[derive(Default)]
pub struct Sources(Mutex<BTreeMap<String, Arc<Known>>>);

struct Known {
    /// Each input, with the digest of its content.
    inputs: Vec<(Input, Content)>,
    source: Result<Arc<Source>, String>,
}

enum Input {
    File(PathBuf),
    SystemCertificates,
}

impl fmt::Debug for Sources {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Sources").finish_non_exhaustive()
    }
}

impl Sources {
    /// Reads `NAME.properties` or `NAME.toml`, and blocks meanwhile. Returns the same source as
    /// before if no file has changed. The caller has checked that `name` is no path.
    pub fn read(&self, dir: &Path, name: &str) -> Result<Arc<Source>, String> {
        let known = lock(&self.0).get(name).cloned();
        let is_same = |(input, seen): &(Input, Content)| summary(&input.read()) == *seen;
        if let Some(known) = known.filter(|known| known.inputs.iter().all(is_same)) {
            return known.source.clone();
        }
        lock(&self.0).remove(name);
        let mut files = Files { dir, inputs: Vec::new(), has_key_secret: false };
        let [java, own] = ["properties", "toml"].map(|form| dir.join(format!("{name}.{form}")));
        let (path, source) = match (files.find(&java)?, files.find(&own)?) {
            (Some(text), None) => (java, kafka::parse(&text, &mut files)),
            (ignored, Some(text)) => {
                // A mirror that was started with the TOML file keeps its source.
                let mut source = toml::parse(&text, &mut files);
                if let Ok(source) = &mut source {
                    source.ignored_file = ignored.map(|_| java);
                }
                (own, source)
            }
            (None, None) => {
                let own = own.display();
                return Err(format!(
                    "{own} is missing, and so is {name}.properties; every broker needs one of them"
                ));
            }
        };
        let source = source.map(|mut source| {
            let has_secret = files.has_key_secret || source.has_credentials();
            source.secret_file = has_secret.then(|| path.clone());
            Arc::new(source)
        });
        let source = source.map_err(|why| format!("{}: {why}", path.display()));
        let known = Known { inputs: files.inputs, source: source.clone() };
        lock(&self.0).insert(name.to_owned(), Arc::new(known));
        source
    }
}

impl Input {
    fn read(&self) -> Content {
        match self {
            Self::SystemCertificates => Ok(Some(system_certificates().concat().into())),
            // Opening a pipe would block.
            Self::File(path) if path.metadata().is_ok_and(|it| !it.is_file()) => {
                Err(format!("{} is not a regular file", path.display()))
            }
            Self::File(path) => directory::read(path).map_err(|error| error.to_string()),
        }
    }
}

fn summary(content: &Content) -> Content {
    let content = content.as_ref().map_err(String::clone)?;
    Ok(content.as_ref().map(|bytes| digest(&SHA256, bytes).as_ref().to_vec()))
}

/// Reads the inputs of one source, and remembers them.
pub(crate) struct Files<'a> {
    dir: &'a Path,
    inputs: Vec<(Input, Content)>,
    /// Whether the source's file contains a private key, or the password of one.
    pub(crate) has_key_secret: bool,
}

impl Files<'_> {
    fn take(&mut self, input: Input) -> Content {
        let content = input.read();
        self.inputs.push((input, summary(&content)));
        content
    }

    fn find(&mut self, path: &Path) -> Content {
        self.take(Input::File(path.to_owned()))
    }

    pub(crate) fn system_certificates(&mut self) -> Result<Vec<u8>, String> {
        Ok(self.take(Input::SystemCertificates)?.unwrap_or_default())
    }

    /// The file that the setting `key` names, relative to the directory.
    pub(crate) fn read(&mut self, key: &str, path: &str) -> Result<Vec<u8>, String> {
        let path = self.path(key, path)?;
        let missing = || format!("`{key}`: {} is missing; every broker needs it", path.display());
        self.find(&path)?.ok_or_else(missing)
    }

    /// Like [`Self::read`], for a path that may be that of another machine. If nothing is there, a
    /// file with the same name in the directory is taken.
    pub(crate) fn read_copied(&mut self, key: &str, path: &str) -> Result<Vec<u8>, String> {
        let name = path.rsplit(['/', '\\']).next().unwrap_or(path);
        let (named, copy) = (self.path(key, path)?, self.dir.join(name));
        let found = self.find(&named);
        if let Ok(Some(content)) = found {
            return Ok(content);
        }
        let content = self.find(&copy)?.map_or(found, |content| Ok(Some(content)))?;
        content.ok_or_else(|| {
            let (named, dir) = (named.display(), self.dir.display());
            format!("`{key}`: {named} is missing; copy it to {dir} on every broker")
        })
    }

    /// Errors show the path, so it must not be a key.
    fn path(&self, key: &str, path: &str) -> Result<PathBuf, String> {
        if path.len() > PATH_BYTES_MAX || path.contains("-----") || path.contains(char::is_control)
        {
            return Err(format!("`{key}` must be the path of a file, written with `/`"));
        }
        Ok(self.dir.join(path))
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
