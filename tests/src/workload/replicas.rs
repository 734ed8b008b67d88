//! Reads the logs of paused or stopped nodes directly from their segment files, as any external
//! tool could: the files contain only consecutive batches.

use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use bytes::Bytes;
use tidemark_client::OffsetSpec;
use tidemark_protocol::{NodeId, Offset, batch::batches};

use crate::{
    cluster::{Cluster, view},
    history::{Partition, Read, ReplicaLog},
};

const WRITTEN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Pauses every node, reads the logs of all in-sync replicas of a topic, and kills the nodes. Call
/// it after all producers have stopped.
pub fn collect(cluster: &mut Cluster, topic: &str) -> Result<Vec<ReplicaLog>> {
    let metadata = cluster.metadata()?;
    let partitions = &view::find(&metadata, topic).context("no such topic")?.partitions;
    for (index, known) in (0..).zip(partitions) {
        await_written(cluster, &Partition::new(topic, index), &known.isr)?;
    }
    for id in cluster.ids() {
        cluster.pause(id)?;
    }
    let mut logs = Vec::new();
    for (index, known) in (0..).zip(partitions) {
        let partition = Partition::new(topic, index);
        for node in &known.isr {
            let log = read(*node, &cluster.files(*node)?, &partition, true);
            let log = log.with_context(|| format!("{partition} on node {node}"))?;
            logs.push(log.with_context(|| format!("no log of {partition} on node {node}"))?);
        }
    }
    for id in cluster.ids() {
        cluster.kill(id)?;
    }
    Ok(logs)
}

/// Waits until the segments of these replicas have the committed records, the newest of which are in
/// write caches for a few seconds. What is still missing at the deadline is for the checker to report.
fn await_written(cluster: &Cluster, partition: &Partition, nodes: &[NodeId]) -> Result<()> {
    let latest = [(&*partition.topic, partition.index, OffsetSpec::Latest)];
    let end =
        cluster.ask(async |admin| Ok(admin.list_offsets(&latest).await?.remove(0)?.offset))?;
    let deadline = Instant::now() + WRITTEN_TIMEOUT;
    for node in nodes {
        let files = cluster.files(*node)?;
        // A read can fail because it meets a write in progress.
        let is_written =
            || matches!(read(*node, &files, partition, true), Ok(Some(log)) if log.end >= end);
        while !is_written() && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

/// Reads the log of one partition from a node's data directory. Returns `None` if the node has no
/// such log.
pub fn read(
    node: NodeId,
    data_dir: &Path,
    partition: &Partition,
    complete: bool,
) -> Result<Option<ReplicaLog>> {
    let dir = data_dir.join("topics").join(&*partition.topic).join(partition.index.to_string());
    let Ok(entries) = fs::read_dir(&dir) else { return Ok(None) };
    let mut segments = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            segments.push(path);
        }
    }
    // Segments are named by their zero-padded first offset, so the names sort in offset order.
    segments.sort();
    let mut log = ReplicaLog {
        node,
        partition: partition.clone(),
        start: first_offset(segments.first().map(AsRef::as_ref))?,
        end: 0,
        records: Vec::new(),
        complete,
    };
    log.end = log.start;
    for segment in segments {
        let added = add_segment(&mut log, fs::read(&segment)?);
        added.with_context(|| segment.display().to_string())?;
    }
    Ok(Some(log))
}

fn first_offset(segment: Option<&Path>) -> Result<Offset> {
    let Some(name) = segment.and_then(Path::file_stem) else { return Ok(0) };
    name.to_str().and_then(|name| name.parse().ok()).context("a segment is named by an offset")
}

/// Adds the records of a segment to `log`. The preallocated space after the last batch contains
/// zeros.
fn add_segment(log: &mut ReplicaLog, bytes: Vec<u8>) -> Result<()> {
    let used = bytes.len() - bytes.iter().rev().take_while(|byte| **byte == 0).count();
    // The zeros are not cut off before parsing, because the last batch itself may end in zeros.
    let mut all = batches(Bytes::from(bytes));
    let mut read_bytes = 0;
    while read_bytes < used {
        let batch = all.next().context("the segment has bytes that are not a batch")??;
        batch.verify_crc()?;
        read_bytes += batch.header.batch_bytes;
        let epoch = batch.header.leader_epoch;
        for record in batch.records()? {
            let text = std::str::from_utf8(record.value.as_deref().unwrap_or_default())?;
            let value = text.trim().parse().with_context(|| format!("not a value: {text:?}"))?;
            log.records.push(Read { offset: record.offset, value, epoch });
            log.end = record.offset + 1;
        }
    }
    Ok(())
}
