//! Commits the manifests of one partition for its leader.

use std::sync::Arc;

use tidemark_protocol::{LeaderEpoch, TimestampMs};

use crate::{Bucket, BucketError, Listed, Manifest, chain::Chain, layout};

/// After an error from [`Self::take_over`], [`Self::commit`] or [`Self::confirm`], drop it and load
/// again: the next takeover also settles a write whose outcome is unknown.
#[derive(Debug)]
pub struct Writer {
    bucket: Bucket,
    dir: String,
    epoch: LeaderEpoch,
    chain: Chain,
    manifest: Arc<Manifest>,
}

impl Writer {
    /// Reads the newest manifest, which is empty if there is none. Fails if a later leader wrote it.
    pub async fn load(
        bucket: &Bucket,
        dir: String,
        epoch: LeaderEpoch,
    ) -> Result<Self, BucketError> {
        let manifest = bucket.manifest(&dir).await?.unwrap_or_default();
        let number = manifest.number;
        Self::resume(bucket, dir, epoch, (manifest, number))
    }

    /// The manifest that was last loaded or committed.
    pub fn manifest(&self) -> &Arc<Manifest> {
        &self.manifest
    }

    pub fn dir(&self) -> &str {
        &self.dir
    }

    /// Repeats the newest manifest in this epoch, which fences all earlier writers. Objects are
    /// uploaded only afterwards, so a sweep of theirs cannot have listed any.
    pub async fn take_over(&mut self, topic: &str, grace_ms: u64) -> Result<(), BucketError> {
        let next = Manifest { topic: topic.to_owned(), grace_ms, ..(*self.manifest).clone() };
        self.commit(next).await?;
        self.confirm().await
    }

    pub fn has_taken_over(&self) -> bool {
        self.chain.is_confirmed()
    }

    /// Makes `next`, an edited copy of [`Self::manifest`], the newest manifest.
    pub async fn commit(&mut self, mut next: Manifest) -> Result<(), BucketError> {
        assert_eq!(next.number, self.chain.number, "a manifest is made from the one before it");
        if self.has_taken_over() {
            next.seal(&self.bucket, &self.dir).await?;
        }
        (next.epoch, next.writer) = (self.epoch, self.bucket.unique());
        assert_eq!(next.check(), Ok(()), "{next:?}");
        self.chain.append(&self.bucket, next.encode()).await?;
        next.number = self.chain.number;
        self.manifest = Arc::new(next);
        Ok(())
    }

    /// Checks that the last commit is the newest manifest. Call it before acting on a commit in a way
    /// that cannot be undone.
    pub async fn confirm(&mut self) -> Result<(), BucketError> {
        self.chain.confirm(&self.bucket).await
    }

    /// The time by the store's clock.
    ///
    /// # Panics
    /// Before the takeover.
    pub fn now_ms(&self) -> TimestampMs {
        self.chain.now_ms()
    }

    /// Continues from what [`Bucket::intact_manifest`] has found. Fails if a later leader wrote it.
    pub fn resume(
        bucket: &Bucket,
        dir: String,
        epoch: LeaderEpoch,
        (mut manifest, number): (Manifest, u64),
    ) -> Result<Self, BucketError> {
        if manifest.epoch > epoch {
            return Err(BucketError::Fenced { dir, epoch: manifest.epoch });
        }
        manifest.number = number;
        let chain = Chain::new(layout::manifests(&dir), number);
        Ok(Self { bucket: bucket.clone(), dir, epoch, chain, manifest: Arc::new(manifest) })
    }

    /// Like [`Self::confirm`], by a listing of the partition's directory.
    pub fn confirm_among(&mut self, listed: &[Listed]) -> Result<(), BucketError> {
        self.chain.confirm_among(listed)
    }

    /// The name of the manifest.
    pub fn name(&self) -> String {
        self.chain.name()
    }
}
