//! The register of the claims on a cluster's objects. A claim's own object is found only by a listing, which may
//! be incomplete. The register is a chain of documents that are read by their numbers, until one is not found.
//!
//! Invariants:
//! - A claim is registered after its claimant's first manifest exists, and before its topic does.
//! - A claim is released only when the claimant needs no object of that partition, and then for
//!   good. So the order of the documents does not matter, and none is ever deleted while a claim is
//!   held.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Bucket, BucketError, document, layout, manifest::is_default};

/// A document of the register, or the sum of all. A claim is the name of its object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Changes {
    #[serde(default, skip_serializing_if = "is_default")]
    added: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    released: BTreeSet<String>,
}

impl Changes {
    fn extend(&mut self, other: Self) {
        self.added.extend(other.added);
        self.released.extend(other.released);
    }

    fn without(mut self, known: &Self) -> Self {
        self.added.retain(|claim| !known.added.contains(claim));
        self.released.retain(|claim| !known.released.contains(claim));
        self
    }
}

/// The register of one cluster.
#[derive(Clone, Debug, Default)]
pub struct Register {
    /// The number and the content of its last document.
    last: Option<(u64, Bytes)>,
    all: Changes,
}

impl Register {
    /// The claims that are held on objects below this directory.
    pub fn held(&self, dir: &str) -> impl Iterator<Item = &str> {
        // `0` is the character after `/`.
        let below = self.all.added.range(format!("{dir}/")..format!("{dir}0"));
        below.filter(|claim| !self.all.released.contains(*claim)).map(String::as_str)
    }

    fn next_number(&self) -> u64 {
        self.last.as_ref().map_or(1, |(number, _)| number + 1)
    }
}

/// What a process knows of the registers, by cluster.
#[derive(Debug, Default)]
pub(crate) struct Registers {
    read: Mutex<BTreeMap<String, Arc<Register>>>,
    /// The changes of all tasks that wait for `writing`, so that one document has them all.
    pending: Mutex<BTreeMap<String, Changes>>,
    writing: tokio::sync::Mutex<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Bucket {
    /// The current register. It skips a corrupt document, whose claimants then register again.
    pub async fn claims(&self, cluster_id: &str) -> Result<Arc<Register>, BucketError> {
        let name = |number| layout::numbered(&layout::claims(cluster_id), number);
        let read = |number| self.store().get(name(number), document::BYTES_MAX);
        let mut register = lock(&self.registers.read).get(cluster_id).cloned().unwrap_or_default();
        // The store may have been emptied or replaced.
        if let Some((number, content)) = register.last.clone()
            && read(number).await? != Some(content)
        {
            register = Arc::default();
        }
        while let Some(content) = read(register.next_number()).await? {
            let number = register.next_number();
            let register = Arc::make_mut(&mut register);
            match document::decode(&name(number), &content) {
                Err(error) if error.is_damage() => {}
                changes => register.all.extend(changes?),
            }
            register.last = Some((number, content));
        }
        lock(&self.registers.read).insert(cluster_id.to_owned(), Arc::clone(&register));
        Ok(register)
    }

    /// Registers the claims of the partition in `claimant` on those in `borrowed`, unless that was done before.
    pub async fn register_claims(
        &self,
        claimant: &str,
        borrowed: &BTreeSet<String>,
    ) -> Result<(), BucketError> {
        for dir in borrowed {
            let added = [layout::claim(dir, claimant)].into();
            self.change_claims(layout::cluster_of(dir), Changes { added, ..Changes::default() })
                .await?;
        }
        Ok(())
    }

    /// Releases all claims of the partitions below `dir`, which are about to be deleted.
    pub(crate) async fn release_claims_of(&self, dir: &str) -> Result<(), BucketError> {
        let is_own = |claim: &&str| {
            layout::claimant(claim).is_some_and(|claimant| layout::is_in(&claimant, dir))
        };
        for cluster_id in self.clusters().await? {
            let register = self.claims(&cluster_id).await?;
            let own = register.held(&cluster_id).filter(is_own).map(str::to_owned).collect();
            self.release_claims(&cluster_id, own).await?;
        }
        Ok(())
    }

    pub(crate) async fn release_claims(
        &self,
        cluster_id: &str,
        released: BTreeSet<String>,
    ) -> Result<(), BucketError> {
        self.change_claims(cluster_id, Changes { released, ..Changes::default() }).await
    }

    async fn change_claims(&self, cluster_id: &str, own: Changes) -> Result<(), BucketError> {
        let Registers { read, pending, writing } = &*self.registers;
        let is_stored = |register: &Register| is_default(&own.clone().without(&register.all));
        if is_default(&own) || is_stored(&*self.claims(cluster_id).await?) {
            return Ok(());
        }
        lock(pending).entry(cluster_id.to_owned()).or_default().extend(own.clone());
        let _writing = writing.lock().await;
        let mut register = Arc::clone(&lock(read)[cluster_id]);
        while !is_stored(&register) {
            let mut changes = lock(pending).remove(cluster_id).unwrap_or_default();
            changes.extend(own.clone());
            let changes = changes.without(&register.all);
            let name = layout::numbered(&layout::claims(cluster_id), register.next_number());
            match self.create(&name, document::encode(&changes)).await {
                Err(BucketError::Conflict { .. }) => {
                    lock(pending).entry(cluster_id.to_owned()).or_default().extend(changes);
                }
                created => created?,
            }
            register = self.claims(cluster_id).await?;
        }
        Ok(())
    }
}
