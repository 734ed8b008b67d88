//! Validates and stores offset commits.

use std::collections::BTreeSet;

use tidemark_protocol::{ErrorCode, Failure, TopicPartition, messages::OffsetToCommit};

use super::OffsetManager;
use crate::{
    decision::Now,
    groups::{
        checks::{check_group_name, unknown_member},
        classic::{illegal_generation, rebalance_in_progress},
        footprint::OFFSET_BYTES,
        record::{Change, Current, OffsetValue},
        request::{CommitOffsets, Committer, NO_OFFSET},
        state::Group,
        streams::StreamsGroup,
    },
    limits::{GROUP_OFFSETS_MAX, OFFSET_METADATA_BYTES_MAX},
};

/// Metadata of this length is accepted for an existing offset, however short memory is.
const METADATA_BYTES_GRANTED: usize = 128;

/// The partitions that an accepted committer may commit for.
#[derive(Debug)]
pub(super) enum Permit<'a> {
    Everything,
    /// The partitions that the member holds. `is_behind` if it does not know its current epoch yet:
    /// another member may have the others by now.
    Held {
        current: &'a Current,
        is_behind: bool,
    },
    /// The partitions that a Streams member has held ever since the earlier epoch that it names.
    HeldSince(BTreeSet<TopicPartition>),
}

/// Whether a commit is part of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitKind {
    Plain,
    Transactional,
}

impl Permit<'_> {
    /// Whether the permit covers the partition. A member may commit for a partition that it was
    /// asked to revoke until it has revoked it.
    pub(super) fn check(&self, partition: &TopicPartition) -> Result<(), ErrorCode> {
        match self {
            Self::Held { current, is_behind } if !current.holds(partition) => {
                let stale = ErrorCode::StaleMemberEpoch;
                Err(if *is_behind { stale } else { ErrorCode::NotAssigned })
            }
            Self::HeldSince(held) if !held.contains(partition) => Err(ErrorCode::StaleMemberEpoch),
            Self::Everything | Self::Held { .. } | Self::HeldSince(_) => Ok(()),
        }
    }

    /// For a member whose current epoch is enough. A member loses partitions only together with its
    /// epoch, so a commit that it sent before it lost one is still refused.
    fn widened(self) -> Self {
        if matches!(self, Self::Held { is_behind: false, .. }) { Self::Everything } else { self }
    }
}

impl OffsetManager<'_> {
    pub(in crate::groups) fn commit_offsets(
        &mut self,
        now: Now,
        commit: &CommitOffsets,
    ) -> Result<Vec<Result<(), ErrorCode>>, Failure> {
        let CommitOffsets { group, committer, offsets } = commit;
        let permit = self.permit(group, committer, CommitKind::Plain)?;
        let checked: Vec<_> = offsets
            .iter()
            .map(|one| {
                self.offset_value(now, one)
                    .and_then(|value| permit.check(&one.partition).map(|()| value))
            })
            .collect();
        let reset = self.commit_as_seek(now, commit);
        self.renew_committer_session(now, group, committer);
        let mut results = Vec::with_capacity(offsets.len());
        for (one, checked) in offsets.iter().zip(checked) {
            if one.offset == NO_OFFSET {
                results.push(checked.map(|_value| self.drop_offset(group, one.partition)));
                continue;
            }
            let room = checked.and_then(|value| self.check_room(group, one).map(|()| value));
            results.push(room.map(|value| {
                self.context.write(Change::Offset(group.clone(), one.partition, Some(value)));
            }));
        }
        if let Some(mut reset) = reset {
            let mut is_done = results.iter().map(Result::is_ok);
            // A client repeats a commit whose response got lost. The repetition changes nothing.
            reset.changes.retain(|one| is_done.next().unwrap_or(false) && one.before != one.after);
            if !reset.changes.is_empty() {
                self.write_reset(group, &reset);
            }
        }
        Ok(results)
    }

    /// Whether the committer may commit in this group, and for which partitions.
    pub(super) fn permit(
        &self,
        name: &str,
        committer: &Committer,
        kind: CommitKind,
    ) -> Result<Permit<'_>, Failure> {
        check_group_name(name)?;
        let group = self.context.state.group(name);
        self.context.check_group_count(name)?;
        if self.is_standalone(name, committer) {
            return Ok(Permit::Everything);
        }
        match committer {
            Committer::LegacyProducer if kind == CommitKind::Transactional => {
                Ok(Permit::Everything)
            }
            Committer::NonMember | Committer::LegacyProducer => {
                self.check_empty(name).map(|()| Permit::Everything)
            }
            Committer::Member { member, epoch, instance }
            | Committer::KafkaMember { member, epoch, instance } => match group {
                Some(found) if let Some(streams) = found.streams() => {
                    streams.require_member(name, member, instance.as_deref())?;
                    streams_permit(streams, member, *epoch)
                }
                Some(found) if found.epochs.is_some() => {
                    self.context.require_member(name, member, instance.as_deref())?;
                    let permit = member_permit(found, member, *epoch)?;
                    let is_free = matches!(committer, Committer::KafkaMember { .. });
                    Ok(if is_free { permit.widened() } else { permit })
                }
                _ => self
                    .check_classic_commit(name, member, *epoch, instance.as_deref(), kind)
                    .map(|()| Permit::Everything),
            },
        }
    }

    /// Refuses a commit from outside the current generation of a classic group.
    pub(super) fn check_classic_commit(
        &self,
        name: &str,
        member: &str,
        generation: i32,
        instance: Option<&str>,
        kind: CommitKind,
    ) -> Result<(), Failure> {
        let classic = self.context.classic(name).ok_or_else(|| unknown_member(name, member))?;
        classic.check_committer(name, member, instance, generation)?;
        // In the next generation the partition may belong to another member. Within a transaction
        // the commit is safe, because the next owner waits for the end of the transaction. Kafka's
        // producers would treat this error as fatal.
        if classic.is_completing() && kind == CommitKind::Plain {
            return Err(rebalance_in_progress(name));
        }
        Ok(())
    }

    /// Whether a Kafka client commits for an empty group without having joined it. As in Kafka, the
    /// negative epoch alone says so: librdkafka generates a member id even if it never joins.
    pub(super) fn is_standalone(&self, name: &str, committer: &Committer) -> bool {
        matches!(committer, Committer::KafkaMember { epoch: ..0, .. })
            && self.check_empty(name).is_ok()
    }

    /// Refuses unless the group has no members of either protocol, including members that are
    /// joining.
    pub(super) fn check_empty(&self, name: &str) -> Result<(), Failure> {
        let has_members = self.context.state.group(name).is_some_and(Group::has_members);
        if has_members || self.context.has_classic_members(name) {
            let message = format!("group {name:?} has members: stop them first");
            return Err(Failure::new(ErrorCode::GroupNotEmpty, message));
        }
        Ok(())
    }

    /// The value to write for an offset, unless the partition or the metadata is refused.
    pub(super) fn offset_value(
        &self,
        now: Now,
        commit: &OffsetToCommit,
    ) -> Result<OffsetValue, ErrorCode> {
        if !self.context.topics.contains(&commit.partition) {
            return Err(ErrorCode::UnknownTopicOrPartition);
        }
        if commit.metadata.len() > OFFSET_METADATA_BYTES_MAX {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }
        Ok(OffsetValue {
            offset: commit.offset,
            leader_epoch: commit.leader_epoch,
            metadata: commit.metadata.clone(),
            committed_ms: now.wall_ms,
            position: None,
        })
    }

    /// Refuses a new offset at the limit. An existing one is refused only if its metadata grows while
    /// the state is a quarter above the limit.
    pub(super) fn check_room(&self, name: &str, commit: &OffsetToCommit) -> Result<(), ErrorCode> {
        let (context, bytes) = (&self.context, commit.metadata.len());
        let group = context.state.group(name);
        let known = group.and_then(|group| {
            let pending = || group.pending.get(&commit.partition)?.values().next();
            group.offsets.get(&commit.partition).map(AsRef::as_ref).or_else(pending)
        });
        let has_room = if let Some(known) = known {
            bytes <= known.value.metadata.len().max(METADATA_BYTES_GRANTED)
                || context.has_headroom()
        } else {
            group.map_or(0, |it| it.offsets.len() + it.pending.len()) < GROUP_OFFSETS_MAX
                && context.has_memory(OFFSET_BYTES + bytes)
        };
        if has_room { Ok(()) } else { Err(ErrorCode::GroupFull) }
    }

    /// A commit counts as a sign of life. Kafka's clients rely on that in classic groups.
    fn renew_committer_session(&mut self, now: Now, group: &str, committer: &Committer) {
        if let Some(member) = committer.member() {
            self.context.renew_classic_session(now, group, member);
        }
    }
}

/// Accepts the current epoch. Also accepts the previous one, because the member's commit and the
/// response with its new epoch may have crossed on the network.
fn member_permit<'a>(group: &'a Group, member: &str, epoch: i32) -> Result<Permit<'a>, Failure> {
    let current = &group.currents[member];
    if group.members[member].classic.is_some() {
        // As in a classic group.
        return if epoch == current.epoch {
            Ok(Permit::Everything)
        } else {
            Err(illegal_generation(current.epoch, epoch))
        };
    }
    let is_behind = epoch == current.previous_epoch && epoch < current.epoch;
    if epoch > 0 && (epoch == current.epoch || is_behind) {
        return Ok(Permit::Held { current, is_behind });
    }
    Err(wrong_epoch(member, current.epoch, epoch))
}

/// Accepts the current epoch. Also accepts an earlier one for the tasks that the member has held since
/// then (KIP-1251), because a refused commit makes Kafka Streams abort its transaction and join again.
fn streams_permit(
    group: &StreamsGroup,
    member: &str,
    epoch: i32,
) -> Result<Permit<'static>, Failure> {
    let current = group.currents[member].progress.epoch;
    if !(1..=current).contains(&epoch) {
        return Err(wrong_epoch(member, current, epoch));
    }
    if epoch == current {
        return Ok(Permit::Everything);
    }
    Ok(Permit::HeldSince(group.partitions_held_since(member, epoch)))
}

fn wrong_epoch(member: &str, current: i32, epoch: i32) -> Failure {
    let code =
        if epoch < current { ErrorCode::StaleMemberEpoch } else { ErrorCode::FencedMemberEpoch };
    Failure::new(code, format!("member {member:?} is at epoch {current}, not {epoch}"))
}
