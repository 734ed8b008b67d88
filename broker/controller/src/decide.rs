//! Evaluates a command, which yields either a rejection, or records to commit and a response to
//! send once they are committed. There is one file per command. Evaluation is pure: the same image
//! and command give the same decision.

mod add_partitions;
mod allocate_producer_ids;
mod alter_partitions;
pub(crate) mod alter_topic;
pub(crate) mod broker_state;
mod change;
mod change_access;
mod complete_moves;
mod create_topic;
mod delete_topic;
mod elect_compared;
mod elect_leaders;
mod placement;
pub(crate) mod reassign;
pub(crate) mod register_broker;
mod unregister_broker;

use std::{collections::BTreeMap, sync::Arc};

use tidemark_protocol::{
    BrokerEpoch, BrokerId, ErrorCode, Failure, PartitionIndex, TopicId, TopicPartition,
    limits::{REQUEST_PARTITIONS_MAX, TOPIC_PARTITIONS_MAX},
};

use self::change::{Change, ChangedPartition};
pub use crate::definitions::CLUSTER_PARTITIONS_MAX;
use crate::{
    command::{Answer, Command},
    election::ElectCompared,
    image::{Broker, Image, Partition, Topic},
    leader_racks::LeaderRacks,
    moves::CompleteMoves,
    names::quote,
    record::{self, PartitionChange, Record},
    settings::TopicConfig,
};

impl Image {
    /// The response that the command would get on this image.
    pub fn validate(&self, command: &Command) -> Result<Answer, Failure> {
        self.decide(command).map(|(_records, answer)| answer)
    }

    /// Checks the command against this image and returns the records to commit. They apply to this
    /// image only.
    pub fn decide(&self, command: &Command) -> Result<record::Decision, Failure> {
        self.check_not_mirrored(command)?;
        self.dispatch(command)
    }

    /// Like [`Self::decide`], for the leaders that comparisons of logs have chosen.
    pub fn decide_compared(&self, command: &ElectCompared) -> Result<Vec<Record>, Failure> {
        elect_compared::decide(self, command)
    }

    /// Like [`Self::decide`], for the moves whose remaining replicas have been verified.
    pub fn decide_verified(&self, command: &CompleteMoves) -> Result<Vec<Record>, Failure> {
        complete_moves::decide(self, command)
    }

    pub(crate) fn dispatch(&self, command: &Command) -> Result<record::Decision, Failure> {
        match command {
            Command::RegisterBroker(command) => register_broker::decide(self, command),
            Command::FenceBroker(run) => broker_state::fence(self, *run),
            Command::UnfenceBroker(run) => broker_state::unfence(self, *run),
            Command::MakeReadOnly(run) => broker_state::make_read_only(self, *run),
            Command::BeginControlledShutdown(run) => broker_state::begin_shutdown(self, *run),
            Command::SetDraining(command) => broker_state::set_draining(self, *command),
            Command::UnregisterBroker(command) => unregister_broker::decide(self, *command),
            Command::CreateTopic(command) => create_topic::decide(self, command),
            Command::DeleteTopic(command) => delete_topic::decide(self, command),
            Command::AlterTopic(command) => alter_topic::decide(self, command),
            Command::AddPartitions(command) => add_partitions::decide(self, command),
            Command::AlterPartitions(command) => alter_partitions::decide(self, command),
            Command::ElectLeaders(command) => elect_leaders::decide(self, command),
            Command::Reassign(command) => reassign::decide(self, command),
            Command::SetReplicationThrottle { bytes_per_second } => {
                let records = throttle(self, *bytes_per_second).into_iter().collect();
                Ok((records, Answer::ReplicationThrottleSet))
            }
            Command::AllocateProducerIds(run) => allocate_producer_ids::decide(self, *run),
            Command::ChangeAccess { changes } => change_access::decide(self, changes),
        }
    }

    /// Checks that a topic may have `total` partitions, of which `added` are new to the cluster.
    fn check_partition_count(&self, total: u32, added: u32) -> Result<(), Failure> {
        let refuse = |message| Err(Failure::new(ErrorCode::InvalidPartitions, message));
        if total == 0 || total > TOPIC_PARTITIONS_MAX {
            return refuse(format!(
                "a topic must have 1 to {TOPIC_PARTITIONS_MAX} partitions, not {total}"
            ));
        }
        let room = CLUSTER_PARTITIONS_MAX.saturating_sub(self.partition_count());
        if added > room {
            return refuse(format!(
                "the cluster can hold {CLUSTER_PARTITIONS_MAX} partitions and has room for {room} \
                 more, not for {added}; delete topics, or ask for fewer partitions"
            ));
        }
        Ok(())
    }

    pub(crate) fn require_partition(
        &self,
        id: TopicPartition,
    ) -> Result<(&Arc<Topic>, &Arc<Partition>), Failure> {
        let found = self
            .topic_by_id(id.topic_id)
            .and_then(|topic| Some((topic, topic.partition(id.partition)?)));
        found.ok_or_else(|| {
            let message = format!("there is no partition {id}");
            Failure::new(ErrorCode::UnknownTopicOrPartition, message)
        })
    }

    /// The broker, if `epoch` is the one of its present registration.
    pub(crate) fn require_run(&self, id: BrokerId, epoch: BrokerEpoch) -> Result<&Broker, Failure> {
        let broker = self.require_broker(id)?;
        if broker.epoch != epoch {
            let message = format!(
                "broker {id} is registered with epoch {}, not {epoch}: it has restarted",
                broker.epoch
            );
            return Err(Failure::new(ErrorCode::StaleBrokerEpoch, message));
        }
        Ok(broker)
    }

    /// This image with other states of some brokers, to decide what follows from it.
    pub(crate) fn with_brokers(&self, brokers: impl IntoIterator<Item = Broker>) -> Self {
        let mut image = self.clone();
        Arc::make_mut(&mut image.brokers).extend(brokers.into_iter().map(|it| (it.id, it)));
        image
    }

    /// All partitions with their topics, in the order of topic ids.
    pub(crate) fn partitions(
        &self,
    ) -> impl Iterator<Item = (&Arc<Topic>, PartitionIndex, &Arc<Partition>)> {
        let topics = self.topics.iter().map(|(_, topic)| topic);
        topics.flat_map(|topic| {
            (0..).zip(&topic.partitions).map(move |(index, partition)| (topic, index, partition))
        })
    }
}

/// New states of partitions, collected into one record per topic.
#[derive(Default)]
struct Changes(BTreeMap<TopicId, Vec<PartitionChange>>);

impl Changes {
    fn add(
        &mut self,
        topic_id: TopicId,
        partition: PartitionIndex,
        after: Option<ChangedPartition>,
    ) {
        if let Some(ChangedPartition { state, is_unclean }) = after {
            let change = PartitionChange { partition, state, is_unclean };
            self.0.entry(topic_id).or_default().push(change);
        }
    }

    fn into_records(self) -> impl Iterator<Item = Record> {
        self.0
            .into_iter()
            .map(|(topic_id, changes)| Record::PartitionsChanged { topic_id, changes })
    }
}

/// Adds partitions from `first_partition` on. Brokers that are not eligible leave the in-sync sets
/// in the same entry.
fn new_partitions(
    image: &Image,
    topic_id: TopicId,
    config: &TopicConfig,
    racks: LeaderRacks<'_>,
    first_partition: PartitionIndex,
    mut replicas: Vec<Vec<BrokerId>>,
) -> impl Iterator<Item = Record> + use<> {
    let mut changes = Changes::default();
    for (partition, replicas) in (first_partition..).zip(&mut replicas) {
        racks.sort(image, replicas);
        let fresh = Partition::new(replicas.clone());
        changes.add(topic_id, partition, Change::of(image, config, &fresh).build());
    }
    let added = Record::PartitionsAdded { topic_id, first_partition, replicas };
    std::iter::once(added).chain(changes.into_records())
}

/// The record of a broker's present state.
fn broker_changed(broker: &Broker) -> Record {
    Record::BrokerChanged {
        broker_id: broker.id,
        broker_epoch: broker.epoch,
        fenced: broker.fenced,
        in_controlled_shutdown: broker.in_controlled_shutdown,
        draining: broker.draining,
        read_only: broker.read_only,
        supports_access: true,
    }
}

fn throttle(image: &Image, bytes_per_second: Option<u64>) -> Option<Record> {
    let is_new = image.replication_throttle != bytes_per_second;
    is_new.then_some(Record::ReplicationThrottled { bytes_per_second })
}

/// Refuses more partitions than one decision can handle.
fn check_request_partitions(count: usize) -> Result<(), Failure> {
    if count <= REQUEST_PARTITIONS_MAX {
        return Ok(());
    }
    let message = format!(
        "a request can name at most {REQUEST_PARTITIONS_MAX} partitions, not {count}; split it"
    );
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}

fn duplicate_partition(topic: &Topic, partition: PartitionIndex) -> Failure {
    let message = format!(
        "{}/{partition} is in the request twice; name each partition once",
        quote(&topic.name)
    );
    Failure::new(ErrorCode::InvalidRequest, message)
}
