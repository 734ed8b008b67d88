//! Keeps a cluster that was made from copied data directories from changing the bucket of its
//! original. The original's id is part of the new cluster's id, so nodes that join later know it too.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use tidemark_bucket::{BucketError, Listed, Store};
use tokio::sync::OnceCell;

/// Separates the name of such a cluster from the id of its original.
pub const COPY_OF: &str = "-copy-of-";

type Reply<'a, T> = BoxFuture<'a, Result<T, BucketError>>;

/// The store, which refuses all changes if it holds the backup of an original of this cluster.
pub(super) fn protect(store: Arc<dyn Store>, cluster_id: &str) -> Arc<dyn Store> {
    let originals = cluster_id.match_indices(COPY_OF);
    let originals: Vec<_> =
        originals.map(|(at, _)| cluster_id[at + COPY_OF.len()..].to_owned()).collect();
    if originals.is_empty() {
        return store;
    }
    Arc::new(Protected { store, originals, checked: OnceCell::new() })
}

#[derive(Debug)]
struct Protected {
    store: Arc<dyn Store>,
    originals: Vec<String>,
    checked: OnceCell<()>,
}

impl Protected {
    async fn check(&self) -> Result<(), BucketError> {
        let check = async || {
            let clusters = self.store.list_dirs(String::new()).await?;
            match self.originals.iter().find(|id| clusters.contains(id)) {
                None => Ok(()),
                Some(id) => Err(BucketError::Config(format!(
                    "the bucket belongs to cluster {id}, of which this cluster is a copy; change or \
                     remove `bucket_url`, and restart tidemarkd"
                ))),
            }
        };
        self.checked.get_or_try_init(check).await.copied()
    }
}

impl Store for Protected {
    fn create(&self, name: String, content: Bytes) -> Reply<'_, bool> {
        async {
            self.check().await?;
            self.store.create(name, content).await
        }
        .boxed()
    }

    fn get(&self, name: String, bytes_max: u64) -> Reply<'_, Option<Bytes>> {
        self.store.get(name, bytes_max)
    }

    fn size(&self, name: String) -> Reply<'_, Option<u64>> {
        self.store.size(name)
    }

    fn list(&self, dir: String) -> Reply<'_, Vec<Listed>> {
        self.store.list(dir)
    }

    fn list_dirs(&self, dir: String) -> Reply<'_, Vec<String>> {
        self.store.list_dirs(dir)
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        async {
            self.check().await?;
            self.store.delete(names).await
        }
        .boxed()
    }
}
