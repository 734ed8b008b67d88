//! Notes how a broker answers produce and fetch requests, for the oracles.

use std::collections::BTreeMap;

use tidemark_broker::simulation::SimBroker;
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    frame::Frame,
    message::Api,
    messages::{Acks, FetchRequest, FetchResponse, Operation, ProduceRequest, ProduceResponse},
};

use crate::{
    oracle::rights::{Decision, Granted},
    sim::{
        client::ClientId,
        message::{Message, all_frames},
        network::ConnectionId,
    },
};

#[derive(Debug)]
struct Asked {
    client: ClientId,
    partition: TopicPartition,
    /// `None`: it is a fetch.
    acks: Option<Acks>,
    metadata_index: u64,
}

/// The oracles take out what they have checked.
#[derive(Debug, Default)]
pub struct Served {
    asked: BTreeMap<(ConnectionId, u32), Asked>,
    /// The ends of what all in-sync replicas have acknowledged.
    pub acknowledged: Vec<(TopicPartition, Offset)>,
    /// Last stable offsets that readers got.
    pub shown: Vec<(TopicPartition, Offset)>,
    pub decisions: Vec<Decision>,
}

impl Served {
    pub(super) fn asked(
        &mut self,
        connection: ConnectionId,
        client: ClientId,
        message: &Message,
        broker: &SimBroker,
    ) {
        for frame in all_frames(message) {
            let (partition, acks) = match Api::from_number(frame.api) {
                Some(Api::Produce) => {
                    let request: ProduceRequest = frame.message().expect("a client has encoded it");
                    (request.partitions[0].partition, Some(request.acks))
                }
                Some(Api::Fetch) => {
                    let request: FetchRequest = frame.message().expect("a client has encoded it");
                    (request.partitions[0].partition, None)
                }
                _ => continue,
            };
            let metadata_index = broker.image().metadata_index();
            let asked = Asked { client, partition, acks, metadata_index };
            self.asked.insert((connection, frame.correlation), asked);
        }
    }

    pub(super) fn answered(
        &mut self,
        connection: ConnectionId,
        message: &Message,
        broker: &SimBroker,
    ) {
        if self.asked.range((connection, 0)..=(connection, u32::MAX)).next().is_none() {
            return;
        }
        for frame in all_frames(message) {
            let Some(asked) = self.asked.remove(&(connection, frame.correlation)) else { continue };
            let granted = match self.note(&asked, &frame) {
                Ok(granted) => granted,
                Err(Failure { code: ErrorCode::TopicNotAuthorized, .. }) => Granted::No,
                Err(_) => continue,
            };
            let Asked { client, partition, acks, metadata_index } = asked;
            let operation = if acks.is_some() { Operation::Write } else { Operation::Read };
            let metadata = metadata_index..=broker.image().metadata_index();
            self.decisions.push(Decision { client, operation, partition, metadata, granted });
        }
    }

    /// Notes what an answer promises.
    fn note(&mut self, asked: &Asked, frame: &Frame) -> Result<Granted, Failure> {
        let Some(acks) = asked.acks else {
            let answer: Result<FetchResponse, Failure> =
                frame.message().expect("a broker has encoded it");
            let fetched = answer?.partitions.remove(0)?;
            self.shown.extend(fetched.stable.map(|it| (asked.partition, it.last_stable_offset)));
            return Ok(Granted::InEpoch(fetched.leader_epoch));
        };
        let answer: Result<ProduceResponse, Failure> =
            frame.message().expect("a broker has encoded it");
        let receipt = answer?.partitions.remove(0)?;
        let end = receipt.base_offset + u64::from(receipt.record_count);
        self.acknowledged.extend((acks == Acks::All).then_some((asked.partition, end)));
        Ok(Granted::InEpoch(receipt.leader_epoch))
    }
}
