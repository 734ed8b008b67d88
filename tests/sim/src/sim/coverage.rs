//! Coverage marks: the rare situations that a long run must reach. Without them, a change of the
//! product or of the faults could leave an oracle with nothing to check, and every seed would pass.
//!
//! A mark is the name of a count in [`Figures`]: of a fault, a check, or something that happened.

use super::{
    figures::Figures,
    run::{Options, RunKind},
};
use crate::oracle::{Observed, ReplicaState};

/// The marks of runs with one cluster.
const CLUSTER: &[&str] = &[
    // Replication and elections.
    "commits while a replica joins",
    "elections of eligible replicas",
    "elections of last leaders",
    "ISR changes overtaken",
    "leader killed after a trim",
    "leaders below their minimum ISR",
    "leaders that missed an epoch",
    "leaders with inherited uncommitted records",
    "messages corrupted",
    "messages overtaken by a new connection",
    "partitions created while replicas are down",
    "started over",
    "started over behind removals",
    "truncations of flushed records",
    "unclean election",
    "wiped on joining",
    // Disks and recovery.
    "crash images",
    "crash midway",
    "journals replayed",
    "kill images",
    "operations refused by a full disk",
    "pages torn",
    "records lost in a restart",
    "renames, deletions or syncs refused",
    "syncs failed",
    // Damage and repair.
    "a segment was repaired",
    "batches corrupted before a trim",
    "bits flipped in markers",
    "bits flipped outside a CRC",
    "blackouts with a node that stays away",
    "checkpoints of last copies lost",
    "corrupt journals found",
    "corruption found by compaction",
    "corruption found by the scrubber",
    "deleted batches corrupted",
    "health of damaged brokers",
    "last copies trimmed",
    "leaders corrupted under their page cache",
    "lost write",
    "old snapshot",
    "others killed after a rollback",
    "reads past corruption",
    "several replicas corrupted",
    "truncations of damaged replicas",
    "volume missing",
    // The controllers.
    "balancer moves",
    "controllers fenced after a recovery",
    "failovers with preferred racks",
    "feature level raised",
    "lost quorum",
    "recoveries from outdated metadata",
    "voters replaced",
    "wiped while the others lag",
    // Groups, transactions and schemas.
    "commits in a former generation",
    "copies compared",
    "first batches pipelined",
    "heartbeats of Streams members overtaken",
    "joins of members overtaken",
    "leader killed before removals",
    "logs with removed markers",
    "outdated reports that match an assignment",
    "registry's coordinator cut off",
    "served transactions",
    // The bucket.
    "backups after a forced recovery",
    "buckets without garbage",
    "consistent cuts during a commit",
    "consistent restores",
    "retained cuts",
    "nodes with another store",
    "offloaded producers",
    "offloads before a lost quorum",
    "reads from the bucket",
    "recoveries without the store",
    "restored group offsets",
    "schemas registered after a restore",
    "syncs after the loss of an object",
    "syncs without downloads",
    "group logs after a sync",
    "topics that an earlier catalog lacks",
    "topics that outlive their source",
];

const MIRROR: &[&str] = &[
    "changes copied past an outdated broker",
    "consumers that survived a promotion",
    "consumers that were ahead of a promotion",
    "copies stopped",
    "fail-backs",
    "forced promotions",
    "key purged at the source",
    "mirrored ACLs",
    "mirrored schemas",
    "planned promotions",
    "producers that survived a promotion",
    "source broker cut off",
    "source metadata withheld",
    "source truncated below offloaded records",
    "source re-created",
    "source trimmed",
    "source truncated",
];

const QUEUES: &[&str] = &[
    "dead letters",
    "dead-letter topic deleted",
    "kept records",
    "queue leader deposed",
    "queue reset",
    "queue trimmed",
    "redriven letters",
    "responses to queue writes lost",
    "skips",
];

const LASTING: &[&str] = &[
    "all disks hung",
    "hung disk",
    "isolated node",
    "one-way cut",
    "partial cut",
    "verdicts during an outage",
    "very slow disk",
    "wrong clock",
];

const PLANNED: &[&str] = &[
    "cancelled move",
    "drain",
    "leader racks",
    "move",
    "planned restart",
    "requested handovers",
    "steps of large flushes",
];

/// The marks of this kind of run that have not occurred.
pub fn missing(options: &Options, figures: &Figures) -> Vec<&'static str> {
    let marks = match options.kind {
        RunKind::Random => CLUSTER,
        RunKind::Mirror => MIRROR,
        RunKind::Queues => QUEUES,
        RunKind::Lasting => LASTING,
        RunKind::Planned => PLANNED,
    };
    let counts = [&figures.faults, &figures.happened, &figures.checks];
    marks.iter().copied().filter(|mark| counts.iter().all(|it| !it.contains_key(mark))).collect()
}

/// Counts the rare situations that a step has put a replica in.
pub(super) fn note_replica(before: &ReplicaState, seen: &Observed, figures: &mut Figures) {
    let mut note = |what, has_happened: bool| figures.happened_times(what, has_happened.into());
    if !before.is_running {
        return note("records lost in a restart", seen.log_end_offset < before.end());
    }
    note("truncations of flushed records", seen.log_end_offset < before.flushed);
    let Some(led) = &seen.led else { return };
    let Some(led_before) = &before.led else {
        let has_uncommitted = seen.high_watermark < before.end();
        return note("leaders with inherited uncommitted records", has_uncommitted);
    };
    note("leaders that missed an epoch", led.epoch > led_before.epoch + 1);
    let has_shrunk = led.isr.len() < led_before.isr.len();
    note("leaders below their minimum ISR", has_shrunk && led.isr.len() < led.min_insync_replicas);
    let has_committed = seen.high_watermark > before.high_watermark;
    note("commits while a replica joins", has_committed && seen.joiner().is_some());
}

#[cfg(test)]
mod tests {
    use tidemark_tidy::repository::{read, tracked_in};

    use super::*;

    #[test]
    fn a_mark_is_missing_until_it_is_counted() {
        let (options, mut figures) =
            (Options { kind: RunKind::Queues, ..Options::default() }, Figures::default());
        figures.happened_times("skips", 0);
        assert_eq!(missing(&options, &figures), QUEUES);
        figures.happened("skips");
        assert_eq!(missing(&options, &figures).len(), QUEUES.len() - 1);
    }

    /// Otherwise only the next long run would notice that a count was renamed.
    #[test]
    fn every_mark_is_counted_somewhere() {
        let files = ["tests/sim/src/", "broker/"].map(|folder| tracked_in(folder, ".rs"));
        let source: String = files.iter().flatten().map(|path| read(path)).collect();
        for mark in [CLUSTER, MIRROR, QUEUES].concat() {
            let uses = source.matches(&format!("\"{mark}\"")).count();
            assert!(uses > 1, "nothing counts the mark `{mark}`");
        }
    }
}
