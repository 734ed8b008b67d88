//! Stores that stand in for the configured one: to count its requests, or to report why it is unusable.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use tidemark_bucket::{BucketError, Listed, Store};
use tidemark_runtime::metrics::Metrics;
use tokio::time::Instant;

type Reply<'a, T> = BoxFuture<'a, Result<T, BucketError>>;

#[derive(Debug)]
pub(super) struct Metered {
    pub(super) store: Arc<dyn Store>,
    pub(super) metrics: Metrics,
}

impl Metered {
    async fn count<T>(
        &self,
        operation: &'static str,
        request: Reply<'_, T>,
    ) -> Result<T, BucketError> {
        let began = Instant::now();
        let outcome = request.await;
        // An object that is larger than the caller accepts is no failure of the store.
        let is_served = outcome.as_ref().err().is_none_or(BucketError::is_damage);
        self.metrics.bucket().requested(operation, is_served, began.elapsed());
        outcome
    }
}

impl Store for Metered {
    fn create(&self, name: String, content: Bytes) -> Reply<'_, bool> {
        self.metrics.bucket().transferred("upload", content.len());
        self.count("create", self.store.create(name, content)).boxed()
    }

    fn get(&self, name: String, bytes_max: u64) -> Reply<'_, Option<Bytes>> {
        let counted = self.count("get", self.store.get(name, bytes_max)).inspect(|found| {
            if let Ok(Some(content)) = found {
                self.metrics.bucket().transferred("download", content.len());
            }
        });
        counted.boxed()
    }

    fn size(&self, name: String) -> Reply<'_, Option<u64>> {
        self.count("head", self.store.size(name)).boxed()
    }

    fn list(&self, dir: String) -> Reply<'_, Vec<Listed>> {
        self.count("list", self.store.list(dir)).boxed()
    }

    fn list_dirs(&self, dir: String) -> Reply<'_, Vec<String>> {
        self.count("list", self.store.list_dirs(dir)).boxed()
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        self.count("delete", self.store.delete(names)).boxed()
    }
}

#[derive(Debug)]
pub(super) struct Unusable(pub(super) BucketError);

impl Unusable {
    fn fail<T>(&self) -> Reply<'_, T> {
        async { Err(BucketError::Config(format!("{}; then restart tidemarkd", self.0))) }.boxed()
    }
}

impl Store for Unusable {
    fn create(&self, _: String, _: Bytes) -> Reply<'_, bool> {
        self.fail()
    }

    fn get(&self, _: String, _: u64) -> Reply<'_, Option<Bytes>> {
        self.fail()
    }

    fn list(&self, _: String) -> Reply<'_, Vec<Listed>> {
        self.fail()
    }

    fn list_dirs(&self, _: String) -> Reply<'_, Vec<String>> {
        self.fail()
    }

    fn delete(&self, _: Vec<String>) -> Reply<'_, ()> {
        self.fail()
    }
}
