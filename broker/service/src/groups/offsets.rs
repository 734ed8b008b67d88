//! Commits, reads and deletes offsets.

use std::time::Duration;

use tidemark_cluster::peers::pause;
use tidemark_coordinator::groups::{
    self, CommitOffsets, Committer, DeleteOffsets, FetchOffsets, GroupRequest, GroupResponse,
    signed_offset,
};
use tidemark_node::coordinators::topics;
use tidemark_protocol::{
    Failure, NodeId,
    messages::{
        CommitOffsetsRequest, CommitOffsetsResponse, CommittedOffset, CoordinatorKind,
        DeleteOffsetsRequest, DeleteOffsetsResponse, FetchOffsetsRequest, FetchOffsetsResponse,
        FetchedOffset, FindCoordinatorRequest, GroupMember, MetadataRequest, Operation,
    },
};
use tidemark_security::audit::Action;

use super::{QUESTION_TIMEOUT_MS, ask, begin, committer, explain, in_words, within, wrong_answer};
use crate::{
    Guarded,
    audit::{self, Attempt},
    find_coordinator::known_coordinator,
    group as named,
    transactions::join::is_worth_another_try,
};

/// Longest wait for one coordinator before the present one is looked up again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn commit_offsets(
    broker: Guarded,
    request: CommitOffsetsRequest,
) -> Result<CommitOffsetsResponse, Failure> {
    begin_commit(broker, request, committer).await.await
}

/// Commits in two stages: the first puts the offsets into the coordinator's mailbox, behind earlier
/// ones. `committer` says what the member may commit for.
pub async fn begin_commit(
    broker: Guarded,
    request: CommitOffsetsRequest,
    committer: fn(Option<GroupMember>) -> Committer,
) -> impl Future<Output = Result<CommitOffsetsResponse, Failure>> + Send + use<> {
    let attempt =
        audit::groups::commit(&broker, &request.group, request.member.as_ref(), &request.offsets)
            .await;
    let broker = attempt.as_ref().map_or(broker, Attempt::broker);
    let committed = submit_commit(broker, request, committer).await;
    async move {
        let outcome = committed.await;
        if let Some(attempt) = attempt {
            attempt.end_all(outcome.as_ref().map(|response| &response.partitions[..]));
        }
        outcome
    }
}

async fn submit_commit(
    broker: Guarded,
    request: CommitOffsetsRequest,
    committer: fn(Option<GroupMember>) -> Committer,
) -> impl Future<Output = Result<CommitOffsetsResponse, Failure>> + Send + use<> {
    let CommitOffsetsRequest { group, member, mut offsets, timeout_ms } = request;
    let refused = broker.sort_out(Operation::Read, &mut offsets, |one| one.partition);
    let partitions: Vec<_> = offsets.iter().map(|one| one.partition).collect();
    let commit = CommitOffsets { group: group.clone(), committer: committer(member), offsets };
    let asked = begin(&broker, Operation::Read, &group, GroupRequest::CommitOffsets(commit)).await;
    async move {
        match within(timeout_ms, asked).await? {
            GroupResponse::CommitOffsets(outcomes) => {
                let count = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
                broker.metrics.groups().committed(count as u64);
                let outcomes = in_words(partitions.into_iter(), outcomes);
                let partitions = refused.among(outcomes, |_, failure| Err(failure));
                Ok(CommitOffsetsResponse { partitions })
            }
            other => Err(wrong_answer(&other)),
        }
    }
}

/// Reads the offsets of a group that this broker coordinates.
pub async fn fetch_offsets(
    broker: Guarded,
    request: FetchOffsetsRequest,
) -> Result<FetchOffsetsResponse, Failure> {
    let with_negative = request.with_negative;
    let lists_all = request.partitions.is_none();
    let mut response =
        fetch_allowed(&broker, request, async |request| ask_here(&broker, request).await).await?;
    if !with_negative {
        for committed in response.partitions.iter_mut().flat_map(|one| &mut one.outcome) {
            committed.take_if(|committed| signed_offset::position(committed.offset).is_none());
        }
        response.partitions.retain(|one| !lists_all || one.outcome != Ok(None));
    }
    Ok(response)
}

/// Like [`fetch_offsets`], whichever broker coordinates the group, and waits for one that is being elected. After an
/// answer this broker's metadata is as new as the coordinator's. Negative offsets are in their stored form.
///
/// librdkafka never asks again once it has heard that the coordinator is elsewhere, and leaves the partitions unread
/// (its issue 5586).
pub async fn fetch_offsets_anywhere(
    broker: Guarded,
    request: FetchOffsetsRequest,
) -> Result<FetchOffsetsResponse, Failure> {
    let found =
        fetch_allowed(&broker, request, async |request| ask_coordinator(&broker, request).await);
    within(QUESTION_TIMEOUT_MS, found).await
}

/// Leaves out what the caller may not see.
async fn fetch_allowed(
    broker: &Guarded,
    mut request: FetchOffsetsRequest,
    fetch: impl AsyncFnOnce(FetchOffsetsRequest) -> Result<Vec<FetchedOffset>, Failure>,
) -> Result<FetchOffsetsResponse, Failure> {
    let group = request.group.clone();
    broker.require(Operation::Describe, named(&group))?;
    let asked = request.partitions.as_mut();
    let refused = asked.map(|asked| broker.sort_out(Operation::Describe, asked, |one| *one));
    let mut found = fetch(request).await?;
    // A broker that is starting may have learnt the rules only now.
    broker.require(Operation::Describe, named(&group))?;
    let partitions = if let Some(refused) = refused {
        let refusal = |partition, failure| FetchedOffset { partition, outcome: Err(failure) };
        refused.among(found, refusal)
    } else {
        // Where all offsets are asked for, those that the caller may not see are left out.
        let image = broker.image();
        found.retain(|one| broker.may_see(&image, one.partition));
        found
    };
    Ok(FetchOffsetsResponse { partitions })
}

async fn ask_coordinator(
    broker: &Guarded,
    request: FetchOffsetsRequest,
) -> Result<Vec<FetchedOffset>, Failure> {
    let find = FindCoordinatorRequest {
        kind: CoordinatorKind::Group,
        key: request.group.clone(),
        timeout_ms: QUESTION_TIMEOUT_MS,
    };
    let mut failures = 0;
    loop {
        let found = match known_coordinator(broker, &find).await {
            Ok(coordinator) if coordinator.broker == broker.id => {
                ask_here(broker, request.clone()).await
            }
            Ok(coordinator) => ask_other(broker, coordinator.broker, &request).await,
            Err(failure) => Err(failure),
        };
        match found {
            Err(failure) if is_worth_another_try(failure.code) => {
                failures += 1;
                tokio::time::sleep(pause(failures, broker.id)).await;
            }
            found => return found,
        }
    }
}

/// Ends when this broker knows all topics that the other one did when it answered.
async fn ask_other(
    broker: &Guarded,
    other: NodeId,
    request: &FetchOffsetsRequest,
) -> Result<Vec<FetchedOffset>, Failure> {
    let peers = broker.control.peers();
    let request = FetchOffsetsRequest { with_negative: true, ..request.clone() };
    let (answer, _payload) = peers.ask(other, &request, ATTEMPT_TIMEOUT).await?;
    let (theirs, _payload) = peers.ask(other, &MetadataRequest::NO_TOPICS, ATTEMPT_TIMEOUT).await?;
    broker.image_from(theirs.metadata_index).await?;
    Ok(answer.partitions)
}

async fn ask_here(
    broker: &Guarded,
    request: FetchOffsetsRequest,
) -> Result<Vec<FetchedOffset>, Failure> {
    let FetchOffsetsRequest { group, member, partitions, require_stable, .. } = request;
    let member = member.map(|member| (member.member, member.epoch));
    let partition = topics::partition_of_group(&broker.image(), &group)?;
    let fetch = FetchOffsets { group, member, partitions, require_stable };
    let asked = broker.coordinators.groups.begin(partition, GroupRequest::FetchOffsets(fetch));
    match within(QUESTION_TIMEOUT_MS, async { asked.await.await }).await? {
        GroupResponse::FetchOffsets(found) => Ok(found.into_iter().map(show).collect()),
        other => Err(wrong_answer(&other)),
    }
}

fn show(found: groups::FetchedOffset) -> FetchedOffset {
    let groups::FetchedOffset { partition, outcome } = found;
    let shown = |committed: groups::CommittedOffset| CommittedOffset {
        offset: committed.offset,
        leader_epoch: committed.leader_epoch,
        metadata: committed.metadata,
        committed_ms: committed.committed_ms,
    };
    let outcome = outcome.map(|committed| committed.map(shown));
    FetchedOffset { partition, outcome: outcome.map_err(|code| explain(code, partition)) }
}

pub async fn delete_offsets(
    broker: Guarded,
    request: DeleteOffsetsRequest,
) -> Result<DeleteOffsetsResponse, Failure> {
    let targets = request.partitions.iter().map(|id| (*id, None)).collect();
    let attempt =
        audit::groups::set_offsets(&broker, Action::GroupDeleteOffsets, &request.group, targets)
            .await;
    let outcome = delete(attempt.broker(), request).await;
    attempt.end_all(outcome.as_ref().map(|response| &response.partitions[..]));
    outcome
}

async fn delete(
    broker: Guarded,
    request: DeleteOffsetsRequest,
) -> Result<DeleteOffsetsResponse, Failure> {
    let DeleteOffsetsRequest { group, mut partitions, timeout_ms } = request;
    let refused = broker.sort_out(Operation::Read, &mut partitions, |one| *one);
    let delete = DeleteOffsets { group: group.clone(), partitions: partitions.clone() };
    let delete = GroupRequest::DeleteOffsets(delete);
    match ask(&broker, Operation::Delete, &group, timeout_ms, delete).await? {
        GroupResponse::DeleteOffsets(outcomes) => {
            let outcomes = in_words(partitions.into_iter(), outcomes);
            let partitions = refused.among(outcomes, |_, failure| Err(failure));
            Ok(DeleteOffsetsResponse { partitions })
        }
        other => Err(wrong_answer(&other)),
    }
}
