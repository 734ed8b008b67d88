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
    /// The records end as of this time.
    pub at_ms: Option<TimestampMs>,
    /// Later trims are undone. With `at_ms`, so is later retention.
    pub cut_ms: Option<TimestampMs>,
    /// See [`crate::Cut::trims`].
    pub trims: &'a [(TimestampMs, Offset)],
    /// See [`crate::CatalogTopic::expected_manifest`].
    pub number_min: u64,
    /// Instead of the times: a consistent cut, and the partition's position in it.
    pub consistent: Option<(&'a ConsistentCut, &'a CutPosition)>,
}

/// Until when a plan has every committed record. A time is 0 if none is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// As far as the partition was copied: until this time, or until a later cut.
    Copied(TimestampMs),
    /// Until this time. It leaves out records that were copied, so a later cut says nothing about it.
    Before(TimestampMs),
    /// The leader did not see when the records around its end were committed, so it may lack earlier ones or
    /// have later ones.
    Unknown,
}

/// A partition as it would be restored.
#[derive(Debug)]
pub struct Plan {
    /// It has no history.
    pub state: Manifest,
    /// Records that were committed from this time on may be left out. `None`: the plan has all that
    /// the partition had at the cluster's cut.
    pub complete_ms: Option<TimestampMs>,
    pub reach: Reach,
    /// The start after the trims that it undoes.
    pub undone_to: Option<Offset>,
    /// Whether its end was found by the records' own timestamps.
    pub is_approximate: bool,
    /// The wanted time is before this one, from which on the backup has every earlier state.
    pub history_ms: Option<TimestampMs>,
    /// A manifest is missing or corrupt, so the state is an older one, or empty.
    pub damage: Option<BucketError>,
    /// How many offsets the backup has after the consistent cut.
    pub left_out: u64,
    /// A time by which the newest of them was committed.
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
        // A partition of which nothing is left cannot hold back the others.
        complete_ms: damage.as_ref().and(Some(state.complete_ms)).filter(|_| state.number > 0),
        reach: Reach::Copied(state.complete_ms),
        state,
        undone_to: None,
        is_approximate: false,
        history_ms: None,
        damage,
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
            (plan.state, plan.complete_ms, plan.undone_to) = (Manifest::default(), None, None);
            plan.damage = Some(error);
        }
        Err(error) => return Err(error),
    }
    let state = &mut plan.state;
    plan.replaced_number = state.superseded.last().map_or(0, |it| it.number);
    state.forget_below(state.start);
    (state.starts, state.superseded, state.history_ms) = (Vec::new(), Vec::new(), 0);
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
        if let Some((cut, position)) = wanted.consistent {
            self.note_undone_trims(position, wanted.trims);
            return self.rewind(bucket, dir, cut, position).await;
        }
        let Some(at_ms) = wanted.at_ms else {
            self.choose_start(wanted);
            return Ok(());
        };
        self.history_ms = Some(self.state.history_ms).filter(|history_ms| at_ms < *history_ms);
        let mut replaced = self.state.superseded.iter().copied();
        let superseded = replaced.find(|it| is_later(it.wall_ms, it.at_ms, at_ms));
        if let Some(superseded) = superseded {
            self.state = bucket.manifest_numbered(dir, superseded.number).await?;
            self.complete_ms = Some(superseded.complete_ms).filter(|ms| *ms > 0);
        }
        // Entries below the start can have the end, if they were deleted after that time.
        self.choose_start(wanted);
        let end = end::find(bucket, dir, &self.state, at_ms).await?;
        self.is_approximate = end.is_approximate;
        // If compaction has moved the end back by an unknown time, `history_ms` reports that instead.
        let of_manifest = self.complete_ms.filter(|_| end.compacted_until_ms.is_none());
        self.complete_ms = end.next_since_ms.or(of_manifest);
        // What a replaced manifest lacks is only in its successor. Earlier releases stored no time for that.
        let superseded = superseded.filter(|it| it.wall_ms > 0 && end.offset == self.state.end);
        let since_ms = end.left_out_since_ms().or(superseded.map(|it| it.complete_ms));
        let dated = since_ms.map_or(self.reach, Reach::Before);
        self.reach = if end.is_guessed { Reach::Unknown } else { dated };
        self.history_ms = self.history_ms.max(end.compacted_until_ms);
        self.state.truncate(bucket, end.offset).await
    }

    fn choose_start(&mut self, Wanted { at_ms, cut_ms, trims, .. }: Wanted<'_>) {
        let state = &mut self.state;
        let cut_ms = cut_ms.unwrap_or(TimestampMs::MAX);
        let trimmed_by = |ms: TimestampMs| {
            let earlier = trims.iter().filter(|(trim_ms, _)| *trim_ms <= ms);
            earlier.map(|(_, start)| *start).max().unwrap_or(0)
        };
        let start_at = |ms: TimestampMs| {
            let mut past = state.starts.iter().filter(|past| past.is_trim || at_ms.is_some());
            let past = past.find(|past| is_later(past.wall_ms, past.until_ms, ms));
            let first = state.spans().next().map_or(state.end, |first| first.base);
            past.map_or(state.start, |past| past.start.clamp(first, state.start))
                .max(trimmed_by(ms))
        };
        let (start, newest) = (start_at(cut_ms), start_at(at_ms.unwrap_or(TimestampMs::MAX)));
        self.undone_to = Some(newest).filter(|newest| *newest > start);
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
        first.existed_at_index = None;
        bucket.create(&layout::numbered(&layout::manifests(to), 1), first.encode()).await?;
        bucket.register_claims(to, &first.borrowed).await?;
        // A sweep sees a claim that is written within the grace period.
        let grace = Duration::from_millis(first.grace_ms);
        if first.entries.is_empty() || self.read_at.elapsed() < grace {
            return Ok(first);
        }
        // The check of a large partition always takes longer. Its claim is in time for the objects
        // that the source has not dropped yet, unless a sweep has deleted it as abandoned.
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
    let mut plan = plan(bucket, from, Wanted { at_ms, cut_ms: at_ms, ..Wanted::default() }).await?;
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
        aborted
            .any(|it| it.producer_id == header.producer_id && it.first_offset <= header.base_offset)
    };
    !(header.is_control() || header.is_transactional() && is_aborted())
}
