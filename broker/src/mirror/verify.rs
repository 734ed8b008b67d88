//! Compares a mirrored partition with its source, one part at a time.

use std::sync::Arc;

use tidemark_mirror::{
    compare,
    kafka::{Fetch, Limit},
    parse,
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    batch::{Batch, batches},
    messages::{Isolation, VerifyMirrorRequest, VerifyMirrorResponse},
};

use super::{
    Mirrors,
    client::{Client, Origin, source_of, wanted},
    connection::error_name,
    lock, source_failure,
};
use crate::partitions::{
    reads::{self, Wanted},
    view::{PartitionView, Waiter},
};

const PART_BYTES: u32 = 4 << 20;

pub(crate) async fn verify(
    mirrors: &Mirrors,
    request: VerifyMirrorRequest,
) -> Result<VerifyMirrorResponse, Failure> {
    let (node, image) = (&mirrors.node, mirrors.node.image());
    let view = node.find_partition(request.partition)?;
    view.leader_epoch(None)?;
    let not_mirrored =
        || Failure::new(ErrorCode::InvalidRequest, format!("{} is not mirrored", view.name()));
    let name = &image.mirrored(view.id.topic_id).ok_or_else(not_mirrored)?.mirror;
    let (origin, state) = (Origin::of(image.require_mirror(name)?), mirrors.state(name));
    let spare = lock(&state.spare_client).take().filter(|client| client.origin == origin);
    let is_new = spare.is_none();
    let mut client = spare.unwrap_or_else(|| Client::new(node, origin));
    if is_new {
        client.refresh().await.map_err(source_failure)?;
    }
    // After a failure the next request gets a new client, with new metadata.
    let response = Box::pin(compare_part(mirrors, &view, &mut client, request.from)).await?;
    *lock(&state.spare_client) = Some(client);
    Ok(response)
}

async fn compare_part(
    mirrors: &Mirrors,
    view: &Arc<PartitionView>,
    client: &mut Client,
    from: Offset,
) -> Result<VerifyMirrorResponse, Failure> {
    let (node, image, cluster) = (&mirrors.node, mirrors.node.image(), Arc::clone(&client.cluster));
    let gone = || source_failure(format!("the source has deleted or replaced {}", view.name()));
    let id = view.id.topic_id;
    let (topic, state) = image.topic_by_id(id).zip(image.mirrored(id)).ok_or_else(gone)?;
    let source = source_of(&cluster, (topic, state)).ok_or_else(gone)?;
    let (leader, mut asked) =
        wanted((&topic.name, source), view.id.partition, |_| 0).ok_or_else(gone)?;
    let mut starts = client
        .limits(&[((), leader, asked.clone())], Limit::Start)
        .await
        .map_err(source_failure)?;
    let start = starts.remove(&()).ok_or_else(gone)?.map_err(source_failure)?;
    let mut response = VerifyMirrorResponse::default();
    response.end = view.latest_offset()?;
    response.next = from.max(start);
    let local_start = view.known_log_start_offset()?;
    if response.next < local_start.min(response.end) {
        response.difference = Some(response.next);
    }
    if response.next >= response.end || response.difference.is_some() {
        return Ok(response);
    }
    asked.offset = response.next;
    let fetched =
        client.call(leader, Fetch::new(&[asked], PART_BYTES, 0)).await.map_err(source_failure)?;
    let (_, fetched) = fetched
        .partitions
        .into_iter()
        .next()
        .ok_or_else(|| source_failure("the source throttles".to_owned()))?;
    let fetched = fetched
        .map_err(|code| source_failure(format!("the source answers {}", error_name(code))))?;
    let theirs =
        parse(fetched.records, response.next).map_err(|halt| source_failure(halt.to_string()))?;
    let ours = read_local(mirrors, view, response.next).await?;
    let next_of = |all: &[Batch]| all.last().map(|batch| batch.header.next_offset());
    let Some(end) = next_of(&ours).zip(next_of(&theirs)).map(|(ours, theirs)| ours.min(theirs))
    else {
        return Err(source_failure(format!(
            "the source has no records at offset {}",
            response.next
        )));
    };
    let comparing = move || {
        theirs.iter().chain(&ours).try_for_each(Batch::verify_crc)?;
        compare::batches(&ours, &theirs, 0..end)
    };
    let comparison = node.memory.decompress(&node.tasks, comparing).await?;
    let comparison = comparison.map_err(|error| {
        Failure::new(ErrorCode::CorruptData, format!("{}: {error}", view.name()))
    })?;
    // Each side compacts on its own schedule.
    let one_sided = comparison.one_sided.filter(|_| !topic.config.cleanup_policy.compact);
    response.difference = comparison.different.into_iter().chain(one_sided).min();
    (response.next, response.equal_records) = (end.max(response.next + 1), comparison.equal);
    Ok(response)
}

async fn read_local(
    mirrors: &Mirrors,
    view: &Arc<PartitionView>,
    offset: Offset,
) -> Result<Vec<Batch>, Failure> {
    let (node, waiter) = (&mirrors.node, Arc::new(Waiter::default()));
    let _watching = view.watch(&waiter, 0);
    let max_bytes = PART_BYTES as usize;
    let wanted =
        Wanted { leader_epoch: None, offset, max_bytes, isolation: Isolation::ReadUncommitted };
    loop {
        let read = reads::read(&node.cold_reads, view, wanted, &node.metrics).await?;
        if !read.bytes.is_empty() {
            return Ok(batches(read.bytes.bytes().clone()).map_while(Result::ok).collect());
        }
        // They are being downloaded from the bucket.
        waiter.changed().await;
    }
}
