//! Notes how a broker answers produce and fetch requests, for the oracles.

use std::collections::BTreeMap;

use tidemark_broker::simulation::SimBroker;
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    messages::{Acks, Operation},
};

use crate::{
    oracle::rights::{Decision, Granted},
    sim::{
        client::ClientId,
        message::{Correlation, Request, Response},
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
    asked: BTreeMap<(ConnectionId, Correlation), Asked>,
    /// The ends of what all in-sync replicas have acknowledged.
    pub acknowledged: Vec<(TopicPartition, Offset)>,
    /// Last stable offsets that readers got.
    pub shown: Vec<(TopicPartition, Offset)>,
    pub decisions: Vec<Decision>,
}

impl Served {
    pub(super) fn asked(
        &mut self,
        key: (ConnectionId, Correlation),
        client: ClientId,
        request: &Request,
        broker: &SimBroker,
    ) {
        let (partition, acks) = match request {
            Request::Produce { partition, acks, .. } => (*partition, Some(*acks)),
            Request::Fetch { partition, .. } => (*partition, None),
            _ => return,
        };
        let metadata_index = broker.image().metadata_index();
        self.asked.insert(key, Asked { client, partition, acks, metadata_index });
    }

    pub(super) fn answered(
        &mut self,
        key: (ConnectionId, Correlation),
        outcome: &Result<Response, Failure>,
        broker: &SimBroker,
    ) {
        let Some(Asked { client, partition, acks, metadata_index }) = self.asked.remove(&key)
        else {
            return;
        };
        let granted = match outcome {
            Ok(Response::Produce(receipt)) => {
                let end = receipt.base_offset + u64::from(receipt.record_count);
                self.acknowledged.extend((acks == Some(Acks::All)).then_some((partition, end)));
                Granted::InEpoch(receipt.leader_epoch)
            }
            Ok(Response::Fetch(fetched)) => {
                self.shown
                    .extend(fetched.stable.as_ref().map(|it| (partition, it.last_stable_offset)));
                Granted::InEpoch(fetched.leader_epoch)
            }
            Err(Failure { code: ErrorCode::TopicNotAuthorized, .. }) => Granted::No,
            _ => return,
        };
        let operation = if acks.is_some() { Operation::Write } else { Operation::Read };
        let metadata = metadata_index..=broker.image().metadata_index();
        self.decisions.push(Decision { client, operation, partition, metadata, granted });
    }
}
