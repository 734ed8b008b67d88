//! A chain of numbered documents, of which the newest counts. Each number is created once, so of two
//! writers that continue from the same document only one succeeds.

use bytes::Bytes;
use tidemark_protocol::TimestampMs;
use tokio::time::Instant;

use crate::{Bucket, BucketError, Listed, document, layout};

/// Attempts to read the newest document while a writer replaces and deletes it.
const READ_ATTEMPTS: usize = 3;

async fn newest_listed(bucket: &Bucket, dir: &str) -> Result<Option<Listed>, BucketError> {
    let listed = bucket.list(dir).await?;
    Ok(listed.into_iter().rfind(|listed| layout::number_of(&listed.name).is_some()))
}

pub(crate) async fn newest(
    bucket: &Bucket,
    dir: &str,
) -> Result<Option<(Listed, Bytes)>, BucketError> {
    let mut attempts = 0;
    loop {
        let Some(listed) = newest_listed(bucket, dir).await? else { return Ok(None) };
        attempts += 1;
        match bucket.get(&listed.name, document::BYTES_MAX).await {
            Err(BucketError::Missing { .. }) if attempts < READ_ATTEMPTS => {}
            found => return Ok(Some((listed, found?))),
        }
    }
}

/// One writer's position in a chain. After an error, load the chain again.
#[derive(Debug)]
pub(crate) struct Chain {
    dir: String,
    /// Of the newest document; 0 if there is none.
    pub(crate) number: u64,
    appended_at: Instant,
    /// A time of the store's clock that had passed at an instant of ours.
    clock: Option<(TimestampMs, Instant)>,
}

impl Chain {
    pub(crate) fn new(dir: String, number: u64) -> Self {
        Self { dir, number, appended_at: Instant::now(), clock: None }
    }

    /// Creates the next document, whose content must be unique to this attempt.
    pub(crate) async fn append(
        &mut self,
        bucket: &Bucket,
        content: Bytes,
    ) -> Result<(), BucketError> {
        let number = self.number.checked_add(1);
        let number =
            number.ok_or_else(|| BucketError::corrupt(&self.dir, "its numbers overflow"))?;
        bucket.create(&layout::numbered(&self.dir, number), content).await?;
        (self.number, self.appended_at) = (number, Instant::now());
        Ok(())
    }

    /// Checks that the appended document is the newest. A successful create does not prove it: a
    /// writer that stalled can create a number that has been used and deleted since.
    pub(crate) async fn confirm(&mut self, bucket: &Bucket) -> Result<(), BucketError> {
        let own = layout::numbered(&self.dir, self.number);
        match newest_listed(bucket, &self.dir).await? {
            Some(listed) if listed.name == own => {
                self.clock = Some((listed.modified_ms, self.appended_at));
                Ok(())
            }
            Some(listed) if listed.name > own => Err(BucketError::Conflict { name: listed.name }),
            _ => Err(BucketError::missing(&own)),
        }
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.clock.is_some()
    }

    /// The time by the store's clock, never ahead of it. Ages are measured with it, so that a broker
    /// with a wrong clock deletes nothing early.
    pub(crate) fn now_ms(&self) -> TimestampMs {
        let (then_ms, then) = self.clock.expect("a writer confirms its takeover first");
        then_ms.saturating_add(then.elapsed().as_millis().try_into().unwrap_or(TimestampMs::MAX))
    }
}
