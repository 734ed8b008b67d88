//! Interprets the documents of 0.3.0 and 0.4.0, which lack fields that are always written now.
//! `docs/data-directory.md` lists those fields.

use tidemark_protocol::TimestampMs;

use crate::{Catalog, Cut, Listed, Manifest, layout};

/// How far a time by the store's clock may be behind: stores report whole seconds.
const CLOCK_SLACK_MS: TimestampMs = 2_000;

/// When an event happened at the latest, of which only the store's time is known.
pub(crate) fn store_time_max(store_ms: TimestampMs) -> TimestampMs {
    store_ms.saturating_add(CLOCK_SLACK_MS)
}

/// When an event happened at the latest. A `wall_ms` of 0 means that only the store's time was stored.
pub(crate) fn latest_ms(wall_ms: TimestampMs, store_ms: TimestampMs) -> TimestampMs {
    if wall_ms == 0 { store_time_max(store_ms) } else { wall_ms }
}

/// Whether the writer of the catalog kept no cut, so that any cut in the bucket is outdated.
pub(crate) fn lacks_cut(catalog: &Catalog) -> bool {
    catalog.lag_ms.is_none()
}

/// Whether the writer of the catalog did not record the periods in which it missed changes of the metadata.
pub(crate) fn lacks_interruptions(catalog: &Catalog) -> bool {
    catalog.followed_since_ms.is_none() && catalog.metadata_index > 0
}

/// Whether a partition has records that are newer than the catalog, if its manifest has no
/// [`Manifest::existed_at_index`]. Marks are preferred, because a copy of the bucket may not keep the
/// store's times.
pub(crate) fn has_later_records(
    manifest: &Manifest,
    objects: &[&Listed],
    catalog: &Catalog,
    cut: &Cut,
) -> bool {
    let last_mark = manifest.entries.last().and_then(|it| it.marks.last());
    let is_later = |it: &&Listed| layout::is_data(&it.name) && it.modified_ms >= catalog.written_ms;
    match last_mark.zip(cut.at_ms) {
        Some((mark, cut_ms)) => mark.until_ms > cut_ms,
        None => objects.iter().any(is_later),
    }
}
