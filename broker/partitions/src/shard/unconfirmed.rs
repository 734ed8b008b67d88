//! Moves the unconfirmed end of a replica, by the rules in [`crate::unconfirmed`].

use tidemark_protocol::{LeaderEpoch, Offset, TopicPartition};
use tidemark_replication::{Event, FollowerFetch, StorageDurability};

use super::{Shard, partition::Partition};
use crate::{GROUPS_TOPIC, TRANSACTIONS_TOPIC, unconfirmed::due_end};

impl Shard {
    /// Ends the doubt if an operator has deleted the report, or the leader has stored all markers.
    pub(super) fn refresh_unconfirmed(&mut self, id: TopicPartition) {
        let Some(partition) = self.partitions.get(&id) else { return };
        let unconfirmed = &partition.view.unconfirmed;
        let end = unconfirmed.end();
        unconfirmed.refresh();
        // Only the leader's report releases. It counts on a follower to keep what that has stored.
        let Some(epoch) = partition.replica.leader_epoch() else { return unconfirmed.set_end(end) };
        partition.examine_transactions(epoch);
        let is_stored = |markers_end: Offset| {
            let log = &partition.log;
            // Followers catch up at least to where the leader began, so that needs no commit.
            let inherited_end = unconfirmed.end().min(log.flushed_offset());
            markers_end <= partition.replica.high_watermark().max(inherited_end)
        };
        if unconfirmed.ended_below(epoch).is_some_and(is_stored) {
            unconfirmed.set_end(0);
        }
        if unconfirmed.end() < end {
            // A follower learns of the new end only in answer to a position, and an idle one sends none.
            self.step_one(id, Event::RecallFetches);
        }
    }
}

impl Partition {
    /// Called before the replica leads in `epoch`, so that nothing is served or copied without the doubt.
    pub(super) fn doubt_as_leader(&self, epoch: LeaderEpoch, durability: StorageDurability) {
        let (unconfirmed, log_end) = (&self.view.unconfirmed, self.log.log_end_offset());
        let mut end = unconfirmed.end().min(log_end);
        if self.follows_accepted_loss(durability) && self.may_be_open_below(log_end) {
            end = log_end;
        }
        let are_markers_stored =
            !self.may_be_open_below(end) && self.log.flushed_offset() == log_end;
        unconfirmed.set_end(if are_markers_stored || unconfirmed.is_mirrored() { 0 } else { end });
        self.examine_transactions(epoch);
    }

    /// Whether no leader has continued this log since an unclean election. With `durability=memory`
    /// every crash of all replicas counts as one, and the topic is meant to need no operator then.
    fn follows_accepted_loss(&self, durability: StorageDurability) -> bool {
        let loss_epoch = self.view.candidacy.loss_epoch();
        durability == StorageDurability::Disk && self.log.epochs().latest() < loss_epoch
    }

    /// Whether a transaction that began below `end` may be open.
    pub(super) fn may_be_open_below(&self, end: Offset) -> bool {
        if self.has_markers() {
            self.producers.started_transactions().any(|it| it.start < end)
        } else {
            end > 0
        }
    }

    /// Publishes which unconfirmed transactions are open in the log of the leader of `epoch`.
    pub(super) fn examine_transactions(&self, epoch: LeaderEpoch) {
        let unconfirmed = &self.view.unconfirmed;
        if unconfirmed.end() > 0 && self.has_markers() {
            unconfirmed.examine(
                epoch,
                self.producers.started_transactions(),
                self.log.log_end_offset(),
            );
        }
    }

    /// The logs of coordinators have none, so only those know their transactions.
    fn has_markers(&self) -> bool {
        ![GROUPS_TOPIC, TRANSACTIONS_TOPIC].contains(&&*self.view.topic)
    }

    /// On a leader, the unconfirmed end that a follower has to store in place of `its_end`.
    pub(super) fn due_end(&self, fetch: &FollowerFetch, its_end: Offset) -> Option<Offset> {
        let end = self.view.unconfirmed.end();
        if end == its_end || self.replica.leader_epoch() != Some(fetch.position.leader_epoch) {
            return None;
        }
        due_end(end, its_end, self.replica.is_caught_up(fetch))
    }
}
