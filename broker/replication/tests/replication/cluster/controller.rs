//! A model of the controller for one partition. It keeps every version of the metadata, because
//! brokers receive them late and may skip some.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{BrokerEpoch, BrokerId, ErrorCode};
use tidemark_replication::{Assignment, IsrChange, ReplicaBroker};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Registration {
    pub(crate) epoch: BrokerEpoch,
    pub(crate) fenced: bool,
}

/// One version of the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) brokers: BTreeMap<BrokerId, Registration>,
    pub(crate) replicas: Vec<BrokerId>,
    pub(crate) isr: BTreeSet<BrokerId>,
    pub(crate) elr: BTreeSet<BrokerId>,
    pub(crate) leader: Option<BrokerId>,
    last_leader: BrokerId,
    pub(crate) leader_epoch: u32,
    pub(crate) partition_epoch: u32,
}

impl Metadata {
    pub(crate) fn assignment(&self) -> Assignment {
        let member = |id: &BrokerId| {
            let Registration { epoch, fenced } = self.brokers[id];
            ReplicaBroker { id: *id, broker_epoch: epoch, eligible: !fenced, is_stopped: false }
        };
        Assignment {
            leader: self.leader,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            replicas: self.replicas.iter().map(member).collect(),
            isr: self.isr.iter().copied().collect(),
            elr: self.elr.iter().copied().collect(),
        }
    }

    fn may_lead(&self, id: BrokerId) -> bool {
        self.replicas.contains(&id) && !self.brokers[&id].fenced
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Controller {
    pub(crate) versions: Vec<Metadata>,
    min_insync: usize,
    next_epoch: BrokerEpoch,
}

impl Controller {
    pub(crate) fn new(ids: &[BrokerId], min_insync: usize) -> Self {
        let brokers =
            ids.iter().map(|id| (*id, Registration { epoch: u64::from(*id), fenced: false }));
        let metadata = Metadata {
            brokers: brokers.collect(),
            replicas: ids.to_vec(),
            isr: ids.iter().copied().collect(),
            elr: BTreeSet::new(),
            leader: Some(ids[0]),
            last_leader: ids[0],
            leader_epoch: 1,
            partition_epoch: 1,
        };
        Self { versions: vec![metadata], min_insync, next_epoch: 100 }
    }

    pub(crate) fn latest(&self) -> &Metadata {
        self.versions.last().expect("there is a first version")
    }

    pub(crate) fn fence(&mut self, id: BrokerId) {
        let mut metadata = self.latest().clone();
        metadata.brokers.get_mut(&id).unwrap().fenced = true;
        let isr = metadata.isr.iter().copied().filter(|member| *member != id).collect();
        self.set_isr(&mut metadata, isr, None);
        self.publish_if_changed(metadata);
    }

    pub(crate) fn unfence(&mut self, id: BrokerId) {
        let mut metadata = self.latest().clone();
        metadata.brokers.get_mut(&id).unwrap().fenced = false;
        self.publish_if_changed(metadata);
    }

    /// A broker has restarted. After an unclean shutdown it may have lost records, so it is not
    /// electable any more.
    pub(crate) fn register(&mut self, id: BrokerId, is_clean: bool) -> BrokerEpoch {
        let mut metadata = self.latest().clone();
        let epoch = self.next_epoch;
        self.next_epoch += 1;
        metadata.brokers.insert(id, Registration { epoch, fenced: false });
        let isr = metadata.isr.iter().copied().filter(|member| *member != id).collect();
        self.set_isr(&mut metadata, isr, (!is_clean).then_some(id));
        if metadata.leader == Some(id) {
            metadata.leader = None;
            metadata.leader_epoch += 1;
        }
        self.publish_if_changed(metadata);
        epoch
    }

    /// Removes a replica. This always starts a new leader epoch.
    pub(crate) fn remove_replica(&mut self, id: BrokerId) {
        let mut metadata = self.latest().clone();
        let isr: BTreeSet<_> =
            metadata.isr.iter().copied().filter(|member| *member != id).collect();
        let min = self.min_insync.min(metadata.replicas.len() - 1);
        // Like a reassignment: only if enough other replicas are in sync.
        if metadata.leader.is_none() || metadata.leader == Some(id) || isr.len() < min {
            return;
        }
        metadata.replicas.retain(|replica| *replica != id);
        self.set_isr(&mut metadata, isr, None);
        metadata.elr.remove(&id);
        metadata.leader_epoch += 1;
        self.publish_if_changed(metadata);
    }

    pub(crate) fn add_replica(&mut self, id: BrokerId) {
        let mut metadata = self.latest().clone();
        if !metadata.replicas.contains(&id) {
            metadata.replicas.push(id);
            self.publish_if_changed(metadata);
        }
    }

    pub(crate) fn elect(&mut self, id: BrokerId) {
        let mut metadata = self.latest().clone();
        if metadata.isr.contains(&id) && metadata.may_lead(id) && metadata.leader != Some(id) {
            metadata.leader = Some(id);
            metadata.leader_epoch += 1;
            self.publish_if_changed(metadata);
        }
    }

    pub(crate) fn alter_isr(
        &mut self,
        from: BrokerId,
        change: &IsrChange,
    ) -> Result<(), ErrorCode> {
        let mut metadata = self.latest().clone();
        if change.leader_epoch > metadata.leader_epoch
            || change.partition_epoch > metadata.partition_epoch
        {
            return Err(ErrorCode::NotController);
        }
        if change.leader_epoch < metadata.leader_epoch || metadata.leader != Some(from) {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if change.partition_epoch < metadata.partition_epoch {
            return Err(ErrorCode::InvalidUpdateVersion);
        }
        let isr: BTreeSet<_> = change.isr.iter().map(|member| member.broker_id).collect();
        assert!(isr.contains(&from), "the leader is in the proposed set: {change:?}");
        let eligible = change.isr.iter().all(|member| {
            let known = &metadata.brokers[&member.broker_id];
            let same_run = known.epoch == member.broker_epoch;
            metadata.replicas.contains(&member.broker_id) && !known.fenced && same_run
        });
        if !eligible {
            return Err(ErrorCode::IneligibleReplica);
        }
        self.set_isr(&mut metadata, isr, None);
        self.publish(metadata);
        Ok(())
    }

    fn set_isr(&self, metadata: &mut Metadata, isr: BTreeSet<BrokerId>, unclean: Option<BrokerId>) {
        let known: BTreeSet<_> = metadata.isr.union(&metadata.elr).copied().collect();
        let min = self.min_insync.min(metadata.replicas.len());
        metadata.elr = if isr.len() >= min {
            BTreeSet::new()
        } else {
            known.into_iter().filter(|id| !isr.contains(id) && Some(*id) != unclean).collect()
        };
        metadata.isr = isr;
    }

    /// Elects a leader if necessary, and publishes the metadata if it changed.
    fn publish_if_changed(&mut self, metadata: Metadata) {
        if metadata != *self.latest() {
            self.publish(metadata);
        }
    }

    /// Elects a leader if necessary, and publishes the metadata with a new partition epoch, even if
    /// nothing else changed.
    fn publish(&mut self, mut metadata: Metadata) {
        let keeps =
            metadata.leader.is_some_and(|id| metadata.isr.contains(&id) && metadata.may_lead(id));
        if !keeps {
            let candidates = if !metadata.isr.is_empty() {
                metadata.isr.clone()
            } else if !metadata.elr.is_empty() {
                metadata.elr.clone()
            } else {
                BTreeSet::from([metadata.last_leader])
            };
            let elected = candidates.into_iter().find(|id| metadata.may_lead(*id));
            if let Some(id) = elected.filter(|_| metadata.isr.is_empty()) {
                let isr = BTreeSet::from([id]);
                self.set_isr(&mut metadata, isr, None);
            }
            if metadata.leader != elected {
                metadata.leader = elected;
                metadata.leader_epoch += 1;
            }
        }
        metadata.last_leader = metadata.leader.unwrap_or(metadata.last_leader);
        metadata.partition_epoch += 1;
        self.versions.push(metadata);
    }
}
