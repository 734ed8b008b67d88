//! A short metadata log with two runs of one broker, and a topic that is created between them.

use tidemark_controller::{Image, IncarnationId, Record};
use tidemark_protocol::{
    BrokerEpoch, DirectoryId, TopicId, TopicPartition, messages::TopicSettings,
};

pub const ID: TopicPartition = TopicPartition { topic_id: TopicId([7; 16]), partition: 0 };
/// What the first process is registered with, and the second.
pub const EPOCHS: [BrokerEpoch; 2] = [0, 3];
/// Who the first process is, and the second.
pub const FIRST: u8 = 2;
pub const SECOND: u8 = 1;
/// Entries that the second process knows at first: the topic is not among them.
pub const OLD: usize = 2;

/// The broker registers, a topic is created, and the broker registers once more.
pub fn history() -> Vec<Vec<Record>> {
    let registered = |incarnation: u8| Record::BrokerRegistered {
        broker_id: 1,
        incarnation: IncarnationId([incarnation; 16]),
        directory: DirectoryId([1; 16]),
        host: "one".to_owned(),
        port: 9092,
        rack: None,
        supports_access: true,
    };
    let unfenced = |broker_epoch| Record::BrokerChanged {
        broker_id: 1,
        broker_epoch,
        fenced: false,
        in_controlled_shutdown: false,
        draining: false,
        read_only: false,
        supports_access: true,
    };
    let settings = TopicSettings::default();
    let (id, name) = (ID.topic_id, "t".to_owned());
    let topic = Record::TopicCreated { id, name, settings, given: None };
    let (topic_id, first_partition, replicas) = (ID.topic_id, 0, vec![vec![1]]);
    let partitions = Record::PartitionsAdded { topic_id, first_partition, replicas };
    vec![
        vec![registered(FIRST)],
        vec![unfenced(EPOCHS[0])],
        vec![topic, partitions],
        vec![registered(SECOND)],
        vec![unfenced(EPOCHS[1])],
    ]
}

/// The metadata after the first `entries` of [`history`].
pub fn image(entries: usize) -> Image {
    let mut image = Image::default();
    for (index, records) in (0..).zip(history().into_iter().take(entries)) {
        image.apply(index, &records).expect("the history is valid");
    }
    image
}
