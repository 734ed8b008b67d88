//! Follows a fetch session on the wire, to know which partitions an incremental request is about.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidemark_broker::simulation::SimBroker;
use tidemark_protocol::{
    ErrorCode, TopicId, TopicPartition,
    kafka::messages::FetchRequest,
    messages::{Isolation, Operation},
};

use crate::{
    oracle::{
        rights::{Decision, Granted},
        waiting::Waiting,
    },
    sim::client::{ClientId, kafka::session::fetched},
};

/// The session of one connection, which carries no other requests.
#[derive(Debug, Default)]
pub(super) struct Session {
    partitions: BTreeMap<TopicPartition, Waiting>,
    unanswered: Option<Asked>,
}

#[derive(Debug)]
pub(super) struct Asked {
    pub(super) client: ClientId,
    pub(super) version: i16,
    pub(super) metadata_index: u64,
    pub(super) may_wait: bool,
}

impl Session {
    pub(super) fn asked(&mut self, request: &FetchRequest, asked: Asked) {
        if request.session_epoch == 0 {
            self.partitions.clear();
        }
        for topic in &request.topics {
            for wanted in &topic.partitions {
                let waiting = Waiting {
                    leader_epoch: u32::try_from(wanted.current_leader_epoch).ok(),
                    offset: wanted.fetch_offset.cast_unsigned(),
                    isolation: Isolation::ReadUncommitted,
                    has_rack: !request.rack_id.is_empty(),
                };
                self.partitions.insert(id(topic.topic_id.into_bytes(), wanted.partition), waiting);
            }
        }
        for topic in &request.forgotten_topics_data {
            for index in &topic.partitions {
                self.partitions.remove(&id(topic.topic_id.into_bytes(), *index));
            }
        }
        self.unanswered = Some(asked);
    }

    /// All partitions of the session, whether or not the request lists them, while a fetch may be
    /// waiting for records. Returns none while any of them has acknowledged records before their
    /// fsync, because the whole response waits for that fsync.
    pub(super) fn waiting(
        &self,
        broker: &SimBroker,
    ) -> impl Iterator<Item = (TopicPartition, Waiting)> {
        let waits = self.unanswered.as_ref().is_some_and(|asked| asked.may_wait)
            && !self.partitions.keys().any(|id| broker.has_acknowledged_early(*id));
        self.partitions.iter().filter(move |_| waits).map(|(id, waiting)| (*id, *waiting))
    }

    /// The ACL decisions that a response shows.
    pub(super) fn on_response(&mut self, response: Bytes, metadata_index: u64) -> Vec<Decision> {
        let asked = self.unanswered.take().expect("a response has a request");
        let partitions = fetched(asked.version, response).map(|fetched| fetched.partitions);
        let decisions = partitions.into_iter().flatten().filter_map(|(partition, outcome)| {
            let granted = match outcome {
                Ok(_) => Granted::InEpoch(0),
                Err(failure) if failure.code == ErrorCode::TopicNotAuthorized => Granted::No,
                Err(_) => return None,
            };
            let (client, metadata) = (asked.client, asked.metadata_index..=metadata_index);
            Some(Decision { client, operation: Operation::Read, partition, metadata, granted })
        });
        decisions.collect()
    }
}

fn id(topic_id: [u8; 16], index: i32) -> TopicPartition {
    TopicPartition { topic_id: TopicId(topic_id), partition: index.cast_unsigned() }
}
