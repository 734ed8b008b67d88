//! Reads a partition as it was at some time, and starts a new partition from it without moving data.

mod consistent;
mod end;
mod transactions;

use std::time::Duration;

use bytes::Bytes;
use tidemark_protocol::{Offset, TimestampMs, batch::Batch, messages::CutPosition};
use tokio::time::Instant;

use self::transactions::Ending;
use crate::{
    Bucket, BucketError, Entry, Intact, Manifest, Moment, consistent::ConsistentCut, layout,
    old_data,
};

/// Which state of a partition is wanted. The default is everything that its manifest has.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wanted<'a> {
    pub start: Start<'a>,
    pub end: End,
    /// The least number that its newest manifest must have.
    pub number_min: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub enum Start<'a> {
    /// The log start of the newest manifest.
    #[default]
    Newest,
    /// The log start at this cut, with the partition's position in the cut if it has one.
    Cut(&'a ConsistentCut, Option<&'a CutPosition>),
    /// The log start at this time, for a backup without a cut. See [`crate::TimeCut::trims`].
    Time { at_ms: TimestampMs, trims: &'a [(TimestampMs, Offset)] },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum End {
    /// The end of the newest manifest.
    #[default]
    Newest,
    /// The end at the cut of [`Start::Cut`].
    Cut,
    /// The end at this time, but never before the cut of [`Start::Cut`], because the restored group
    /// offsets rely on that cut's records.
    Time(TimestampMs),
}

impl Wanted<'_> {
    /// The records of a time, or else the newest.
    pub fn at(at_ms: Option<TimestampMs>) -> Self {
        let at = |at_ms| Self {
            start: Start::Time { at_ms, trims: &[] },
            end: End::Time(at_ms),
            number_min: 0,
        };
        at_ms.map_or_default(at)
    }
}

/// Until when a plan has every committed record. A time is 0 if none is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// As far as the partition was copied: until this time, or until a later cut.
    Copied(TimestampMs),
    /// Until this time. The plan leaves out records that were copied, so a later cut does not
    /// extend its reach.
    Before(TimestampMs),
    /// The leader did not see when the records around the plan's end were committed, so the plan
    /// may lack earlier records or have later ones.
    Unknown,
}

/// A partition as it would be restored.
#[derive(Debug)]
pub struct Plan {
    /// The restored state, as a manifest without history.
    pub state: Manifest,
    pub reach: Reach,
    /// The log start after the trims that this plan undoes.
    pub undone_to: Option<Offset>,
    /// Whether its end was found by the records' own timestamps.
    pub is_approximate: bool,
    /// Set if the wanted time is before the backup's history. It is the time from which the backup
    /// has every earlier state.
    pub history_ms: Option<TimestampMs>,
    /// A manifest is missing or corrupt, so the state is an older one, or empty.
    pub damage: Option<BucketError>,
    /// Whether it ends at the cut's position.
    pub is_at_cut: bool,
    /// How many offsets the backup has after the cut's position.
    pub left_out: u64,
    /// A time by which the newest record that is left out was committed.
    pub left_out_until_ms: Option<TimestampMs>,
    ending: Ending,
    /// The last manifest whose records a later one has replaced, or 0.
    replaced_number: u64,
    /// An object that continues the state, with the markers of its open transactions.
    markers: Option<(Entry, Bytes)>,
    /// When its manifest was read.
    read_at: Instant,
    /// The number of the newest manifest, intact or not, at that time.
    read_number: u64,
}

/// Fails only if the store does, or a newer release wrote the backup.
pub async fn plan(bucket: &Bucket, dir: &str, wanted: Wanted<'_>) -> Result<Plan, BucketError> {
    let read_at = Instant::now();
    let Intact { document, number, mut damage } = bucket.intact_manifest(dir).await?;
    if number < wanted.number_min {
        let name = layout::numbered(&layout::manifests(dir), wanted.number_min);
        damage.get_or_insert(BucketError::missing(&name));
    }
    let state = document.map_or_default(|(manifest, _)| manifest);
    let mut plan = Plan {
        reach: Reach::Copied(state.complete_ms),
        state,
        undone_to: None,
        is_approximate: false,
        history_ms: None,
        damage,
        is_at_cut: false,
        left_out: 0,
        left_out_until_ms: None,
        ending: Ending::default(),
        replaced_number: 0,
        markers: None,
        read_at,
        read_number: number,
    };
    match Box::pin(plan.narrow(bucket, dir, wanted)).await {
        Ok(()) => {}
        Err(error) if error.is_damage() => {
            (plan.state, plan.undone_to) = (Manifest::default(), None);
            plan.damage = Some(error);
        }
        Err(error) => return Err(error),
    }
    let state = &mut plan.state;
    plan.replaced_number = state.superseded.last().map_or(0, |it| it.number);
    state.forget_below(state.start);
    (state.starts, state.superseded) = (Vec::new(), Vec::new());
    (state.history_ms, state.forgotten) = (0, 0);
    Ok(plan)
}

/// Whether an event was later than `at_ms`.
fn is_later(wall_ms: TimestampMs, store_ms: TimestampMs, at_ms: TimestampMs) -> bool {
    at_ms < old_data::latest_ms(wall_ms, store_ms)
}

impl Plan {
    async fn narrow(
        &mut self,
        bucket: &Bucket,
        dir: &str,
        wanted: Wanted<'_>,
    ) -> Result<(), BucketError> {
        let empty = CutPosition::default();
        let base = match wanted.start {
            Start::Cut(cut, position) => Some((cut, position.unwrap_or(&empty))),
            Start::Newest | Start::Time { .. } => None,
        };
        match (wanted.end, base) {
            (End::Cut, Some((cut, position))) => {
                self.undone_to =
                    self.trimmed_to(TimestampMs::MAX).filter(|to| *to > position.start);
                self.rewind(bucket, dir, cut, position).await
            }
            (End::Cut, None) => panic!("only a cut has an end of its own: {wanted:?}"),
            (End::Newest, _) => {
                self.choose_start(wanted);
                Ok(())
            }
            (End::Time(at_ms), _) => {
                let newest = self.state.clone();
                self.end_at(bucket, dir, wanted, at_ms).await?;
                let Some((cut, position)) = base.filter(|(_, it)| self.state.end < it.end) else {
                    return Ok(());
                };
                let dated_ms = if let Reach::Before(ms) = self.reach { ms } else { 0 };
                self.reach = Reach::Before(dated_ms.max(cut.at_ms));
                (self.state, self.is_approximate) = (newest, false);
                self.rewind(bucket, dir, cut, position).await
            }
        }
    }

    async fn end_at(
        &mut self,
        bucket: &Bucket,
        dir: &str,
        wanted: Wanted<'_>,
        at_ms: TimestampMs,
    ) -> Result<(), BucketError> {
        self.history_ms = Some(self.state.history_ms).filter(|history_ms| at_ms < *history_ms);
        let mut replaced = self.state.superseded.iter().copied();
        let superseded = replaced.find(|it| is_later(it.wall_ms, it.at_ms, at_ms));
        if let Some(superseded) = superseded {
            self.state = bucket.manifest_numbered(dir, superseded.number).await?;
        }
        // The start is chosen first, because the end can be in entries below the current start, if
        // those were deleted after the wanted time.
        self.choose_start(wanted);
        let end = end::find(bucket, dir, &self.state, at_ms).await?;
        self.is_approximate = end.is_approximate;
        // The records that a superseded manifest lacks are only in its successor. Earlier releases
        // stored no time until which such a manifest was complete.
        let superseded = superseded.filter(|it| it.wall_ms > 0 && end.offset == self.state.end);
        let since_ms = end.left_out_since_ms().or(superseded.map(|it| it.complete_ms));
        let dated = since_ms.map_or(self.reach, Reach::Before);
        self.reach = if end.is_guessed { Reach::Unknown } else { dated };
        self.history_ms = self.history_ms.max(end.compacted_until_ms);
        self.state.truncate(bucket, end.offset).await
    }

    /// The start after the last trim up to a time.
    fn trimmed_to(&self, at_ms: TimestampMs) -> Option<Offset> {
        let Manifest { starts, start, .. } = &self.state;
        let ends = starts.iter().skip(1).map(|past| past.start).chain([*start]);
        let trims = starts.iter().zip(ends).filter(|(past, _)| past.is_trim);
        trims
            .filter(|(past, _)| !is_later(past.wall_ms, past.until_ms, at_ms))
            .map(|(_, end)| end)
            .max()
    }

    /// Also notes the trims that this start undoes.
    fn choose_start(&mut self, wanted: Wanted<'_>) {
        let end_ms = if let End::Time(at_ms) = wanted.end { at_ms } else { TimestampMs::MAX };
        let mut trimmed_to = self.trimmed_to(end_ms);
        let state = &mut self.state;
        let first = state.first_offset();
        let start = match wanted.start {
            Start::Newest => return,
            // Records whose deletion is forgotten stay deleted, even if an object still has them.
            Start::Cut(_, position) => {
                position.map_or(0, |it| it.start).clamp(state.oldest_start().max(first), state.end)
            }
            Start::Time { at_ms, trims } => {
                let trimmed_by = |ms: TimestampMs| {
                    trims.iter().filter(|(trim_ms, _)| *trim_ms <= ms).map(|(_, to)| *to).max()
                };
                trimmed_to = trimmed_to.max(trimmed_by(end_ms));
                // Deletions by retention are undone only if the end is earlier too. Otherwise
                // retention would delete the records again.
                let undoes_retention = wanted.end != End::Newest;
                let mut past = state.starts.iter().filter(|past| past.is_trim || undoes_retention);
                let past = past.find(|past| is_later(past.wall_ms, past.until_ms, at_ms));
                let listed = past.map_or(state.start, |past| past.start.clamp(first, state.start));
                listed.max(trimmed_by(at_ms).unwrap_or(0))
            }
        };
        self.undone_to = trimmed_to.filter(|to| *to > start);
        if start > state.end {
            state.start_over(start, Moment::default());
        }
        state.start = start;
    }

    /// Writes the first manifest of the partition in `to`, which refers to the objects of the one in
    /// `from`. Returns that manifest.
    pub async fn commit(
        self,
        bucket: &Bucket,
        from: &str,
        to: &str,
    ) -> Result<Manifest, BucketError> {
        let mut first = self.state;
        if first.end == 0 {
            return Ok(first);
        }
        if first.entries.is_empty() {
            first.borrowed.clear();
        } else {
            first.borrowed.insert(from.to_owned());
        }
        if let Some((entry, content)) = self.markers {
            first.push(bucket.put_object(to, entry, content).await?);
        }
        let claimed_at = Instant::now();
        for dir in &first.borrowed {
            bucket.create(&layout::claim(dir, to), Bytes::from(to.to_owned())).await?;
        }
        (first.number, first.epoch, first.writer) = (1, 0, bucket.unique());
        (first.restored, first.verifying) = (Some(first.start..first.end), None);
        bucket.create(&layout::numbered(&layout::manifests(to), 1), first.encode()).await?;
        bucket.register_claims(to, &first.borrowed).await?;
        // A sweep sees a claim that is written within the grace period.
        let grace = Duration::from_millis(first.grace_ms);
        if first.entries.is_empty() || self.read_at.elapsed() < grace {
            return Ok(first);
        }
        // The check of a large partition always takes longer than the grace period. The claim still
        // protects the objects that the source has not dropped yet, unless a sweep has deleted the
        // claim as abandoned.
        if claimed_at.elapsed() < grace {
            match is_still_referenced(bucket, from, self.read_number, to, &first).await {
                Ok(true) => return Ok(first),
                Err(error) if !error.is_damage() => return Err(error),
                Ok(false) | Err(_) => {}
            }
        }
        Err(BucketError::TooSlow { dir: from.to_owned() })
    }
}

/// Whether the newest manifest in `from` needs every object that `first` has borrowed.
async fn is_still_referenced(
    bucket: &Bucket,
    from: &str,
    read_number: u64,
    to: &str,
    first: &Manifest,
) -> Result<bool, BucketError> {
    let Intact { document, number, damage } = bucket.intact_manifest(from).await?;
    // A sweep replaces a corrupt manifest before it deletes anything.
    if number == read_number {
        return Ok(true);
    }
    let Some((newest, _)) = document.filter(|_| damage.is_none()) else { return Ok(false) };
    let kept = bucket.referenced(from, &newest).await?;
    let needed = bucket.referenced(to, first).await?;
    Ok(needed.iter().all(|name| kept.contains(name) || layout::is_in(name, to)))
}

/// Writes the first manifest of the partition in `to`, which refers to the objects of the one in
/// `from` as of a time. Returns that manifest.
pub async fn borrow(
    bucket: &Bucket,
    from: &str,
    to: &str,
    at_ms: Option<TimestampMs>,
) -> Result<Manifest, BucketError> {
    let mut plan = plan(bucket, from, Wanted::at(at_ms)).await?;
    if let Some(damage) = plan.damage.take() {
        return Err(damage);
    }
    plan.commit(bucket, from, to).await
}

/// Whether a `read_committed` consumer gets the records of a batch of this entry.
pub fn is_visible(entry: &Entry, batch: &Batch) -> bool {
    let header = &batch.header;
    let is_aborted = || {
        let open = entry.aborted.partition_point(|one| one.last_offset < header.base_offset);
        let mut aborted = entry.aborted[open..].iter();
        aborted.any(|transaction| {
            transaction.producer_id == header.producer_id
                && transaction.first_offset <= header.base_offset
        })
    };
    !(header.is_control() || header.is_transactional() && is_aborted())
}
