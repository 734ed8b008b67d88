//! Searches the audit topic, and reports every reason why the result may be incomplete.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use tidemark_controller::{Image, names::quote};
use tidemark_partitions::{
    reads::{self, Read, Wanted},
    view::PartitionView,
};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId, Offset, TimestampMs,
    batch::{BatchError, batches},
    messages::{
        AuditCall, AuditEvent, AuditQuery, AuditStoreRequest, DescribeQuorumRequest, Isolation,
        Operation, SearchAuditRequest, SearchAuditResponse,
    },
};
use tidemark_security::{
    access::CLUSTER,
    audit::{Action, format},
};

use super::{cluster::CLUSTER_NAME, store, writer};
use crate::{Guarded, broker::Broker, cluster::quorum::describe_quorum_anywhere, list_offsets};

/// Bytes of the log that are read at once.
const READ_BYTES: usize = 512 << 10;
/// Most reads for one page. A page also ends with the first read that has a match.
const READS_MAX: usize = 16;
/// Most gaps that a page lists.
const GAPS_MAX: usize = 100;
const PATTERN_BYTES_MAX: usize = 2_048;
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn search(
    broker: Guarded,
    request: SearchAuditRequest,
) -> Result<SearchAuditResponse, Failure> {
    broker.require_current()?;
    broker.attempting(Action::AuditSearch, CLUSTER_NAME).require(Operation::Alter, CLUSTER)?;
    check(&request.query)?;
    let (stored_end, gaps) =
        if request.from.is_none() { flush_all(&broker).await } else { (0, Vec::new()) };
    let image = broker.image();
    let mut page = SearchAuditResponse::default();
    if stored_end > 0 || store::partition(&image).is_some() {
        let read = AuditCall::Read { request, stored_end };
        page = Box::pin(store::ask_leader(&broker, read)).await?.page;
    } else if was_upgraded(&image) {
        page.gaps.push(BEFORE_UPGRADE.to_owned());
    }
    page.gaps.extend(gaps);
    Ok(page)
}

const BEFORE_UPGRADE: &str =
    "events from before the cluster reached feature level 4 are only in the logs of the nodes";
const DELETED_MEANWHILE: &str = "retention has deleted events during the search";

/// Whether the cluster has run without an audit topic.
fn was_upgraded(image: &Image) -> bool {
    image.founding_level().is_none()
}

/// Refuses a misspelled action, which would look like one that has never happened.
fn check(query: &AuditQuery) -> Result<(), Failure> {
    let invalid = |message: String| Err(Failure::new(ErrorCode::InvalidRequest, message));
    let mut patterns = [&query.user, &query.action, &query.resource].into_iter().flatten();
    if patterns.any(|pattern| pattern.len() > PATTERN_BYTES_MAX) {
        return invalid(format!("a pattern can have at most {PATTERN_BYTES_MAX} bytes"));
    }
    if Action::names().any(|name| query.matches_action(&name)) {
        return Ok(());
    }
    let kinds = Action::names().map(|name| name.split('.').next().unwrap_or_default().to_owned());
    let kinds: Vec<_> = kinds.collect::<BTreeSet<_>>().into_iter().collect();
    invalid(format!(
        "no action matches {}; use one such as topic.delete, or one of these kinds: {}",
        quote(query.action.as_deref().unwrap_or_default()),
        kinds.join(", ")
    ))
}

/// Has all nodes store their pending events. Returns the offset below which these are, and the gaps
/// of the nodes that have not done so.
async fn flush_all(broker: &Guarded) -> (Offset, Vec<String>) {
    let image = broker.image();
    let mut nodes: BTreeSet<NodeId> = image.brokers().map(|known| known.id).collect();
    nodes.insert(broker.id);
    // The setting may still name a controller that has been removed.
    if broker.config.controllers.keys().any(|id| !nodes.contains(id)) {
        let quorum = describe_quorum_anywhere(broker.clone(), DescribeQuorumRequest::default());
        match tokio::time::timeout(QUORUM_TIMEOUT, Box::pin(quorum)).await {
            Ok(Ok(quorum)) => nodes.extend(quorum.members.iter().map(|member| member.id.node)),
            _ => nodes.extend(broker.config.controllers.keys()),
        }
    }
    let (request, wait) =
        (&AuditStoreRequest::new(AuditCall::Flush), writer::FLUSH_TIMEOUT + Duration::from_secs(1));
    let flushes = nodes.iter().copied().map(|node| async move {
        if node == broker.id {
            return writer::flush(broker).await;
        }
        let flushed = tokio::time::timeout(wait, broker.control.peers().call(node, request, wait));
        let silent = |_| Failure::new(ErrorCode::Timeout, "it does not respond");
        Ok(flushed.await.map_err(silent)??.stored_end)
    });
    let flushes: Vec<_> = flushes.collect();
    let (mut stored_end, mut gaps) = (0, Vec::new());
    for (node, outcome) in nodes.iter().zip(join_all(flushes).await) {
        match outcome {
            Ok(end) => stored_end = end.max(stored_end),
            Err(Failure { message, .. }) => {
                gaps.push(format!("the latest events of node {node} may be missing: {message}"));
            }
        }
    }
    (stored_end, gaps)
}

/// Reads one page on the topic's leader.
pub(super) async fn read_page(
    broker: &Broker,
    request: &SearchAuditRequest,
    stored_end: Offset,
) -> Result<SearchAuditResponse, Failure> {
    let view = store::view(broker)?;
    view.await_acknowledged().await;
    view.leader_epoch(None)?;
    let end = view.latest_offset()?;
    if end < stored_end.max(request.from.unwrap_or(0)) {
        let message = "the leader of the audit topic is changing; retry";
        return Err(Failure::new(ErrorCode::NotLeader, message));
    }
    let (mut page, now_ms) = (SearchAuditResponse::default(), broker.clock.wall_ms());
    let mut next = match request.from {
        Some(from) => from,
        None => loop {
            let log_start = view.log_start_offset();
            match find_start(broker, &view, request.query.since_ms, end, &mut page.gaps).await {
                Err(_) if view.log_start_offset() > log_start => {}
                // The scan reaches the corrupt events, and reports them.
                Err(failure) if failure.code == ErrorCode::CorruptData => break log_start,
                found => break found?,
            }
        },
    };
    for _ in 0..READS_MAX {
        if next >= end || !page.events.is_empty() {
            break;
        }
        let read = match read(broker, &view, next, READ_BYTES).await {
            Ok(read) => read,
            Err(_) if view.log_start_offset() > next => {
                page.gaps.push(DELETED_MEANWHILE.to_owned());
                next = view.log_start_offset();
                continue;
            }
            Err(failure) => {
                let ranges = view.reader.quarantined();
                let last = ranges.iter().find(|it| it.contains(&next)).ok_or(failure)?.end - 1;
                page.gaps.push(format!("the events at offsets {next} to {last} are corrupt"));
                next = last + 1;
                continue;
            }
        };
        let (bytes, query) = (read.bytes.bytes().clone(), request.query.clone());
        let scanning = broker.cold_reads.run(move || scan(bytes, next, &query, now_ms));
        let corrupt = |error: BatchError| Failure::new(ErrorCode::CorruptData, error.to_string());
        let found = scanning.await?.map_err(corrupt)?;
        page.events = found.events;
        page.gaps.extend(found.gaps);
        next = read.next_offset;
    }
    page.gaps.truncate(GAPS_MAX);
    page.next = (next < end).then_some(next);
    Ok(page)
}

async fn read(
    broker: &Broker,
    view: &Arc<PartitionView>,
    offset: Offset,
    max_bytes: usize,
) -> Result<Read, Failure> {
    let isolation = Isolation::ReadUncommitted;
    let wanted = Wanted { leader_epoch: None, offset, max_bytes, isolation };
    reads::read(&broker.cold_reads, view, wanted, &broker.metrics).await
}

/// The first offset of the period. Adds a gap if the topic does not cover all of it.
async fn find_start(
    broker: &Broker,
    view: &Arc<PartitionView>,
    since_ms: TimestampMs,
    end: Offset,
    gaps: &mut Vec<String>,
) -> Result<Offset, Failure> {
    let found = list_offsets::search(broker, view, since_ms, end).await?;
    let (image, log_start) = (broker.image(), view.log_start_offset());
    let start = found.map_or(end, |(offset, _)| offset);
    let mut epoch_before = None;
    if start > log_start {
        let before = read(broker, view, start - 1, 1).await?;
        epoch_before = before.bytes.batch_headers().next().map(|header| header.leader_epoch);
    } else if log_start > 0 || was_upgraded(&image) {
        let oldest = found.map_or("no event is stored".to_owned(), |(_, time_ms)| {
            format!("the oldest stored event is from {}", ago(time_ms, broker.clock.wall_ms()))
        });
        let why = if log_start > 0 { "retention has deleted older events" } else { BEFORE_UPGRADE };
        gaps.push(format!("{why}; {oldest}"));
    }
    if epoch_before < image.loss_epoch(view.id) {
        gaps.push("the audit topic may have lost events in an unclean leader election".to_owned());
    }
    Ok(start)
}

/// The matches and the gaps in some batches, from an offset on.
fn scan(
    bytes: Bytes,
    from: Offset,
    query: &AuditQuery,
    now_ms: TimestampMs,
) -> Result<SearchAuditResponse, BatchError> {
    let mut found = SearchAuditResponse::default();
    for batch in batches(bytes) {
        let batch = batch?;
        batch.verify_crc()?;
        if batch.header.is_control() {
            continue;
        }
        for record in batch.iter_records()? {
            let record = record?;
            if record.offset < from {
                continue;
            }
            let Some(event) = record.value.as_deref().and_then(format::decode) else {
                found.gaps.push("some events have a format that this node cannot read".to_owned());
                continue;
            };
            // Filters do not apply, because the missing events and their times are unknown.
            if event.action == AuditEvent::GAP && event.last_ms >= query.since_ms {
                found.gaps.push(describe_gap(&event, now_ms));
            }
            let is_hidden = query.action.is_none() && event.action == Action::AuditHeartbeat.name();
            if query.matches(&event) && !is_hidden {
                found.events.push(event);
            }
        }
    }
    Ok(found)
}

fn describe_gap(gap: &AuditEvent, now_ms: TimestampMs) -> String {
    let (node, when) = (gap.node, ago(gap.last_ms, now_ms));
    let count = if gap.count > 1 { format!(" of {} events", gap.count) } else { String::new() };
    let reason = gap.reason.as_deref().unwrap_or_default();
    format!("node {node} recorded a gap{count} {when}: {reason}")
}

fn ago(time_ms: TimestampMs, now_ms: TimestampMs) -> String {
    match now_ms.saturating_sub(time_ms).max(0) / 1_000 {
        seconds @ ..120 => format!("{seconds}s ago"),
        seconds @ 120..7_200 => format!("{}m ago", seconds / 60),
        seconds @ 7_200..172_800 => format!("{}h ago", seconds / 3_600),
        seconds => format!("{}d ago", seconds / 86_400),
    }
}
