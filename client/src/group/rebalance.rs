//! Applies assignment changes: releases revoked partitions and starts reading new ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tidemark_protocol::{PartitionIndex, TopicPartition};

use super::{
    GroupConsumer, OwnedPartition,
    member::{Loss, MemberState, ReadSet},
    starts::{Search, Start},
};
use crate::{consumer::Position, error::GroupError};

/// How long the revocation of partitions waits for their last commit.
const LAST_COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A change of the partitions that a member reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rebalance {
    /// The member reads these partitions from now on.
    Assigned(Vec<(Arc<str>, PartitionIndex)>),
    /// The member gives these partitions up when the callback returns.
    ///
    /// Offsets for them are committed already if `auto_commit` is on.
    Revoked(Vec<(Arc<str>, PartitionIndex)>),
    /// Other members may read these partitions already. Offsets for them can no longer be
    /// committed.
    Lost(Vec<(Arc<str>, PartitionIndex)>),
}

impl GroupConsumer {
    /// Makes polls keep the partitions that the group takes away, and return nothing, until the program
    /// calls [`Self::release`]. Meanwhile it can finish their records and commit. The group removes a
    /// member that takes longer than `max_poll_interval`.
    #[must_use]
    pub fn holding_revocations(mut self) -> Self {
        self.released = Some(BTreeSet::new());
        self
    }

    /// The partitions that this member reads and the group wants back. Sends no request.
    pub fn revoking(&self) -> Vec<(Arc<str>, PartitionIndex)> {
        let membership = self.membership.borrow();
        let is_held = |id: &TopicPartition| {
            !membership.assigned.contains(id) && !self.released.iter().any(|it| it.contains(id))
        };
        let held = self.owned.iter().filter(|(id, _)| is_held(id));
        held.map(|(id, owned)| (owned.topic.clone(), id.partition)).collect()
    }

    /// Lets the next poll give up these partitions. See [`Self::holding_revocations`].
    pub fn release(&mut self, partitions: &[(Arc<str>, PartitionIndex)]) {
        let Some(released) = &mut self.released else { return };
        let named: BTreeSet<_> =
            partitions.iter().map(|(topic, index)| (&**topic, *index)).collect();
        let owned =
            self.owned.iter().filter(|(id, it)| named.contains(&(&*it.topic, id.partition)));
        released.extend(owned.map(|(id, _)| *id));
    }

    pub(super) fn holds_revocation(&self) -> bool {
        self.released.is_some() && !self.revoking().is_empty()
    }

    /// Applies the latest assignment.
    pub(super) async fn apply_assignment(&mut self) -> Result<(), GroupError> {
        let membership = self.membership.borrow_and_update().clone();
        self.place_notice.notify(membership.place_taken.as_deref());
        match &membership.state {
            MemberState::Failed(error) => return Err(error.clone().into()),
            _ if membership.incarnation != self.read_set.borrow().incarnation => {
                self.drop_assignment(membership.incarnation).await?;
                if let MemberState::Lost(Loss::MissedProcessingDeadline) = membership.state {
                    let (group, after) = (self.config.group.clone(), self.config.max_poll_interval);
                    return Err(GroupError::MissedProcessingDeadline { group, after });
                }
                return Ok(());
            }
            MemberState::Lost(_) | MemberState::In => {}
        }
        let is_released = |id: &_| self.released.as_ref().is_none_or(|it| it.contains(id));
        let leaving = self.owned.keys().filter(|id| !membership.assigned.contains(id));
        let gone: Vec<_> = leaving.copied().filter(is_released).collect();
        if !gone.is_empty() {
            self.revoke(&gone).await;
        }
        self.released.iter_mut().for_each(BTreeSet::clear);
        let new: BTreeSet<_> =
            membership.assigned.iter().filter(|id| !self.owned.contains_key(id)).copied().collect();
        if self.search.as_ref().map_or(!new.is_empty(), |search| search.wanted != new) {
            self.start_search(new);
        } else {
            // Also reports partitions that were revoked before their start was known: other members
            // wait for them.
            self.report(&new);
        }
        Ok(())
    }

    async fn drop_assignment(&mut self, incarnation: u64) -> Result<(), GroupError> {
        // Must happen before the member joins again, so that earlier commits are refused.
        self.generation.end();
        self.search = None;
        let owned = std::mem::take(&mut self.owned);
        let lost = names_of(&owned);
        let nothing: [(&str, PartitionIndex, Position); 0] = [];
        self.consumer.assign(nothing).await?;
        self.read_set.send_replace(ReadSet { incarnation, partitions: BTreeSet::new() });
        if !lost.is_empty() {
            self.notify(&Rebalance::Lost(lost));
        }
        Ok(())
    }

    async fn revoke(&mut self, gone: &[TopicPartition]) {
        let leaving: BTreeMap<_, _> =
            gone.iter().filter_map(|id| Some((*id, self.owned.get(id)?))).collect();
        let names: Vec<_> =
            leaving.iter().map(|(id, owned)| (owned.topic.clone(), id.partition)).collect();
        let offsets = if self.commits_automatically() {
            self.positions(|id, owned, position| {
                gone.contains(id) && owned.committed != Some(position)
            })
        } else {
            BTreeMap::new()
        };
        // Waits for earlier commits, too: soon the group would refuse them.
        let committing = self.send_commit(offsets);
        match tokio::time::timeout(LAST_COMMIT_TIMEOUT, committing).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "the offsets of revoked partitions were not committed");
            }
            Err(_elapsed) => {
                tracing::warn!(
                    "revoked partitions were released before their commit was confirmed"
                );
                self.generation.end();
            }
        }
        self.notify(&Rebalance::Revoked(names.clone()));
        self.consumer.remove(names);
        for id in gone {
            self.owned.remove(id);
        }
        let wanted = self.search.as_ref().map(|search| search.wanted.clone());
        self.report(&wanted.unwrap_or_default());
    }

    /// Starts to look up where to start these partitions.
    fn start_search(&mut self, mut new: BTreeSet<TopicPartition>) {
        // First report the partitions as read, then check that they are still assigned. In this
        // order the coordinator either knows that they are read, or has revoked them already.
        self.search = None;
        self.report(&new);
        new.retain(|id| self.membership.borrow().assigned.contains(id));
        self.search = (!new.is_empty()).then(|| Search::start(&self.finder, new));
    }

    /// Starts to read the partitions whose start was found, if they are still assigned.
    pub(super) fn start_reading(&mut self, starts: Vec<Start>) {
        let Some(search) = &mut self.search else { return };
        for start in &starts {
            search.wanted.remove(&start.partition);
        }
        if self.is_lost() {
            return;
        }
        let assigned = self.membership.borrow().assigned.clone();
        let mut names = Vec::with_capacity(starts.len());
        for Start { partition, topic, offset, is_committed } in starts {
            let place = (topic.clone(), partition.partition);
            // Skips a partition that is no longer assigned, or whose predecessor (same name,
            // deleted topic) is still being read. If necessary it is looked up again.
            if assigned.contains(&partition) && self.position(&place.0, place.1).is_none() {
                self.consumer.hold(&topic, partition, offset);
                let committed = is_committed.then_some(offset);
                let owned =
                    OwnedPartition { topic, processed: offset, asked: committed, committed };
                self.owned.insert(partition, owned);
                names.push(place);
            }
        }
        if !names.is_empty() {
            self.notify(&Rebalance::Assigned(names));
        }
    }

    /// Reports to the member task which partitions are read, or may be at any moment.
    fn report(&self, new: &BTreeSet<TopicPartition>) {
        let partitions: BTreeSet<_> = self.owned.keys().chain(new).copied().collect();
        self.read_set.send_if_modified(|read_set| {
            let has_changed = read_set.partitions != partitions;
            read_set.partitions = partitions;
            has_changed
        });
    }

    fn notify(&mut self, rebalance: &Rebalance) {
        tracing::debug!(group = self.config.group, ?rebalance, "rebalanced");
        if let Some(on_rebalance) = &mut self.on_rebalance {
            on_rebalance(rebalance);
        }
    }
}

fn names_of(owned: &BTreeMap<TopicPartition, OwnedPartition>) -> Vec<(Arc<str>, PartitionIndex)> {
    owned.iter().map(|(id, owned)| (owned.topic.clone(), id.partition)).collect()
}
