//! Reports a backup that does not reach the time that a restore asks for.
//!
//! Invariant: a restore is called complete only if a stored time shows that the backup had the topic's
//! records until about that time, or until the topic's deletion. A cut shows that only if the topic was
//! copied all the while between the cut and that time. Every partition that is read as of a time
//! gets the same verdict from its [`Reach`], whether it has records, group offsets or schemas.

use std::{cmp::Reverse, time::Duration};

use tidemark_bucket::{CatalogTopic, consistent::ConsistentCut, restore::Reach};
use tidemark_controller::names::quote;
use tidemark_protocol::{TimestampMs, messages::RestoredState};

use super::{Restore, partition::Outline};

/// Beyond a quarter of `bucket_lag`, this is left for a cut that is late, as during an election.
const SLACK_MS: i64 = 10_000;

/// The times of one partition's restore, by the brokers' clocks.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
struct Times {
    /// The backup is known to have all records from before this. It is 0 if it was never complete.
    copied_ms: TimestampMs,
    wanted_ms: TimestampMs,
    lag_ms: i64,
    /// How long the source may have stored no newer time, because nothing had changed.
    idle_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Complete,
    /// The source was idle, or else its backup was behind.
    Unknown,
    Behind,
}

impl Times {
    fn verdict(self) -> Verdict {
        let allowed_ms = self.lag_ms.saturating_add(self.lag_ms / 4).saturating_add(SLACK_MS);
        match self.wanted_ms.saturating_sub(self.copied_ms).saturating_sub(allowed_ms) {
            ..=0 => Verdict::Complete,
            late_ms if late_ms <= self.idle_ms => Verdict::Unknown,
            _ => Verdict::Behind,
        }
    }
}

/// What a partition may lack.
struct Lack {
    verdict: Verdict,
    text: String,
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
    if worst_lack(restore, topic, outlines).is_some_and(|it| it.verdict == Verdict::Behind) {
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
        restore.report.warn(format!(
            "{kind} topic {name} has records from after the cut, so an application such as Kafka Connect or \
             Kafka Streams can skip input or count it twice; `cluster restore --consistent` prevents that"
        ));
    }
    match worst_lack(restore, topic, outlines) {
        Some(Lack { verdict: Verdict::Behind, text }) => restore.report.doubt(text),
        Some(Lack { verdict: Verdict::Unknown, text }) => restore.report.warn(text),
        Some(Lack { verdict: Verdict::Complete, .. }) | None => {}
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
    let lack = lack(restore, topic, Some(at_ms), [reach].into_iter());
    // The other topics warn of a source that may only have been idle.
    if let Some(Lack { verdict: Verdict::Behind, text }) = lack {
        restore.report.doubt(format!("{consequence}: {text}"));
    }
}

fn worst_lack(restore: &Restore<'_>, topic: &CatalogTopic, outlines: &[Outline]) -> Option<Lack> {
    lack(restore, topic, restore.request.at_ms, outlines.iter().map(|it| it.reach))
}

/// The most that one of these partitions may lack as of `at_ms`, or of the topic's deletion.
fn lack(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    at_ms: Option<TimestampMs>,
    reaches: impl Iterator<Item = Reach>,
) -> Option<Lack> {
    let all = reaches.filter_map(|reach| Some((reach, times(restore, topic, at_ms, reach)?)));
    let (reach, times) = all.max_by_key(|(_, it)| (it.verdict(), Reverse(it.copied_ms)))?;
    let event = if Some(times.wanted_ms) == at_ms { "that time" } else { "its deletion" };
    let behind = Duration::from_secs(times.wanted_ms.abs_diff(times.copied_ms) / 1_000);
    let records = match times.copied_ms {
        0 => format!("any of the records from before {event}"),
        _ => format!("the records of the last {behind:?} before {event}"),
    };
    let verdict = times.verdict();
    let why = match (reach, verdict) {
        (Reach::Before(_), _) => {
            "a transaction was open, or the backup cannot tell them from later ones; restore a later \
             time to get them"
        }
        (Reach::Copied(_), Verdict::Behind) => "the backup had not caught up",
        (Reach::Copied(_), _) => {
            "the backup has no later cut, because the cluster was idle, lost or unable to copy"
        }
    };
    Some(Lack { verdict, text: format!("topic {} may lack {records}: {why}", quote(&topic.name)) })
}

/// The last cut that can have covered the topic. `None`: there is none.
fn last_cut_ms(restore: &Restore<'_>, topic: &CatalogTopic) -> Option<TimestampMs> {
    let own = restore.broker.bucket.as_ref().filter(|_| restore.is_own_backup());
    match topic.deletion {
        Some(deletion) => Some(deletion.copied_ms).filter(|ms| *ms > 0),
        None => restore.cut.at_ms.map(|ms| ms.max(own.map_or(0, |it| it.state().cut_ms))),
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

/// `None`: no time is asked for, or an earlier release has written the catalog.
fn times(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    at_ms: Option<TimestampMs>,
    reach: Reach,
) -> Option<Times> {
    let lag_ms = restore.catalog.lag_ms?.try_into().unwrap_or(i64::MAX);
    let (wanted_ms, idle_ms) = match topic.deletion {
        Some(deletion) => (deletion.seen_ms.min(at_ms.unwrap_or(i64::MAX)), 0),
        None if topic.deleted_ms.is_some_and(|it| Some(it) <= at_ms) => return None,
        None if restore.is_own_backup() => (at_ms?, 0),
        None => (at_ms?, restore.catalog.interval_ms.try_into().unwrap_or(i64::MAX)),
    };
    let of_manifest = match reach {
        Reach::Before(copied_ms) => {
            return Some(Times { copied_ms, wanted_ms, lag_ms, idle_ms: 0 });
        }
        Reach::Copied(ms) => ms,
    };
    let cut_ms = last_cut_ms(restore, topic);
    let copied_ms = cut_ms.unwrap_or(0).max(of_manifest);
    // Without a cut, as while a broker of an earlier release runs, an idle partition looks like a late one.
    let is_dated = cut_ms.is_some() || (topic.deletion.is_some() && copied_ms > 0);
    let idle_ms = if is_dated { idle_ms } else { i64::MAX };
    Some(Times { copied_ms, wanted_ms, lag_ms, idle_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_behind_once_neither_its_lag_nor_an_idle_source_explains_its_age() {
        let verdict = |age_ms: i64, idle_ms| {
            Times { copied_ms: 1_000, wanted_ms: 1_000 + age_ms, lag_ms: 4_000, idle_ms }.verdict()
        };
        let ages = [-500, 15_000, 15_001, 63_000, 63_001];
        let (complete, unknown, behind) = (Verdict::Complete, Verdict::Unknown, Verdict::Behind);
        assert_eq!(ages.map(|it| verdict(it, 0)), [complete, complete, behind, behind, behind]);
        assert_eq!(
            ages.map(|it| verdict(it, 48_000)),
            [complete, complete, unknown, unknown, behind]
        );
    }
}
