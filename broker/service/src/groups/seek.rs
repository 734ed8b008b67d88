//! Resets a group's offsets for an administrator, and undoes a reset.

use tidemark_coordinator::groups::{
    self, GroupRequest, GroupResponse, SeekOffsets, record, signed_offset,
};
use tidemark_protocol::{
    Failure,
    messages::{
        GroupSeek, OffsetChange, Operation, SeekGroupRequest, SeekGroupResponse,
        SeekHistoryRequest, SeekHistoryResponse, UndoSeekRequest, UndoSeekResponse,
    },
};
use tidemark_security::audit::Action;

use super::{QUESTION_TIMEOUT_MS, ask, wrong_answer};
use crate::{
    Guarded,
    audit::groups::{set_offsets, sought},
    queues::administer::and_tell_leaders,
};

pub async fn seek_group(
    broker: Guarded,
    request: SeekGroupRequest,
) -> Result<SeekGroupResponse, Failure> {
    let targets = request.offsets.iter().map(|one| (one.partition, Some(one.offset))).collect();
    let attempt = set_offsets(&broker, Action::GroupSeek, &request.group, targets).await;
    let attempt = attempt.unless(request.dry_run);
    attempt.run_and(|broker| seek(broker, request), |it, done| sought(it, &done.seek)).await
}

async fn seek(broker: Guarded, request: SeekGroupRequest) -> Result<SeekGroupResponse, Failure> {
    let SeekGroupRequest { group, by, offsets, dry_run, timeout_ms } = request;
    let image = broker.image();
    for target in &offsets {
        broker.require_id(&image, Operation::Read, target.partition.topic_id)?;
    }
    let offsets = offsets.into_iter().map(|target| (target.partition, target.offset)).collect();
    let seek = SeekOffsets { group: group.clone(), by, offsets, dry_run };
    let seek = ask(&broker, Operation::Read, &group, timeout_ms, GroupRequest::SeekOffsets(seek));
    match and_tell_leaders(&broker, &group, seek).await? {
        GroupResponse::SeekOffsets(seek) => Ok(SeekGroupResponse { seek: show(None, seek) }),
        other => Err(wrong_answer(&other)),
    }
}

pub async fn undo_seek(
    broker: Guarded,
    request: UndoSeekRequest,
) -> Result<UndoSeekResponse, Failure> {
    let attempt = broker.audit(Action::GroupUndoSeek, &request.group).unless(request.dry_run);
    attempt.run_and(|broker| undo(broker, request), |it, done| sought(it, &done.seek)).await
}

async fn undo(broker: Guarded, request: UndoSeekRequest) -> Result<UndoSeekResponse, Failure> {
    let UndoSeekRequest { group, by, mut id, dry_run, timeout_ms } = request;
    if broker.image().access().is_used() {
        id = Some(may_undo(&broker, &group, id).await?);
    }
    let undo = groups::UndoSeek { group: group.clone(), by, id, dry_run };
    match ask(&broker, Operation::Read, &group, timeout_ms, GroupRequest::UndoSeek(undo)).await? {
        GroupResponse::UndoSeek(seek) => Ok(UndoSeekResponse { seek: show(None, seek) }),
        other => Err(wrong_answer(&other)),
    }
}

/// Refuses to undo a change of topics that the caller may not read. Returns which one it is: another may be the last by
/// the time that it is undone.
async fn may_undo(broker: &Guarded, group: &str, id: Option<u64>) -> Result<u64, Failure> {
    let seeks = history(broker, Operation::Read, group).await?;
    // They are numbered from 1: where there is none, none is found.
    let id = id.or(seeks.last().map(|(last, _)| *last)).unwrap_or_default();
    let image = broker.image();
    for (_, seek) in seeks.iter().filter(|(known, _)| *known == id) {
        for change in &seek.changes {
            broker.require_id(&image, Operation::Read, change.partition.topic_id)?;
        }
    }
    Ok(id)
}

/// Changes of topics that the caller may not see are left out.
pub async fn seek_history(
    broker: Guarded,
    request: SeekHistoryRequest,
) -> Result<SeekHistoryResponse, Failure> {
    let mut seeks = history(&broker, Operation::Describe, &request.group).await?;
    let image = broker.image();
    for (_, seek) in &mut seeks {
        seek.changes.retain(|change| broker.may_see(&image, change.partition));
    }
    seeks.retain(|(_, seek)| !seek.changes.is_empty());
    let seeks = seeks.into_iter().map(|(id, seek)| show(Some(id), seek));
    Ok(SeekHistoryResponse { seeks: seeks.collect() })
}

/// The changes that can be undone, each with its id, oldest first.
async fn history(
    broker: &Guarded,
    operation: Operation,
    group: &str,
) -> Result<Vec<(u64, record::Seek)>, Failure> {
    let asked = GroupRequest::SeekHistory { group: group.to_owned() };
    match ask(broker, operation, group, QUESTION_TIMEOUT_MS, asked).await? {
        GroupResponse::SeekHistory(seeks) => Ok(seeks),
        other => Err(wrong_answer(&other)),
    }
}

fn show(id: Option<u64>, seek: record::Seek) -> GroupSeek {
    let one = |change: record::SeekChange| OffsetChange {
        partition: change.partition,
        before: change.before.and_then(signed_offset::position),
        after: change.after.and_then(signed_offset::position),
    };
    GroupSeek {
        id,
        at_ms: seek.at_ms,
        by: seek.by,
        undo_of: seek.undo_of,
        changes: seek.changes.into_iter().map(one).collect(),
    }
}
