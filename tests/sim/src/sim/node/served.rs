//! Records how a broker responds to produce and fetch requests, for the oracles.

mod kafka;
mod session;

use std::collections::BTreeMap;

use tidemark_broker::simulation::SimBroker;
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    api::Api,
    frame::Frame,
    messages::{Acks, FetchRequest, FetchResponse, Operation, ProduceRequest, ProduceResponse},
};

use self::{kafka::Original, session::Session};
use crate::{
    oracle::{
        rights::{Decision, Granted},
        waiting::Waiting,
    },
    sim::{
        client::{ClientId, kafka::responses},
        message::{Message, all_frames},
        network::ConnectionId,
    },
};

#[derive(Debug)]
struct Asked {
    client: ClientId,
    request: Request,
    metadata_index: u64,
}

#[derive(Debug)]
struct Request {
    partition: TopicPartition,
    kind: Kind,
    /// The original Kafka request, or `None` if the request used the native protocol.
    kafka: Option<Original>,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Produce { is_for_all: bool },
    Fetch(Option<Waiting>),
}

/// What a successful response promises.
struct Reported {
    /// The end of the produced records, or the last stable offset for a reader that asked for it.
    offset: Option<Offset>,
    granted: Granted,
}

/// A broker's outstanding requests, and the results that the oracles have yet to check.
#[derive(Debug, Default)]
pub struct Served {
    /// The outstanding requests on each open client connection.
    asked: BTreeMap<ConnectionId, BTreeMap<u64, Asked>>,
    sessions: BTreeMap<ConnectionId, Session>,
    /// The end offsets of writes that were acknowledged with acks=all.
    pub acknowledged: Vec<(TopicPartition, Offset)>,
    /// The end offsets of all acknowledged writes.
    pub receipts: Vec<(TopicPartition, Offset, Granted)>,
    /// The last stable offsets that were reported to consumers.
    pub shown: Vec<(TopicPartition, Offset)>,
    pub decisions: Vec<Decision>,
}

impl Served {
    pub(super) fn opened(&mut self, connection: ConnectionId) {
        self.asked.insert(connection, BTreeMap::new());
    }

    pub(super) fn closed(&mut self, connection: ConnectionId) {
        self.asked.remove(&connection);
        self.sessions.remove(&connection);
    }

    /// Notes the requests in a message. Returns whether one is a produce request.
    pub(super) fn asked(
        &mut self,
        connection: ConnectionId,
        client: ClientId,
        message: &Message,
        broker: &SimBroker,
    ) -> bool {
        let Some(asked) = self.asked.get_mut(&connection) else { return false };
        let (image, mut is_produce) = (broker.image(), false);
        if let Some((version, request)) = kafka::session_request(message) {
            let (metadata_index, may_wait) = (image.metadata_index(), request.max_wait_ms > 0);
            let asked = session::Asked { client, version, metadata_index, may_wait };
            self.sessions.entry(connection).or_default().asked(&request, asked);
            return false;
        }
        let native = all_frames(message).filter_map(|frame| native_request(&frame));
        for (correlation, request) in native.chain(kafka::request(message, &image)) {
            is_produce |= matches!(request.kind, Kind::Produce { .. });
            let metadata_index = image.metadata_index();
            asked.insert(correlation, Asked { client, request, metadata_index });
        }
        is_produce
    }

    /// The outstanding fetches that may wait for records.
    pub fn waiting(&self, broker: &SimBroker) -> impl Iterator<Item = (TopicPartition, Waiting)> {
        let requests = self.asked.values().flat_map(BTreeMap::values).map(|asked| &asked.request);
        let sessionless = requests.filter_map(|request| match request.kind {
            Kind::Fetch(waiting) => Some((request.partition, waiting?)),
            Kind::Produce { .. } => None,
        });
        sessionless.chain(self.sessions.values().flat_map(|session| session.waiting(broker)))
    }

    pub(super) fn on_response(
        &mut self,
        connection: ConnectionId,
        message: &Message,
        broker: &SimBroker,
    ) {
        if let Some(session) = self.sessions.get_mut(&connection) {
            for (_, response) in responses(message.clone()) {
                self.decisions
                    .extend(session.on_response(response, broker.image().metadata_index()));
            }
        }
        let Some(asked) = self.asked.get_mut(&connection) else { return };
        let Some((_, first)) = asked.first_key_value() else { return };
        let completed: Vec<_> = if first.request.kafka.is_some() {
            let completed = responses(message.clone()).filter_map(|(correlation, response)| {
                let asked = asked.remove(&correlation)?;
                let reported = asked.request.kafka.as_ref()?.reported(response);
                Some((asked, reported))
            });
            completed.collect()
        } else {
            let completed = all_frames(message).filter_map(|frame| {
                let asked = asked.remove(&frame.correlation.into())?;
                let reported = native_reported(asked.request.kind, &frame);
                Some((asked, reported))
            });
            completed.collect()
        };
        for (asked, reported) in completed {
            self.note(&asked, reported, broker);
        }
    }

    fn note(&mut self, asked: &Asked, reported: Result<Reported, Failure>, broker: &SimBroker) {
        let Reported { offset, granted } = match reported {
            Ok(reported) => reported,
            Err(Failure { code: ErrorCode::TopicNotAuthorized, .. }) => {
                Reported { offset: None, granted: Granted::No }
            }
            Err(_) => return,
        };
        let (client, partition) = (asked.client, asked.request.partition);
        let promised = offset.map(|offset| (partition, offset));
        let operation = match asked.request.kind {
            Kind::Produce { is_for_all } => {
                self.acknowledged.extend(promised.filter(|_| is_for_all));
                self.receipts.extend(offset.map(|end| (partition, end, granted)));
                Operation::Write
            }
            Kind::Fetch(_) => {
                self.shown.extend(promised);
                Operation::Read
            }
        };
        let metadata = asked.metadata_index..=broker.image().metadata_index();
        self.decisions.push(Decision { client, operation, partition, metadata, granted });
    }
}

fn native_request(frame: &Frame) -> Option<(u64, Request)> {
    let (partition, kind) = match Api::from_number(frame.api)? {
        Api::Produce => {
            let request: ProduceRequest = frame.message().expect("a client has encoded it");
            let is_for_all = request.acks == Acks::All;
            (request.partitions[0].partition, Kind::Produce { is_for_all })
        }
        Api::Fetch => {
            let request: FetchRequest = frame.message().expect("a client has encoded it");
            let (wanted, isolation) = (&request.partitions[0], request.isolation);
            let waiting = Waiting {
                leader_epoch: wanted.leader_epoch,
                offset: wanted.offset,
                isolation,
                has_rack: request.rack.is_some(),
            };
            (wanted.partition, Kind::Fetch((request.max_wait_ms > 0).then_some(waiting)))
        }
        _ => return None,
    };
    Some((frame.correlation.into(), Request { partition, kind, kafka: None }))
}

fn native_reported(kind: Kind, frame: &Frame) -> Result<Reported, Failure> {
    if let Kind::Fetch(_) = kind {
        let response: Result<FetchResponse, Failure> =
            frame.message().expect("a broker has encoded it");
        let fetched = response?.partitions.remove(0)?;
        let offset = fetched.stable.map(|stable| stable.last_stable_offset);
        return Ok(Reported { offset, granted: Granted::InEpoch(fetched.leader_epoch) });
    }
    let response: Result<ProduceResponse, Failure> =
        frame.message().expect("a broker has encoded it");
    let receipt = response?.partitions.remove(0)?;
    let offset = Some(receipt.base_offset + u64::from(receipt.record_count));
    Ok(Reported { offset, granted: Granted::InEpoch(receipt.leader_epoch) })
}
