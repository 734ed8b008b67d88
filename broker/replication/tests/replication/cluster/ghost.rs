//! The invariants of the cluster, checked after every step of any replica, and the history that
//! they need.

use std::{collections::BTreeMap, fmt::Write as _};

use tidemark_protocol::{BrokerId, LeaderEpoch, Offset, messages::Acks};
use tidemark_replication::{ProduceOutcome, Produced, Replica, StorageDurability, Token};

use super::{
    log::{Log, Record},
    world::World,
};

/// What really happened. No replica can see it.
#[derive(Debug, Default)]
pub(crate) struct Ghost {
    /// Records below the high watermark of any leader so far. An entry never changes.
    pub(crate) committed: BTreeMap<Offset, Record>,
    /// The leader of each epoch.
    leaders: BTreeMap<LeaderEpoch, BrokerId>,
    /// The high watermark of each leader epoch.
    watermarks: BTreeMap<LeaderEpoch, Offset>,
    /// The highest offset that readers could see so far.
    readable: Offset,
    waiting: BTreeMap<Token, (BrokerId, Produced)>,
    acknowledged: u64,
}

impl Ghost {
    pub(crate) fn true_watermark(&self) -> Offset {
        self.committed.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// Takes all records of a log as committed, for tests that start with filled logs.
    pub(crate) fn commit_all(&mut self, log: &Log) {
        for offset in log.start()..log.end() {
            self.committed.insert(offset, log.get(offset).unwrap());
        }
    }

    pub(crate) fn add_leader(&mut self, id: BrokerId, epoch: LeaderEpoch) {
        let leader = *self.leaders.entry(epoch).or_insert(id);
        assert_eq!(leader, id, "two leaders in epoch {epoch}");
    }

    pub(crate) fn check_append(&self, id: BrokerId, epoch: LeaderEpoch) {
        assert_eq!(
            self.leaders.get(&epoch),
            Some(&id),
            "a replica that does not lead appended records"
        );
    }

    pub(crate) fn add_request(&mut self, id: BrokerId, produced: Produced) {
        if produced.acks != Acks::None {
            self.waiting.insert(produced.token, (id, produced));
        }
    }

    pub(crate) fn check_reply(&mut self, token: Token, outcome: ProduceOutcome, watermark: Offset) {
        let (_, request) = self.waiting.remove(&token).expect("one reply for each request");
        if let Ok(receipt) = outcome
            && request.acks == Acks::All
        {
            assert_eq!(receipt.end_offset, request.end_offset);
            assert!(request.end_offset <= watermark, "acknowledged before it was committed");
            self.acknowledged += 1;
        }
    }

    /// The broker stopped: its waiting requests get no reply.
    pub(crate) fn drop_requests(&mut self, id: BrokerId) {
        self.waiting.retain(|_, (broker, _)| *broker != id);
    }
}

impl World {
    /// Checks all invariants after a step of `id`.
    pub(crate) fn check(&mut self, id: BrokerId) {
        self.check_watermark(id);
        let committed = self.ghost.true_watermark();
        let latest = self.controller.latest();
        for broker in self.brokers.values() {
            let log = &broker.log;
            assert!(log.start() <= committed, "{}: uncommitted records were deleted", broker.id);
            if let Some(replica) = &broker.replica {
                let watermark = replica.high_watermark();
                assert!(watermark <= committed, "{}: uncommitted records are readable", broker.id);
                assert!((log.start()..=log.end()).contains(&watermark), "{}: bounds", broker.id);
                for (offset, record) in self.ghost.committed.range(log.start()..watermark) {
                    assert_eq!(log.get(*offset), Some(*record), "{} at {offset}", broker.id);
                }
            }
            // Every electable replica holds all committed records, as durably as the topic
            // promises.
            let is_electable = latest.isr.contains(&broker.id) || latest.elr.contains(&broker.id);
            if is_electable && !broker.is_wiped {
                let holds = match self.durability {
                    StorageDurability::Disk => log.flushed,
                    StorageDurability::Memory => log.end(),
                };
                assert!(
                    holds >= committed,
                    "{}: electable, without {holds}..{committed}",
                    broker.id
                );
                for (offset, record) in self.ghost.committed.range(log.start()..) {
                    assert_eq!(log.get(*offset), Some(*record), "{} is electable", broker.id);
                }
            }
        }
    }

    /// Records below a leader's high watermark are committed for good.
    fn check_watermark(&mut self, id: BrokerId) {
        let broker = &self.brokers[&id];
        let Some(replica) = &broker.replica else { return };
        let Some(epoch) = replica.leader_epoch() else { return };
        let watermark = replica.high_watermark();
        let before = self.ghost.watermarks.insert(epoch, watermark).unwrap_or(0);
        assert!(before <= watermark, "the watermark of epoch {epoch} went back");
        let true_watermark = self.ghost.true_watermark();
        if watermark > true_watermark {
            let metadata = &self.controller.versions[broker.metadata_version];
            let min =
                usize::from(replica.config().min_insync_replicas).min(metadata.replicas.len());
            assert!(metadata.isr.len() >= min, "committed with too few in sync");
        }
        for offset in true_watermark.max(broker.log.start())..watermark {
            let record = broker.log.get(offset).expect("the watermark is in the log");
            self.ghost.committed.insert(offset, record);
        }
        if replica.is_watermark_known() && epoch == self.controller.latest().leader_epoch {
            assert!(
                watermark >= self.ghost.readable,
                "readers could see {} before",
                self.ghost.readable
            );
        }
        self.ghost.readable = self.ghost.readable.max(watermark);
    }

    /// Whether nothing is left to do: all replicas are in sync, have the whole log and know the
    /// high watermark.
    pub(crate) fn is_quiet(&self) -> bool {
        let latest = self.controller.latest();
        let Some(leader) = latest.leader.map(|id| &self.brokers[&id]) else { return false };
        let is_done = |id: &BrokerId| {
            let broker = &self.brokers[id];
            let knows = |it: &Replica| it.high_watermark() == leader.log.end();
            broker.replica.as_ref().is_some_and(knows)
                && broker.log.end() == leader.log.end()
                // A follower may have deleted more, under an earlier leader.
                && broker.log.start() >= leader.log.start()
        };
        self.network.is_empty()
            && self.ghost.waiting.is_empty()
            && latest.isr.len() == latest.replicas.len()
            && latest.replicas.iter().all(is_done)
    }

    /// The state of the cluster, for the report of a failed test.
    pub(crate) fn describe(&self) -> String {
        let mut text = format!(
            "{:?}\nwaiting {:?}\n{:?}\n",
            self.controller.latest(),
            self.ghost.waiting,
            self.network
        );
        for broker in self.brokers.values() {
            writeln!(text, "{broker:?}").unwrap();
        }
        text
    }
}
