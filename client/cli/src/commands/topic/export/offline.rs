//! `tidemark topic export --data-dir`: export from the files of a stopped broker.
//!
//! It salvages what it can: a problem with one partition or batch becomes a warning, and the export
//! continues.

use std::{io, path::Path, time::Instant};

use tidemark_protocol::{PartitionIndex, is_internal_topic, messages::TopicSettings};
use tidemark_storage::{DiskError, OpenError, StoppedDataDir, StoppedLog, StoredTopic};

use super::{ExportArgs, OpenExport, conclude};
use crate::{
    commands::topic::transfer::{
        Item, Omission, Portion, Transferred,
        archive::Title,
        stored::{Omitted, read_committed},
    },
    exit::{CliError, Exit},
    format::{output, progress::Progress, quantity},
    session::{self, Session},
};

/// Most topics, partitions or offset ranges that one message lists.
const LISTED_MAX: usize = 50;

pub(super) fn run(session: &Session, args: &ExportArgs, root: &Path) -> Result<Exit, CliError> {
    let began = Instant::now();
    let dir = StoppedDataDir::open(root).map_err(|error| unopened(root, &error))?;
    let topic = dir.topic(&args.topic).map_err(|error| CliError::error(error.to_string()))?;
    let topic = topic.ok_or_else(|| unknown_topic(&dir, &args.topic, root))?;
    let count = partition_count(&topic, args.partitions)?;
    let mut warnings = Vec::new();
    let logs = open_logs(&dir, &topic, count, &mut warnings);

    let offsets = logs.iter().map(|log| log.as_ref().map_or(0..0, StoppedLog::offsets));
    let partitions: Vec<_> = offsets.map(|offsets| (offsets.start, offsets.end)).collect();
    let identity = dir.identity();
    let origin = format!("{}/{}/{}", identity.cluster_id, topic.id, identity.node_id);
    let id = format!("{origin}@{}", session::now_ms());
    let title = Title::new(&topic.name, id, TopicSettings::new(), partitions.clone());
    let export = OpenExport::open(args, title, &origin)?;
    if export.title.partitions != partitions {
        let file = args.file.display();
        let message =
            format!("{file} was started before the records in the data directory changed");
        return Err(CliError::new(Exit::Conflict, message)
            .with_hint("choose another file, or delete that one first"));
    }
    let mut report = export.empty_report(args);
    write(export, logs, &mut report, warnings).map_err(|error| args.interrupted(&error))?;
    report.end(began);

    output::note(
        "note: if the topic was replicated, the last records of a partition may be uncommitted, \
         and an out-of-sync replica lacks the newest ones",
    );
    output::note(
        "note: the export has no topic settings or schemas; pass the settings to `topic import` with --set",
    );
    if args.partitions.is_none() {
        output::note(format_args!(
            "note: assuming that the topic has {}; if it has more, this broker did not hold them \
             (see --partitions)",
            quantity::counted(count.into(), "partition")
        ));
    }
    conclude(session, args, &report)?;
    Ok(report.verdict())
}

fn unopened(root: &Path, error: &OpenError) -> CliError {
    match error {
        OpenError::Locked { .. } => CliError::new(Exit::Conflict, error.to_string())
            .with_hint("stop the broker, or export from the running cluster without --data-dir"),
        OpenError::Disk(DiskError::NotFound { .. }) => {
            let message = format!("{} is not a Tidemark data directory: {error}", root.display());
            CliError::new(Exit::NotFound, message)
                .with_hint("pass the broker's `data_dir`, which contains `format` and `topics/`")
        }
        OpenError::NewerFormat { .. } => CliError::error(error.to_string())
            .with_hint("use the `tidemark` of the release that wrote the directory"),
        _ => CliError::error(error.to_string()),
    }
}

fn unknown_topic(dir: &StoppedDataDir, name: &str, root: &Path) -> CliError {
    let mut names = dir.topic_names().unwrap_or_default();
    names.retain(|other| other != name && !is_internal_topic(other));
    let hint = if names.is_empty() {
        "it has no records of any other topic either".to_owned()
    } else {
        format!("it has these topics: {}", listed(&names))
    };
    let message = format!("{} has no records of topic `{name}`", root.display());
    CliError::new(Exit::NotFound, message).with_hint(hint)
}

fn partition_count(topic: &StoredTopic, given: Option<u32>) -> Result<u32, CliError> {
    let last = topic.partitions.last().copied().unwrap_or(0);
    match given {
        Some(count) if count <= last => Err(CliError::usage(format!(
            "--partitions {count} is too low: the data directory has partition {last}"
        ))),
        _ => Ok(given.unwrap_or(last + 1)),
    }
}

/// Recovers the log of each partition. `None`: it is not there, or cannot be opened.
fn open_logs(
    dir: &StoppedDataDir,
    topic: &StoredTopic,
    count: u32,
    warnings: &mut Vec<String>,
) -> Vec<Option<StoppedLog>> {
    let absent = (0..count).filter(|partition| !topic.partitions.contains(partition));
    let absent: Vec<_> = absent.map(|partition| partition.to_string()).collect();
    if !absent.is_empty() {
        warnings.push(format!(
            "broker {} did not hold these partitions, so they are empty in the export: {}",
            dir.identity().node_id,
            listed(&absent)
        ));
    }
    if dir.is_journal_corrupt() {
        warnings.push("the journal is corrupt, so partitions may lack their last records".into());
    }
    let open = |partition| {
        topic.partitions.get(&partition)?;
        let unopened = |error: &OpenError| {
            warnings.push(format!("partition {partition} is empty in the export: {error}"));
        };
        dir.log(topic, partition).inspect_err(unopened).ok()
    };
    (0..count).map(open).collect()
}

/// A resumed run also reads what the file has already, so that its warnings are complete.
fn write(
    mut export: OpenExport,
    logs: Vec<Option<StoppedLog>>,
    report: &mut Transferred,
    mut warnings: Vec<String>,
) -> io::Result<()> {
    let total = export.title.partitions.iter().map(|(start, end)| end - start).sum();
    let mut progress = Progress::new(Some(total));
    for (partition, log) in (0..).zip(logs) {
        let Some(log) = log else { continue };
        let position = export.positions[partition as usize];
        let omitted = read_committed(&log, |batch| {
            if batch.header.next_offset() > position {
                let from = batch.header.base_offset.max(position);
                export.add(&Item::Portion(Portion { partition, from, batch }), report)?;
                progress.update(report.records, report.records, report.bytes);
            }
            Ok::<_, io::Error>(())
        })?;
        warnings.extend(losses(partition, &log, &omitted));
    }
    for warning in warnings {
        export.add(&Item::Omission(Omission::Unsalvaged(warning)), report)?;
    }
    export.writer.end().map(drop)
}

fn losses(partition: PartitionIndex, log: &StoppedLog, omitted: &Omitted) -> Vec<String> {
    let mut losses = Vec::new();
    if !omitted.corrupt.is_empty() {
        let ranges = omitted.corrupt.iter().map(|it| format!("{} to {}", it.start, it.end - 1));
        losses.push(format!("corrupt offsets {}", listed(&ranges.collect::<Vec<_>>())));
    }
    if let Some((offset, why)) = &omitted.unreadable {
        losses.push(format!("everything from offset {offset} on: {why}"));
    }
    if omitted.undecided_records > 0 {
        let records = quantity::counted(omitted.undecided_records, "record");
        losses.push(format!("{records} of transactions whose commit or abort is not in this log"));
    }
    let recovery = log.recovery();
    if recovery.torn_bytes > 0 || recovery.segments_removed > 0 {
        let end = log.offsets().end;
        losses.push(format!("a torn write at offset {end}, which was not known to be durable"));
    }
    if log.is_incomplete() {
        let end = log.offsets().end;
        losses.push(format!(
            "any records from offset {end} on: the checkpoint, the journal or a state file was \
             damaged, so the true end of the log is unknown"
        ));
    }
    losses.iter().map(|loss| format!("partition {partition}: left out {loss}")).collect()
}

fn listed(items: &[String]) -> String {
    let shown = items[..items.len().min(LISTED_MAX)].join(", ");
    match items.len().saturating_sub(LISTED_MAX) {
        0 => shown,
        more => format!("{shown} and {} more", quantity::count(more as u64)),
    }
}
