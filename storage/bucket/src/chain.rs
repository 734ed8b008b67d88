//! A chain of numbered documents, of which the newest counts. Each number is created once, so of two
//! writers that continue from the same document only one succeeds.

use bytes::Bytes;
use tidemark_protocol::TimestampMs;
use tokio::time::Instant;

use crate::{Bucket, BucketError, Listed, document, layout};

/// Attempts to read the newest document while a writer replaces and deletes it.
const READ_ATTEMPTS: usize = 3;
/// Most documents that are tried when the newest ones are corrupt.
const FALLBACKS_MAX: usize = 16;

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

/// The newest document of a chain that can be read.
#[derive(Debug)]
pub struct Intact<T> {
    /// With the time at which it was written, by the store's clock.
    pub document: Option<(T, TimestampMs)>,
    /// Of the newest document, intact or not; 0 if there is none.
    pub number: u64,
    /// Why the newest document cannot be read.
    pub damage: Option<BucketError>,
}

pub(crate) async fn newest_intact<T>(
    bucket: &Bucket,
    dir: &str,
    decode: fn(&str, &[u8]) -> Result<T, BucketError>,
) -> Result<Intact<T>, BucketError> {
    let mut intact = Intact { document: None, number: 0, damage: None };
    let read = match newest(bucket, dir).await {
        Ok(None) => return Ok(intact),
        Ok(Some((listed, bytes))) => decode(&listed.name, &bytes).map(|it| (it, listed)),
        Err(error) => Err(error),
    };
    match read {
        Ok((document, listed)) => {
            intact.number = layout::number_of(&listed.name).unwrap_or(0);
            intact.document = Some((document, listed.modified_ms));
            return Ok(intact);
        }
        Err(error) if error.is_damage() => {}
        Err(error) => return Err(error),
    }
    // The newest one is read again: the first copy may have been damaged in transit.
    let all = bucket.list(dir).await?.into_iter().rev();
    for (number, listed) in
        all.filter_map(|it| Some((layout::number_of(&it.name)?, it))).take(FALLBACKS_MAX)
    {
        intact.number = intact.number.max(number);
        let bytes = bucket.get(&listed.name, document::BYTES_MAX).await;
        match bytes.and_then(|bytes| decode(&listed.name, &bytes)) {
            Ok(document) => {
                intact.document = Some((document, listed.modified_ms));
                break;
            }
            Err(error) if error.is_damage() => drop(intact.damage.get_or_insert(error)),
            Err(error) => return Err(error),
        }
    }
    Ok(intact)
}

/// The last intact document that satisfies a condition, which holds up to some point of the chain. Its `damage`
/// concerns a later one that may have satisfied it too.
pub(crate) async fn last_where<T>(
    bucket: &Bucket,
    dir: &str,
    decode: fn(&str, &[u8]) -> Result<T, BucketError>,
    holds: impl Fn(&T) -> bool,
) -> Result<Intact<T>, BucketError> {
    let mut open = bucket.list(dir).await?;
    open.retain(|listed| layout::number_of(&listed.name).is_some());
    let number = open.last().and_then(|it| layout::number_of(&it.name)).unwrap_or(0);
    let (mut document, mut damaged) = (None, Vec::new());
    while !open.is_empty() {
        let Listed { name, modified_ms, .. } = open.remove(open.len() / 2);
        match bucket.get(&name, document::BYTES_MAX).await.and_then(|it| decode(&name, &it)) {
            Ok(found) => {
                let is_wanted = holds(&found);
                let is_open = |other: &String| (*other > name) == is_wanted;
                open.retain(|listed| is_open(&listed.name));
                damaged.retain(|(other, _)| is_open(other));
                document = is_wanted.then_some((found, modified_ms)).or(document);
            }
            Err(error) if error.is_damage() => damaged.push((name, error)),
            Err(error) => return Err(error),
        }
    }
    Ok(Intact { document, number, damage: damaged.pop().map(|(_, error)| error) })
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
        self.confirm_among(&bucket.list(&self.dir).await?)
    }

    /// Like [`Self::confirm`], by a sorted listing that includes the chain's directory.
    pub(crate) fn confirm_among(&mut self, listed: &[Listed]) -> Result<(), BucketError> {
        let own = self.name();
        let is_link = |it: &&Listed| {
            layout::is_in(&it.name, &self.dir) && layout::number_of(&it.name).is_some()
        };
        match listed.iter().rfind(is_link) {
            Some(listed) if listed.name == own => {
                self.clock = Some((listed.modified_ms, self.appended_at));
                Ok(())
            }
            Some(listed) if listed.name > own => {
                Err(BucketError::Conflict { name: listed.name.clone() })
            }
            _ => Err(BucketError::missing(&own)),
        }
    }

    /// The name of the newest document.
    pub(crate) fn name(&self) -> String {
        layout::numbered(&self.dir, self.number)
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
