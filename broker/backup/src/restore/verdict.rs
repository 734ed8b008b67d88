//! Decides what a restore lacks, and says so. It does no I/O.
//!
//! Invariant: a restore is called complete only if a manifest or a cut shows that the backup had
//! each partition's records until about the wanted time. Anything that manifests and cuts do not
//! show is a [`Shortfall`], never a mere warning.

use std::{fmt, ops::Range, time::Duration};

use tidemark_bucket::{BucketError, CatalogTopic, consistent::ConsistentCut, restore::Reach};
use tidemark_controller::names::quote;
use tidemark_protocol::{Offset, TimestampMs, TopicId, TopicPartition};

use super::plan::Plan;

/// Something that the wanted state has, and the restore does not. Each makes the command exit with 7.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Shortfall {
    DamagedCatalog(BucketError),
    DamagedCut(BucketError),
    NoFirstCut,
    NoCutAtTime,
    UncatalogedTopic(TopicId),
    ExpiredTopics(usize),
    Topic {
        name: String,
        lack: Lack,
    },
    /// `name` is `TOPIC/PARTITION`.
    Partition {
        name: String,
        loss: Loss,
    },
    Internal {
        state: Internal,
        lack: Lack,
    },
    /// The group is already beyond its saved offset in this cluster, so it may have skipped
    /// records.
    Overtaken {
        group: String,
        partition: String,
        offset: Offset,
    },
    /// This cluster has refused something that the backup has.
    Refused {
        consequence: String,
        why: String,
    },
}

/// The state that the log of an internal topic has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Internal {
    Groups,
    Schemas,
}

/// Why a topic may lack records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    NotCopied,
    FirstUpload,
    NotClosed,
    RestoredLater,
    /// Only the producers' timestamps date the records around the end.
    Undated,
    /// The records from this long before the wanted time were not copied. `None`: the duration is
    /// unknown.
    Uncopied(Option<Duration>),
    /// The records from this long before the wanted time were copied, but cannot be told from later
    /// ones.
    LeftOut(Option<Duration>),
    /// The CLI of 0.5.0 has not chosen between the cut and the newest records.
    AheadOfCut,
    OldCut,
    History,
    OldestDeleted,
    Damage(String),
}

/// What is missing from a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// A manifest is missing or corrupt, so the partition ends at this offset, or is empty.
    Manifest(Option<Offset>, BucketError),
    History,
    Transactions(BucketError),
    Tail(Range<Offset>, BucketError),
    Unreadable(Range<Offset>, BucketError),
    Gap(Range<Offset>),
}

impl Shortfall {
    /// Whether something is known to be missing, and not only in doubt.
    pub(super) fn is_certain(&self) -> bool {
        match self {
            Self::Topic { lack, .. } | Self::Internal { lack, .. } => {
                matches!(lack, Lack::Damage(_))
            }
            Self::NoFirstCut
            | Self::NoCutAtTime
            | Self::UncatalogedTopic(_)
            | Self::Overtaken { .. } => false,
            Self::DamagedCatalog(_)
            | Self::DamagedCut(_)
            | Self::ExpiredTopics(_)
            | Self::Partition { .. }
            | Self::Refused { .. } => true,
        }
    }
}

/// What every restore from this backup lacks.
pub(super) fn of_backup(plan: &Plan) -> Vec<Shortfall> {
    let backup = &plan.backup;
    let mut all = Vec::from_iter(backup.catalog_damage.clone().map(Shortfall::DamagedCatalog));
    all.extend(backup.cut_damage.clone().map(Shortfall::DamagedCut));
    all.extend((backup.lacks_cut() && !plan.choice.is_own).then_some(Shortfall::NoFirstCut));
    all
}

/// The whole topics that a restore of the cluster lacks.
pub(super) fn of_cluster(plan: &Plan) -> Vec<Shortfall> {
    let expired = Some(plan.expired_topics()).filter(|count| *count > 0);
    let mut all = Vec::from_iter(expired.map(Shortfall::ExpiredTopics));
    if !plan.choice.is_consistent {
        all.extend(plan.lacks_cut_at_time().then_some(Shortfall::NoCutAtTime));
        // A topic that was created and deleted between two catalogs may have existed at the wanted
        // time.
        let lacking = plan
            .backup
            .uncataloged
            .iter()
            .filter(|uncataloged| uncataloged.is_missing || plan.choice.at_ms.is_some());
        let unnamed = lacking.filter(|uncataloged| {
            plan.backup.catalog.topics.iter().all(|named| named.id != uncataloged.topic.id)
        });
        all.extend(unnamed.map(|it| Shortfall::UncatalogedTopic(it.topic.id)));
    }
    all
}

/// What the manifest of a partition shows of the state that was read from it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) id: TopicPartition,
    pub(super) end: Offset,
    pub(super) reach: Reach,
    pub(super) has_manifest: bool,
}

impl Extent {
    /// Until when the partition has every committed record, taking the cuts into account. `base` is
    /// the cut at which the restored state begins, and `later` is a later cut.
    pub(super) fn reach(
        self,
        plan: &Plan,
        base: Option<&ConsistentCut>,
        later: Option<&ConsistentCut>,
    ) -> Reach {
        let Self { id, end, reach, has_manifest } = self;
        let base = base.or(plan.backup.cut.as_ref().filter(|_| plan.choice.at_ms.is_none()));
        let reaches = |cut: &&ConsistentCut| cut.position(id).is_some_and(|it| it.end <= end);
        // A partition that did not exist at the cut had no records then.
        let is_younger =
            |cut: &&ConsistentCut| cut.position(id).is_none() && !cut.leaves_out(id.topic_id);
        let base_ms = base.filter(|cut| reaches(cut) || is_younger(cut)).map_or(0, |cut| cut.at_ms);
        match reach {
            Reach::Unknown => Reach::Unknown,
            Reach::Before(ms) => Reach::Before(ms.max(base_ms)),
            Reach::Copied(ms) => {
                let later =
                    later.into_iter().chain(&plan.backup.cut).filter(reaches).map(|cut| cut.at_ms);
                let time_cut = &plan.backup.time_cut;
                let was_copied = ms > 0 || !has_manifest || time_cut.manifest_number(id).is_some();
                Reach::Copied(
                    later
                        .chain(time_cut.at_ms().filter(|_| was_copied))
                        .fold(ms.max(base_ms), i64::max),
                )
            }
        }
    }
}

/// The most that one of these partitions may lack of the records up to `at_ms`, or else of the last cut's.
pub(super) fn of_reaches(
    plan: &Plan,
    at_ms: Option<TimestampMs>,
    reaches: impl Iterator<Item = Reach>,
) -> Option<Lack> {
    // `None` sorts first, so an unknown end is the worst.
    let known_ms = |reach: &Reach| match *reach {
        Reach::Copied(ms) | Reach::Before(ms) => Some(ms),
        Reach::Unknown => None,
    };
    let worst = reaches.min_by_key(known_ms)?;
    let Some(known_ms) = known_ms(&worst) else { return Some(Lack::Undated) };
    let Some(at_ms) = at_ms else {
        return (known_ms == 0 && plan.backup.cut_ms().is_some()).then_some(Lack::FirstUpload);
    };
    let span = (known_ms > 0).then(|| Duration::from_secs(at_ms.abs_diff(known_ms) / 1_000));
    let lack =
        if matches!(worst, Reach::Before(_)) { Lack::LeftOut(span) } else { Lack::Uncopied(span) };
    plan.is_behind(known_ms, at_ms).then_some(lack)
}

/// What a deleted topic lacks of the records that it had at its deletion. `ends` are those of its restored partitions.
pub(super) fn of_deleted(
    topic: &CatalogTopic,
    closed: Option<&ConsistentCut>,
    ends: &[Offset],
) -> Option<Lack> {
    let is_whole = closed.and_then(|cut| cut.topic(topic.id)).is_some_and(|positions| {
        positions.len() == ends.len()
            && positions.iter().zip(ends).all(|(position, end)| position.end <= *end)
    });
    (!is_whole).then_some(Lack::NotClosed)
}

impl fmt::Display for Shortfall {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DamagedCatalog(why) => write!(out, "the newest topics, settings and ACLs may be missing: {why}"),
            Self::DamagedCut(why) => write!(out, "an older cut is restored: {why}"),
            Self::NoFirstCut => out.write_str(
                "the source had not completed its first backup, or its cuts are lost, so partitions may lack any \
                 number of their newest records",
            ),
            Self::NoCutAtTime => out.write_str(
                "the restore may lack whole topics of that time, and has the settings and group offsets of another: \
                 the backup has no consistent cut from shortly before it",
            ),
            Self::UncatalogedTopic(id) => write!(
                out,
                "topic {id} is missing: it has records, but the catalog that names it was lost or never written; \
                 `tidemark consume {id} --from URL` reads them"
            ),
            Self::ExpiredTopics(count) => write!(
                out,
                "the restore lacks whole topics: {count} of them were deleted longer ago than `bucket_keep_deleted`"
            ),
            Self::Topic { name, lack } => write!(out, "topic {} {lack}", quote(name)),
            Self::Partition { name, loss } => loss.describe(name, out),
            Self::Internal { state: Internal::Groups, lack } => {
                write!(out, "some groups may lack their offsets or queue progress, or have older ones: their log {lack}")
            }
            Self::Internal { state: Internal::Schemas, lack } => write!(out, "schemas may be missing: their log {lack}"),
            Self::Overtaken { group, partition, offset } => write!(
                out,
                "group {} may have skipped records of {partition}: it has passed its saved offset {offset} without \
                 being given it; stop the group, and move it back with `tidemark group seek`",
                quote(group)
            ),
            Self::Refused { consequence, why } => write!(out, "{consequence}: {why}"),
        }
    }
}

impl fmt::Display for Lack {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = |span: &Option<Duration>| match span {
            Some(span) => format!("may lack the records of the last {span:?} before that time"),
            None => "may lack any of the records from before that time".to_owned(),
        };
        match self {
            Self::NotCopied => out.write_str("had `copy_to_bucket=false`, so the backup lacks some or all of its records"),
            Self::FirstUpload => out.write_str("may lack any of its records: its first upload was not complete"),
            Self::NotClosed => out.write_str(
                "may lack its last records: its upload failed when it was deleted, or an earlier release deleted it",
            ),
            Self::RestoredLater => out.write_str(
                "may lack records and group offsets of that time: it was restored later, and its history begins there; \
                 restore from the backup that it came from, with that cluster's id or that topic's id",
            ),
            Self::Undated => out.write_str(
                "may lack records of that time, or have later ones and transactions that were still open: they were \
                 written before their backup began, so only the producers' timestamps date them; check its last records",
            ),
            Self::Uncopied(span) => write!(out, "{}: the backup had not caught up, or the cluster was down", records(span)),
            Self::LeftOut(span) => write!(
                out,
                "{}: a transaction was open, or the backup cannot tell them from later ones; restore a later time to get them",
                records(span)
            ),
            Self::AheadOfCut => out.write_str(
                "has compacted or transactional records from after the cut, so an application such as Kafka Connect or \
                 Kafka Streams can skip input or count it twice; choose `--consistent` or `--latest`",
            ),
            Self::OldCut => out.write_str("has no consistent cut from shortly before that time"),
            Self::History => out.write_str("has no history from that far back; see `bucket_keep_deleted`"),
            Self::OldestDeleted => out.write_str("has lost its oldest records to a trim, or to the retention of an earlier release"),
            Self::Damage(why) => write!(out, "is damaged: {why}"),
        }
    }
}

impl Loss {
    fn describe(&self, name: &str, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let range =
            |offsets: &Range<Offset>| format!("offsets {} to {}", offsets.start, offsets.end - 1);
        match self {
            Self::Manifest(Some(end), why) => {
                write!(out, "{name} ends at offset {end}, as in an older manifest: {why}")
            }
            Self::Manifest(None, why) => write!(out, "{name} is empty: {why}"),
            Self::History => write!(
                out,
                "{name} lacks what was deleted or compacted soon after that time: the backup's history does not reach \
                 that far; see `bucket_keep_deleted`"
            ),
            Self::Transactions(why) => write!(out, "{name} may end within a transaction: {why}"),
            Self::Tail(offsets, why) => write!(out, "{name} lacks {}: {why}", range(offsets)),
            Self::Unreadable(offsets, why) => {
                write!(out, "{} of {name} cannot be read: {why}", range(offsets))
            }
            Self::Gap(offsets) => write!(
                out,
                "{name} lacks {}: they were deleted before they were copied",
                range(offsets)
            ),
        }
    }
}

#[cfg(test)]
mod tests;
