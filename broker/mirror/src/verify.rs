//! Compares a mirrored partition with its source, one part at a time.

use std::{ops::Range, sync::Arc, time::Duration};

use tidemark_mirror_core::{
    compare::{self, Comparison},
    kafka::{self, Limit, code},
    parse,
};
use tidemark_partitions::view::PartitionView;
use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    batch::Batch,
    messages::{VerifyMirrorRequest, VerifyMirrorResponse},
};
use tokio::time::Instant;

use crate::{
    Mirrors,
    client::{Client, Origin, source_of, wanted},
    connection::error_name,
    fetch, lock,
    log::{self, PART_BYTES},
    source_failure,
};

/// As many as the CLI compares at a time. Each knows for how long the source's quota holds it back.
const SPARE_CLIENTS_MAX: usize = 8;
/// How far ahead of the source's trims a part is read, as a multiple of what they deleted during the last attempt.
const LEAD_FACTOR: u64 = 2;

pub(crate) async fn verify(
    mirrors: &Mirrors,
    request: VerifyMirrorRequest,
) -> Result<VerifyMirrorResponse, Failure> {
    // While the source throttles, a response without progress keeps the request from timing out.
    let deadline = Instant::now() + Duration::from_millis((request.timeout_ms / 2).into());
    let view = mirrors.node.find_partition(request.partition)?;
    view.leader_epoch(None)?;
    let image = mirrors.node.image();
    let is_halted = image.halted(request.partition).is_some();
    if !is_halted && image.findings(request.partition).has_unchecked_keys() {
        let message = "it may have keys that the source has deleted; wait until the mirror has \
                       compared them";
        return Err(Failure::new(ErrorCode::NotReady, message));
    }
    let mut sides = Sides::open(mirrors, view).await?;
    let mut response = Box::pin(verify_part(&mut sides, request.from, is_halted, deadline)).await?;
    sides.close();
    // A halted copy may have equal records, and still keys that the source has deleted.
    if response.next >= response.end && mirrors.node.image().halted(request.partition).is_some() {
        response.difference.get_or_insert(response.end);
    }
    Ok(response)
}

async fn verify_part(
    sides: &mut Sides<'_>,
    from: Offset,
    is_halted: bool,
    deadline: Instant,
) -> Result<VerifyMirrorResponse, Failure> {
    let mut response = VerifyMirrorResponse::default();
    (response.next, response.end) = (from, sides.view.latest_offset()?);
    // Read before the source's log start, so that a trim in between does not look like lost records.
    let local_start = sides.view.known_log_start_offset()?;
    let Some(start) = sides.source_limit(Limit::Start, deadline).await? else {
        return Ok(response);
    };
    response.next = from.max(start);
    if response.next < local_start.min(response.end) {
        response.difference = Some(response.next);
    }
    if response.next >= response.end || response.difference.is_some() {
        return Ok(response);
    }
    if is_halted {
        // Otherwise a source that ends before the copy may only have a new leader.
        let Some(end) = sides.source_limit(Limit::HighWatermark, deadline).await? else {
            return Ok(response);
        };
        if end <= response.next {
            response.difference = Some(response.next);
            return Ok(response);
        }
    }
    compare_despite_trims(sides, response, local_start, deadline).await
}

/// Compares the first part that the source still has at or after `response.next`.
///
/// A source that is trimmed more often than once per round trip never serves its log start. So a part ahead of
/// the trims is compared instead. That part counts only once the log start has reached it, because no record that
/// the source keeps may be skipped.
async fn compare_despite_trims(
    sides: &mut Sides<'_>,
    mut response: VerifyMirrorResponse,
    local_start: Offset,
    deadline: Instant,
) -> Result<VerifyMirrorResponse, Failure> {
    let mut ahead: Option<Compared> = None;
    let compared = loop {
        let failure = match sides.read(response.next, deadline).await? {
            Reading::Part(part) => break sides.compare_from(response.next, part).await?,
            Reading::Throttled => return Ok(response),
            Reading::OutOfRange(failure) => failure,
        };
        let Some(start) = sides.source_limit(Limit::Start, deadline).await? else {
            return Ok(response);
        };
        if start <= response.next {
            // If only the copy has deleted these records, the next request reports that as a difference.
            let is_copy_trimmed = sides.view.log_start_offset() > local_start;
            return if is_copy_trimmed { Ok(response) } else { Err(failure) };
        }
        let lead = (start - response.next).saturating_mul(LEAD_FACTOR);
        response.next = start;
        if let Some(reached) = ahead.take_if(|part| part.offsets.start <= start) {
            break reached;
        }
        if start >= response.end {
            return Ok(response);
        }
        let from = start.saturating_add(lead).min(response.end - 1);
        if ahead.is_none()
            && let Reading::Part(part) = sides.read(from, deadline).await?
        {
            ahead = Some(sides.compare_from(from, part).await?);
        }
    };
    response.next = response.next.max(compared.offsets.end);
    response.difference = compared.difference;
    response.equal_records = compared.equal_records;
    Ok(response)
}

/// The verdict on one part.
struct Compared {
    offsets: Range<Offset>,
    difference: Option<Offset>,
    equal_records: u64,
}

/// The outcome of [`Sides::read`].
pub(super) enum Reading {
    Part(Part),
    /// The source has throttled until the deadline.
    Throttled,
    /// One side lacks the offset, which a trim may have deleted a moment ago.
    OutOfRange(Failure),
}

/// A mirrored partition and its source.
pub(super) struct Sides<'a> {
    pub(super) mirrors: &'a Mirrors,
    pub(super) view: Arc<PartitionView>,
    mirror: String,
    client: Client,
    leader: i32,
    wanted: kafka::Wanted,
    is_compacted: bool,
}

/// The batches of both sides from one offset on.
pub(super) struct Part {
    pub(super) ours: Vec<Batch>,
    pub(super) theirs: Vec<Batch>,
    /// Both have all their batches that begin before this offset.
    pub(super) end: Offset,
    /// The source's high watermark.
    pub(super) source_end: Offset,
}

impl<'a> Sides<'a> {
    pub(super) async fn open(
        mirrors: &'a Mirrors,
        view: Arc<PartitionView>,
    ) -> Result<Self, Failure> {
        let (image, id) = (mirrors.node.image(), view.id.topic_id);
        let not_mirrored =
            || Failure::new(ErrorCode::InvalidRequest, format!("{} is not mirrored", view.name()));
        let (topic, state) =
            image.topic_by_id(id).zip(image.mirrored(id)).ok_or_else(not_mirrored)?;
        let (mirror, origin) =
            (state.mirror.clone(), Origin::of(image.require_mirror(&state.mirror)?));
        let find = |client: &Client| {
            let source = source_of(&client.cluster, topic, state)?;
            wanted(&topic.name, source, view.id.partition, |_| 0)
        };
        let spare = lock(&mirrors.state(&mirror).spare_clients).pop();
        let spare = spare.filter(|client| client.origin == origin);
        let mut client = spare.unwrap_or_else(|| mirrors.client(&mirror, origin));
        if find(&client).is_none() {
            client.refresh().await.map_err(source_failure)?;
        }
        let gone = || source_failure(format!("the source has deleted or replaced {}", view.name()));
        let (leader, wanted) = find(&client).ok_or_else(gone)?;
        let is_compacted = topic.config.cleanup_policy.compact;
        Ok(Self { mirrors, view, mirror, client, leader, wanted, is_compacted })
    }

    /// Keeps the client for the next comparison. After a failure, that gets one with new metadata.
    pub(super) fn close(self) {
        let state = self.mirrors.state(&self.mirror);
        let mut spare = lock(&state.spare_clients);
        if spare.len() < SPARE_CLIENTS_MAX {
            spare.push(self.client);
        }
    }

    /// `None`: the source has throttled until the deadline.
    pub(super) async fn source_limit(
        &mut self,
        limit: Limit,
        deadline: Instant,
    ) -> Result<Option<Offset>, Failure> {
        if !fetch::await_quota(self.client.pause(self.leader), deadline).await {
            return Ok(None);
        }
        let asked = [((), self.leader, self.wanted.clone())];
        let mut limits = self.client.limits(&asked, limit).await.map_err(source_failure)?;
        limits.remove(&()).transpose().map_err(source_failure)
    }

    /// Reads from an offset below the copy's high watermark.
    pub(super) async fn read(
        &mut self,
        from: Offset,
        deadline: Instant,
    ) -> Result<Reading, Failure> {
        self.wanted.offset = from;
        let fetched = fetch::one(&mut self.client, self.leader, &self.wanted, PART_BYTES, deadline);
        let refusal = |error| source_failure(format!("the source returned {}", error_name(error)));
        let fetched = match fetched.await.map_err(source_failure)? {
            None => return Ok(Reading::Throttled),
            Some(Ok(fetched)) => fetched,
            Some(Err(error @ code::OFFSET_OUT_OF_RANGE)) => {
                return Ok(Reading::OutOfRange(refusal(error)));
            }
            Some(Err(error)) => return Err(refusal(error)),
        };
        let theirs = fetch::converted(&self.mirrors.node, fetched.records, from).await;
        let theirs = theirs.map_err(source_failure)?.and_then(|records| parse(records, from));
        let theirs = theirs.map_err(|halt| source_failure(halt.to_string()))?;
        let ours = match log::read(&self.mirrors.node, &self.view, from).await {
            Err(failure) if failure.code == ErrorCode::OffsetOutOfRange => {
                return Ok(Reading::OutOfRange(failure));
            }
            ours => ours?,
        };
        let next_of = |all: &[Batch]| all.last().map(|batch| batch.header.next_offset());
        let end = next_of(&ours).zip(next_of(&theirs)).map(|(ours, theirs)| ours.min(theirs));
        let empty = || source_failure(format!("the source has no records at offset {from}"));
        let end = end.ok_or_else(empty)?.max(from + 1);
        Ok(Reading::Part(Part { ours, theirs, end, source_end: fetched.high_watermark }))
    }

    /// Judges a part that was read from this offset.
    async fn compare_from(&mut self, from: Offset, part: Part) -> Result<Compared, Failure> {
        // The first batch may begin below the log start.
        let first = part.ours.first().map(|it| it.header).filter(|it| it.record_count > 0);
        let trimmed = first.map_or(0, |it| from.saturating_sub(it.base_offset));
        let offsets = from..part.end;
        let comparison = self.compare(part).await?;
        // Each side compacts on its own schedule.
        let one_sided = comparison.one_sided.filter(|_| !self.is_compacted);
        let difference = comparison.different.into_iter().chain(one_sided).min();
        Ok(Compared {
            offsets,
            difference,
            equal_records: comparison.equal.saturating_sub(trimmed),
        })
    }

    pub(super) async fn compare(&mut self, part: Part) -> Result<Comparison, Failure> {
        let (node, Part { ours, theirs, end, .. }) = (&self.mirrors.node, part);
        let comparing = move || {
            theirs.iter().chain(&ours).try_for_each(Batch::verify_crc)?;
            compare::batches(&ours, &theirs, 0..end)
        };
        node.memory.decompress(&node.tasks, comparing).await?.map_err(|error| {
            Failure::new(ErrorCode::CorruptData, format!("{}: {error}", self.view.name()))
        })
    }
}
