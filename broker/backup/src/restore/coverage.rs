//! Reports a backup that does not reach the time that a restore asks for.
//!
//! Invariant: a restore is called complete only if stored times show that the backup had the cluster's topics
//! and their records until about that time, or until a topic's deletion. Whatever they do not show is a
//! shortfall, never a mere warning. A cut shows it only for a topic that was copied all the while between the
//! cut and that time. Every partition that is read as of a time gets the same verdict from its [`Reach`],
//! whether it has records, group offsets or schemas.

use std::time::Duration;

use tidemark_bucket::{Catalog, CatalogTopic, Closed, consistent::ConsistentCut, restore::Reach};
use tidemark_controller::names::quote;
use tidemark_protocol::{Failure, TimestampMs, messages::RestoredState};

use super::{Restore, partition::Outline};

/// Beyond a quarter of `bucket_lag`, this is left for a cut that is late, as during an election.
const SLACK_MS: i64 = 10_000;

/// How long before this time a restore may end without a report. `None`: an earlier release has stored no times.
pub(crate) fn tolerance_ms(catalog: &Catalog, at_ms: TimestampMs) -> Option<i64> {
    let lag_ms = catalog.lag_at(at_ms)?.try_into().unwrap_or(i64::MAX);
    Some(SLACK_MS.saturating_add(lag_ms).saturating_add(lag_ms / 4))
}

/// Whether a backup that is known to be complete until `known_ms` is too old for `wanted_ms`.
fn is_behind(restore: &Restore<'_>, known_ms: TimestampMs, wanted_ms: TimestampMs) -> bool {
    tolerance_ms(restore.catalog, wanted_ms)
        .is_some_and(|ms| wanted_ms.saturating_sub(known_ms) > ms)
}

/// Reports a time whose topics and settings the catalog may not have. Even a topic that is the same before and
/// after an interruption may have been different in it.
pub(super) fn check_time(restore: &Restore<'_>) {
    let Some(at_ms) = restore.request.at_ms else { return };
    if restore.consistent.is_some() {
        return check_cut_age(restore, None);
    }
    if restore.catalog.followed_since_ms.is_none_or(|since_ms| at_ms < since_ms) {
        restore.report.warn(
            "an earlier release kept the backup at that time, so topics and settings that existed only \
             during an outage of the store are not reported as missing",
        );
    }
    let why = match restore.catalog.interruption_at(at_ms) {
        Some(period) if period.start == 0 => "its history of topics begins later",
        Some(_) => {
            "it was interrupted then, by an outage of the store or the cluster, or a wrong clock"
        }
        None if is_behind(restore, cluster_cut_ms(restore).unwrap_or(0), at_ms) => {
            "its last cut is earlier"
        }
        None => return,
    };
    restore
        .report
        .doubt(format!("the backup may lack whole topics and settings of that time: {why}"));
}

/// Notes a consistent cut that is too old for the wanted time, or without one, for a record that it lacks.
pub(super) fn check_cut_age(restore: &Restore<'_>, record_ms: Option<TimestampMs>) {
    let both = restore.consistent.zip(restore.request.at_ms.or(record_ms));
    if both.is_some_and(|(cut, wanted_ms)| is_behind(restore, cut.at_ms, wanted_ms)) {
        restore.report.note_outdated_cut();
    }
}

/// Checks a deleted topic that is wanted as it was at its deletion. Returns whether it is.
pub(super) async fn check_deleted(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    outlines: &[Outline],
) -> Result<bool, Failure> {
    let is_wanted = |deleted_ms| restore.request.at_ms.is_none_or(|at_ms| deleted_ms <= at_ms);
    if restore.consistent.is_some() || !topic.gone_ms().is_some_and(is_wanted) {
        return Ok(false);
    }
    let is_whole = |Closed { ends }| {
        ends.len() == outlines.len()
            && ends.iter().zip(outlines).all(|(end, it)| it.offsets.end >= *end)
    };
    let why = match Closed::load(restore.bucket, restore.cluster_id, topic.id).await?.map(is_whole)
    {
        Some(true) => return Ok(true),
        Some(false) => "the backup ends before the offsets that were uploaded for its deletion",
        None => "its upload failed when it was deleted, or an earlier release deleted it",
    };
    restore.report.doubt(format!("topic {} may lack its last records: {why}", quote(&topic.name)));
    check_pauses(restore, topic);
    Ok(true)
}

/// Reports a topic without records that the backup did not know at the cut or at the wanted time.
pub(super) fn check_empty(restore: &Restore<'_>, topic: &CatalogTopic) {
    let name = quote(&topic.name);
    let is_after_cut = restore.cut_ms().is_some_and(|cut_ms| topic.version_at(cut_ms).is_none());
    if is_after_cut && restore.request.at_ms.is_none() && restore.consistent.is_none() {
        let text = "it was created after the cut, so any records that it had were not copied";
        restore.report.warn(format!("topic {name} is empty: {text}"));
    }
    let Some(at_ms) = restore.request.at_ms.filter(|ms| topic.version_at(*ms).is_none()) else {
        return;
    };
    let text = format!("topic {name} is empty, because it was not backed up yet at that time");
    if restore.catalog.has_expired_since(at_ms) {
        let text = format!("{text}; an earlier one may be older than `bucket_keep_deleted`");
        restore.report.doubt(text);
    } else {
        restore.report.warn(text);
    }
}

/// Only a topic that is still excluded from the backup is expected to lack its records. A backup that was
/// behind may have missed the end of that.
pub(super) fn report_uncopied(restore: &Restore<'_>, topic: &CatalogTopic, outlines: &[Outline]) {
    let text = format!(
        "topic {} had `copy_to_bucket=false`, so the backup lacks some or all of its records",
        quote(&topic.name)
    );
    if worst_lack(restore, topic, outlines).is_some() {
        restore
            .report
            .doubt(format!("{text}; the backup was behind, so that may have been changed since"));
    } else if topic.pauses().any(|pause| pause.end == TimestampMs::MAX) {
        restore.report.warn(text);
    } else {
        restore.report.doubt(text);
    }
}

pub(super) fn check(restore: &Restore<'_>, topic: &CatalogTopic, outlines: &[Outline]) {
    let (at_ms, name) = (restore.request.at_ms, quote(&topic.name));
    if let Some(cut) = restore.consistent {
        if is_left_out_of(cut, topic) {
            let text = format!("topic {name} is empty, because it was not being copied at the cut");
            restore.report.doubt(text);
        }
        return;
    }
    check_pauses(restore, topic);
    if at_ms.is_some_and(|at_ms| topic.version_at(at_ms).is_none())
        && outlines.iter().any(|it| it.was_restored)
    {
        restore.report.doubt(format!(
            "topic {name} may lack records and group offsets of that time: it was restored later, and \
             its history begins there; restore from the backup that it came from, with that \
             cluster's id or that topic's id"
        ));
    }
    let newest_ms = outlines.iter().filter_map(|it| it.newest_ms).max();
    let is_ahead =
        newest_ms.zip(restore.cut_ms()).is_some_and(|(newest_ms, cut_ms)| newest_ms > cut_ms);
    let is_compacted =
        topic.settings.get("cleanup_policy").is_some_and(|it| it.contains("compact"));
    if is_ahead
        && (is_compacted || outlines.iter().any(|it| it.is_transactional))
        && restore.request.state == RestoredState::Unspecified
    {
        let kind = if is_compacted { "compacted" } else { "transactional" };
        restore.report.doubt(format!(
            "{kind} topic {name} has records from after the cut, so an application such as Kafka Connect or \
             Kafka Streams can skip input or count it twice; choose `--consistent` or `--latest`"
        ));
    }
    if let Some(text) = worst_lack(restore, topic, outlines) {
        restore.report.doubt(text);
    }
}

/// Checks a partition of an internal topic that a restore by time reads as of `at_ms`.
pub(super) fn check_internal(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    at_ms: TimestampMs,
    reach: Reach,
    consequence: &str,
) {
    if let Some(text) = lack(restore, topic, Some(at_ms), [reach].into_iter()) {
        restore.report.doubt(format!("{consequence}: {text}"));
    }
}

fn worst_lack(restore: &Restore<'_>, topic: &CatalogTopic, outlines: &[Outline]) -> Option<String> {
    lack(restore, topic, restore.request.at_ms, outlines.iter().map(|it| it.reach))
}

/// The most that one of these partitions may lack as of `at_ms`, or of the topic's deletion, if that is too much.
fn lack(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    at_ms: Option<TimestampMs>,
    reaches: impl Iterator<Item = Reach>,
) -> Option<String> {
    let wanted_ms = match topic.deletion {
        Some(deletion) => deletion.seen_ms.min(at_ms.unwrap_or(i64::MAX)),
        None => at_ms?,
    };
    let cut_ms = last_cut_ms(restore, topic).unwrap_or(0);
    // `None` sorts first, so an unknown end is the worst.
    let copied_ms = |reach: &Reach| match *reach {
        Reach::Copied(ms) => Some(ms.max(cut_ms)),
        Reach::Before(ms) => Some(ms),
        Reach::Unknown => None,
    };
    let (reach, name) = (reaches.min_by_key(copied_ms)?, quote(&topic.name));
    let Some(copied_ms) = copied_ms(&reach) else {
        return Some(format!(
            "topic {name} may lack records of that time, or have later ones and transactions that were \
             still open: they were written before their backup began, so only the producers' timestamps \
             date them; check its last records"
        ));
    };
    let event = if Some(wanted_ms) == at_ms { "that time" } else { "its deletion" };
    let behind = Duration::from_secs(wanted_ms.abs_diff(copied_ms) / 1_000);
    let records = match copied_ms {
        0 => format!("any of the records from before {event}"),
        _ => format!("the records of the last {behind:?} before {event}"),
    };
    let why = if matches!(reach, Reach::Before(_)) {
        "a transaction was open, or the backup cannot tell them from later ones; restore a later time to \
         get them"
    } else {
        "the backup had not caught up, or the cluster was down"
    };
    is_behind(restore, copied_ms, wanted_ms)
        .then(|| format!("topic {name} may lack {records}: {why}"))
}

fn cluster_cut_ms(restore: &Restore<'_>) -> Option<TimestampMs> {
    let own = restore.broker.bucket.as_ref().filter(|_| restore.is_own_backup());
    restore.cut.at_ms.map(|ms| ms.max(own.map_or(0, |it| it.state().cut_ms)))
}

/// The last cut that can have covered the topic. `None`: there is none.
fn last_cut_ms(restore: &Restore<'_>, topic: &CatalogTopic) -> Option<TimestampMs> {
    match topic.deletion {
        Some(deletion) => Some(deletion.copied_ms).filter(|ms| *ms > 0),
        None => cluster_cut_ms(restore),
    }
}

/// Whether the topic was not copied at some time between its last cut and `at_ms`, or now. Copying begins
/// again at the log start after a pause, so even the oldest records can then be missing.
pub(super) fn was_paused(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    at_ms: Option<TimestampMs>,
) -> bool {
    let cut_ms = last_cut_ms(restore, topic).unwrap_or(0);
    let wanted_ms = at_ms.unwrap_or(TimestampMs::MAX);
    let (from_ms, until_ms) = (cut_ms.min(wanted_ms), cut_ms.max(wanted_ms));
    topic.pauses().any(|pause| from_ms < pause.end && pause.start <= until_ms)
}

pub(super) fn is_left_out_of(cut: &ConsistentCut, topic: &CatalogTopic) -> bool {
    cut.topic(topic.id).is_some_and(<[_]>::is_empty)
}

fn check_pauses(restore: &Restore<'_>, topic: &CatalogTopic) {
    let at_ms = restore.request.at_ms;
    if was_paused(restore, topic, at_ms) {
        let is_later = at_ms.is_none_or(|at_ms| last_cut_ms(restore, topic).unwrap_or(0) < at_ms);
        let when = if is_later { "until after its last cut" } else { "after that time" };
        restore.report.doubt(format!(
            "topic {} may lack any of its records: it had `copy_to_bucket=false` {when}, so no cut shows \
             that they were copied",
            quote(&topic.name)
        ));
    }
}
