//! The [`Store`] for S3, Google Cloud Storage, Azure Blob Storage and directories, on `object_store`.
//!
//! Requests run on threads of their own, so that TLS and signatures do not delay a broker's clients.

mod checksum;
mod connect;
mod listing;
mod location;
mod redact;

use std::{fmt, io, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode, PutOptions, path::Path};
use tokio::runtime::{self, Runtime};

pub use self::location::BucketUrl;
use self::redact::Redactor;
use crate::{BucketError, Listed, Store};

const THREADS: usize = 2;

pub struct CloudStore {
    url: BucketUrl,
    store: Arc<dyn ObjectStore>,
    redactor: Redactor,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
}

impl fmt::Debug for CloudStore {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("CloudStore").field("url", &self.url).finish_non_exhaustive()
    }
}

impl Drop for CloudStore {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl CloudStore {
    /// Takes credentials and endpoints from the process's environment. Sends no request yet.
    pub fn open(url: &BucketUrl) -> Result<Self, BucketError> {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        Self::open_with(url, &std::env::vars_os().filter_map(text).collect::<Vec<_>>())
    }

    /// Like [`Self::open`], with these variables in place of the environment.
    pub fn open_with(url: &BucketUrl, variables: &[(String, String)]) -> Result<Self, BucketError> {
        let redactor = Redactor::new(variables);
        let unusable = |error: &dyn std::error::Error| {
            BucketError::Config(format!("cannot use {url}: {}", redactor.describe(error)))
        };
        let store = connect::open(url, variables).map_err(|error| unusable(&*error))?;
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(THREADS).thread_name("bucket").enable_all().build();
        let runtime = Some(runtime.map_err(|error| unusable(&error))?);
        Ok(Self { url: url.clone(), store, redactor, runtime })
    }

    fn run<T, F>(
        &self,
        operation: &'static str,
        name: String,
        request: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> BoxFuture<'_, Result<T, BucketError>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let request = request(Arc::clone(&self.store), Path::from(name.as_str()));
        let runtime = self.runtime.as_ref().expect("it is there until the drop");
        async move {
            let outcome = runtime.spawn(request).await;
            let outcome = outcome.unwrap_or_else(|source| Err(Error::JoinError { source }));
            outcome.map_err(|error| {
                let reason = format!("{}{}", self.redactor.describe(&error), advice(&error));
                BucketError::request(operation, if name.is_empty() { "/" } else { &name }, reason)
            })
        }
        .boxed()
    }

    /// Walks a directory of the `file://` bucket in `root`.
    fn walk<T: Send + 'static>(
        &self,
        operation: &'static str,
        root: &std::path::Path,
        dir: String,
        visit: fn(&std::path::Path, &str) -> io::Result<T>,
    ) -> BoxFuture<'_, Result<T, BucketError>> {
        let root = root.to_owned();
        self.run(operation, dir, |_, path| async move {
            let outcome = tokio::task::spawn_blocking(move || visit(&root, path.as_ref())).await?;
            outcome.map_err(|error| Error::Generic { store: "directory", source: error.into() })
        })
    }
}

fn advice(error: &Error) -> &'static str {
    match error {
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
            "; check the credentials, that they may create, read, list and delete objects, and the \
             bucket's name"
        }
        Error::NotFound { .. } => "; check the bucket's name in the URL, and that it exists",
        _ => "; check the URL, the endpoint, the credentials and the network",
    }
}

impl Store for CloudStore {
    fn create(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<bool, BucketError>> {
        let header = checksum::Header::of(&self.url.place);
        self.run("create", name, move |store, path| async move {
            let mut options = PutOptions::from(PutMode::Create);
            options.extensions.insert(header.map(|header| header.value_of(&content)));
            match store.put_opts(&path, content.into(), options).await {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(false),
                Err(error) => Err(error),
            }
        })
    }

    fn get(
        &self,
        name: String,
        bytes_max: u64,
    ) -> BoxFuture<'_, Result<Option<Bytes>, BucketError>> {
        let getting = self.run("read", name.clone(), move |store, path| async move {
            match store.get(&path).await {
                Ok(found) if found.meta.size > bytes_max => Ok(Err(found.meta.size)),
                Ok(found) => Ok(Ok(Some(found.bytes().await?))),
                Err(Error::NotFound { .. }) => Ok(Ok(None)),
                Err(error) => Err(error),
            }
        });
        let oversized = move |bytes| {
            BucketError::corrupt(&name, format!("it has {bytes} bytes, more than {bytes_max}"))
        };
        getting.map(|found| found?.map_err(oversized)).boxed()
    }

    fn size(&self, name: String) -> BoxFuture<'_, Result<Option<u64>, BucketError>> {
        self.run("look up", name, |store, path| async move {
            match store.head(&path).await {
                Ok(found) => Ok(Some(found.size)),
                Err(Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    fn list(&self, dir: String) -> BoxFuture<'_, Result<Vec<Listed>, BucketError>> {
        if let Some(root) = self.url.directory() {
            return self.walk("list", root, dir, listing::files);
        }
        self.run("list", dir, |store, path| async move {
            let listed = store.list(Some(&path)).map_ok(|object| {
                let modified_ms = object.last_modified.timestamp_millis();
                Listed::new(object.location.into(), object.size, modified_ms)
            });
            listed.try_collect().await
        })
    }

    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, BucketError>> {
        if let Some(root) = self.url.directory() {
            return self.walk("list", root, dir, listing::directories);
        }
        self.run("list", dir, |store, path| async move {
            let dirs = store.list_with_delimiter(Some(&path)).await?.common_prefixes;
            Ok(dirs.iter().filter_map(|dir| Some(dir.filename()?.to_owned())).collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, Result<(), BucketError>> {
        let Some(first) = names.first().cloned() else { return async { Ok(()) }.boxed() };
        self.run("delete", first, |store, _| async move {
            let paths = stream::iter(names).map(|name| Ok(Path::parse(name)?));
            let mut outcomes = store.delete_stream(paths.boxed());
            while let Some(outcome) = outcomes.next().await {
                if !matches!(outcome, Err(Error::NotFound { .. })) {
                    outcome?;
                }
            }
            Ok(())
        })
    }

    fn delete_unfinished(&self, dir: String) -> BoxFuture<'_, Result<(), BucketError>> {
        match self.url.directory() {
            Some(root) => self.walk("clean", root, dir, listing::delete_uploads),
            None => async { Ok(()) }.boxed(),
        }
    }
}
