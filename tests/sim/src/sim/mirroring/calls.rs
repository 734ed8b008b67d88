//! The script's requests. A call runs both clusters until its response has arrived.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tidemark_controller::{Command, Submission};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId, Offset, PartitionIndex, TopicPartition,
    api::Request,
    batch::Record,
    frame::{Frame, FrameKind, Preface, encode_head},
    kafka::messages::RequestHeader,
    messages::{
        Acks, ControllerCommandRequest, Durability, FetchPartition, FetchRequest, FetchResponse,
        InitProducerIdRequest, Isolation, ListOffsetsPartition, ListOffsetsRequest, OffsetQuery,
        ProducePartition, ProduceRequest, ProducerIdentity, TransactionalProducer,
    },
};

use super::pair::{Pair, Side};
use crate::{
    oracle::{bucket::delivered, violation},
    sim::{
        calls::OPERATOR,
        client::kafka,
        core::{MS, Micros, SECOND},
        heal::RunError,
        message::all_frames,
        network::{Address, ConnectionId, Delivery, Packet},
    },
};

pub(in crate::sim) const TIMEOUT_MS: u32 = 2_000;
/// The timeout of requests that read from the other cluster.
pub(in crate::sim) const LONG_TIMEOUT_MS: u32 = 10_000;
/// How long the script retries a request, and after how long it suspends the faults so that the
/// request can succeed.
const RETRY_TIMEOUT_US: Micros = 150 * SECOND;
const FAULTS_US: Micros = 15 * SECOND;

/// The response to a call, or the violation that an oracle found while the call was waiting.
pub(in crate::sim) type Called<T> = Result<Result<T, Failure>, RunError>;
/// A topic's name and a partition index.
pub(in crate::sim) type NamedPartition<'a> = (&'a str, PartitionIndex);

pub(in crate::sim) struct Call {
    /// What is sent once the connection is open.
    messages: Vec<Bytes>,
    /// The first message of the broker that has more than its preface.
    response: Option<Result<Bytes, Failure>>,
}

pub(in crate::sim) fn not_yet<T>(why: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::new(ErrorCode::NotReady, why))
}

impl Pair {
    pub(in crate::sim) fn call<R: Request>(
        &mut self,
        node: NodeId,
        request: &R,
        payload: &[u8],
    ) -> Called<R::Response> {
        let frame = self.exchange(node, (R::API.number(), TIMEOUT_MS), request, payload)?;
        Ok(frame.and_then(|frame| decode(&frame)))
    }

    pub(in crate::sim) fn call_slow<R: Request>(
        &mut self,
        side: Side,
        request: &R,
    ) -> Called<R::Response> {
        let node = self.any(side);
        self.call_slow_at(node, request)
    }

    pub(in crate::sim) fn call_slow_at<R: Request>(
        &mut self,
        node: NodeId,
        request: &R,
    ) -> Called<R::Response> {
        let frame = self.exchange(node, (R::API.number(), LONG_TIMEOUT_MS), request, &[])?;
        Ok(frame.and_then(|frame| decode(&frame)))
    }

    pub(in crate::sim) fn any(&mut self, side: Side) -> NodeId {
        *self.core.random.pick(&side.nodes())
    }

    /// Makes one attempt at the leader of a partition.
    pub(in crate::sim) fn at_leader<T>(
        &mut self,
        side: Side,
        (topic, partition): NamedPartition<'_>,
        attempt: impl FnOnce(&mut Self, NodeId, TopicPartition) -> Called<T>,
    ) -> Called<T> {
        let image = self.image(side);
        let found =
            image.topic(topic).and_then(|it| Some((it.partition(partition)?.leader?, it.id)));
        let Some((leader, topic_id)) = found else { return Ok(not_yet("there is no leader")) };
        attempt(self, leader, TopicPartition { topic_id, partition })
    }

    /// Repeats an attempt until it succeeds. If it never does, that violates `property`.
    pub(in crate::sim) fn retry<T>(
        &mut self,
        (property, what): (&'static str, &str),
        mut attempt: impl FnMut(&mut Self) -> Called<T>,
    ) -> Result<T, RunError> {
        let (began_us, had_faults) = (self.core.now_us(), self.are_faults_on);
        loop {
            let outcome = attempt(self)?;
            let took_us = self.core.now_us() - began_us;
            self.are_faults_on = had_faults && (outcome.is_ok() || took_us < FAULTS_US);
            match outcome {
                Ok(response) => return Ok(response),
                Err(failure) if took_us > RETRY_TIMEOUT_US => {
                    return Err(RunError::Liveness(violation(
                        property,
                        format!("{what}: {failure}"),
                    )));
                }
                Err(_) => self.wait(100 * MS).map_err(RunError::Safety)?,
            }
        }
    }

    /// Makes one attempt to write a batch. Returns its offset.
    pub(in crate::sim) fn produce(
        &mut self,
        side: Side,
        target: NamedPartition<'_>,
        batch: &[u8],
        transactional_id: Option<&str>,
    ) -> Called<Offset> {
        let batch_bytes = u32::try_from(batch.len()).expect("it is small");
        let written = self.at_leader(side, target, |pair, node, partition| {
            let request = ProduceRequest {
                acks: Acks::All,
                durability: Durability::Topic,
                timeout_ms: TIMEOUT_MS,
                partitions: vec![ProducePartition { partition, leader_epoch: None, batch_bytes }],
                transactional_id: transactional_id.map(str::to_owned),
            };
            let receipt =
                pair.call(node, &request, batch)?.and_then(|mut it| it.partitions.remove(0));
            Ok(receipt.map(|receipt| receipt.base_offset))
        })?;
        self.core.figures.operation(if written.is_ok() { "produce ok" } else { "produce failed" });
        Ok(written)
    }

    pub(in crate::sim) fn offset(
        &mut self,
        side: Side,
        target: NamedPartition<'_>,
        query: OffsetQuery,
    ) -> Called<Offset> {
        self.at_leader(side, target, |pair, node, partition| {
            let wanted =
                ListOffsetsPartition { partition, leader_epoch: None, query, timestamp_ms: 0 };
            let isolation = Isolation::ReadUncommitted;
            let listed =
                pair.call(node, &ListOffsetsRequest { partitions: vec![wanted], isolation }, &[])?;
            Ok(listed.and_then(|mut listed| Ok(listed.partitions.remove(0)?.offset)))
        })
    }

    /// What a `read_committed` consumer gets. It fails while a transaction is open.
    pub(in crate::sim) fn read_all(
        &mut self,
        side: Side,
        target: NamedPartition<'_>,
    ) -> Called<Vec<Record>> {
        let limits = [OffsetQuery::Earliest, OffsetQuery::Latest];
        let (start, end) =
            (self.offset(side, target, limits[0])?, self.offset(side, target, limits[1])?);
        let (mut offset, end, mut records) = match (start, end) {
            (Ok(start), Ok(end)) => (start, end, Vec::new()),
            (Err(failure), _) | (_, Err(failure)) => return Ok(Err(failure)),
        };
        while offset < end {
            let fetched = self.at_leader(side, target, |pair, node, partition| {
                let (max_bytes, isolation) = (1 << 20, Isolation::ReadCommitted);
                let partitions =
                    vec![FetchPartition { partition, leader_epoch: None, offset, max_bytes }];
                // It waits for a download from the bucket.
                let fetch = FetchRequest {
                    max_wait_ms: 500,
                    min_bytes: 1,
                    max_bytes,
                    partitions,
                    isolation,
                    rack: None,
                };
                let frame =
                    pair.exchange(node, (FetchRequest::API.number(), TIMEOUT_MS), &fetch, &[])?;
                Ok(frame.and_then(|it| {
                    Ok((decode::<FetchResponse>(&it)?.partitions.remove(0)?, it.payload))
                }))
            })?;
            let (found, bytes) = match fetched {
                Ok((_, bytes)) if bytes.is_empty() => return Ok(not_yet("a transaction is open")),
                Ok(fetched) => fetched,
                Err(failure) => return Ok(Err(failure)),
            };
            let aborted = found.stable.map_or_default(|it| it.aborted);
            let (some, next) =
                delivered(&bytes, &aborted, &(offset..end)).map_err(RunError::Safety)?;
            records.extend(some);
            offset = next;
        }
        Ok(Ok(records))
    }

    /// The batches of a fetch from one partition.
    pub(super) fn fetch(&mut self, node: NodeId, fetch: &FetchRequest) -> Called<Bytes> {
        let frame = self.exchange(node, (FetchRequest::API.number(), TIMEOUT_MS), fetch, &[])?;
        Ok(frame.map(|it| it.payload))
    }

    fn exchange(
        &mut self,
        node: NodeId,
        (api, timeout_ms): (u16, u32),
        request: &impl Serialize,
        payload: &[u8],
    ) -> Called<Frame> {
        let connection = self.begin(node, api, request, payload);
        self.await_end(connection, timeout_ms)?;
        Ok(self.end(connection))
    }

    /// Makes one request in Kafka's protocol.
    pub(super) fn call_kafka<R: kafka_protocol::protocol::Request>(
        &mut self,
        node: NodeId,
        version: i16,
        request: &R,
    ) -> Called<R::Response> {
        let connection =
            self.dial(node, vec![kafka::frame(RequestHeader::default(), version, request)]);
        self.await_end(connection, TIMEOUT_MS)?;
        Ok(self.close(connection).map(|message| {
            let (_, body) = kafka::responses(message).next().expect("a message has a response");
            kafka::response(version, body)
        }))
    }

    fn await_end(&mut self, connection: ConnectionId, timeout_ms: u32) -> Result<(), RunError> {
        let deadline_us = self.core.now_us() + Micros::from(timeout_ms + 500) * MS;
        while !self.has_ended(connection)
            && let Some(event) = self.core.next(deadline_us)
        {
            self.step(event).map_err(RunError::Safety)?;
        }
        Ok(())
    }

    /// Sends a request on a new connection, and does not wait.
    pub(in crate::sim) fn begin(
        &mut self,
        node: NodeId,
        api: u16,
        request: &impl Serialize,
        payload: &[u8],
    ) -> ConnectionId {
        let head = encode_head(FrameKind::Request, api, 1, request, payload.len());
        let request = [&head.expect("requests are small"), payload].concat().into();
        self.dial(node, vec![Bytes::copy_from_slice(&Preface::OURS.encode()), request])
    }

    fn dial(&mut self, node: NodeId, messages: Vec<Bytes>) -> ConnectionId {
        let connection = self.net.dial(&mut self.core, Address::Client(OPERATOR), node);
        self.calls.insert(connection, Call { messages, response: None });
        connection
    }

    pub(in crate::sim) fn has_ended(&self, connection: ConnectionId) -> bool {
        self.calls[&connection].response.is_some()
    }

    /// Closes the connection, and returns the response if one has arrived.
    pub(in crate::sim) fn end(&mut self, connection: ConnectionId) -> Result<Frame, Failure> {
        Ok(all_frames(&self.close(connection)?).next().expect("a message has a frame"))
    }

    fn close(&mut self, connection: ConnectionId) -> Result<Bytes, Failure> {
        self.net.close(&mut self.core, connection, Address::Client(OPERATOR));
        self.calls.remove(&connection).and_then(|call| call.response).unwrap_or_else(unanswered)
    }

    pub(in crate::sim) fn deliver_to_script(
        &mut self,
        Delivery { connection, to, packet, .. }: Delivery,
    ) {
        let Some(call) = self.calls.get_mut(&connection).filter(|it| it.response.is_none()) else {
            return;
        };
        match packet {
            Packet::Accepted => {
                for message in call.messages.clone() {
                    self.net.send(&mut self.core, connection, to, message);
                }
            }
            Packet::Message(message) if *message == Preface::OURS.encode() => {}
            Packet::Message(message) => call.response = Some(Ok(message)),
            Packet::Closed | Packet::Open => call.response = Some(unanswered()),
        }
    }
}

/// Submits a command until it succeeds. The error `repeated` counts as success, because a retry
/// gets it if only the first response was lost.
pub(in crate::sim) fn submit(
    pair: &mut Pair,
    command: &Command,
    repeated: ErrorCode,
) -> Result<(), RunError> {
    submit_at(pair, Side::East, command, repeated)
}

pub(super) fn submit_at(
    pair: &mut Pair,
    side: Side,
    command: &Command,
    repeated: ErrorCode,
) -> Result<(), RunError> {
    let command = Submission::Command(command.clone()).encode();
    let request = ControllerCommandRequest { command, timeout_ms: TIMEOUT_MS };
    pair.retry(("L1", "a command"), |pair| {
        let node = pair.any(side);
        let is_done = |it: Failure| if it.code == repeated { Ok(()) } else { Err(it) };
        Ok(pair.call(node, &request, &[])?.map(drop).or_else(is_done))
    })
}

/// Tries the nodes of a cluster in turn, to find a coordinator.
pub(in crate::sim) fn at_coordinator<T>(
    pair: &mut Pair,
    side: Side,
    mut attempt: impl FnMut(&mut Pair, u32) -> Called<T>,
) -> Called<T> {
    let mut outcome = not_yet("there is no coordinator");
    for node in side.nodes() {
        outcome = attempt(pair, node)?;
        if outcome.is_ok() {
            break;
        }
    }
    Ok(outcome)
}

pub(in crate::sim) fn init(pair: &mut Pair, id: Option<&str>) -> Called<ProducerIdentity> {
    init_at(pair, Side::East, id)
}

pub(super) fn init_at(pair: &mut Pair, side: Side, id: Option<&str>) -> Called<ProducerIdentity> {
    let transaction = id.map(|id| TransactionalProducer {
        transactional_id: id.to_owned(),
        transaction_timeout_ms: 20_000,
        expected: None,
    });
    let request = InitProducerIdRequest { timeout_ms: TIMEOUT_MS, transaction };
    at_coordinator(pair, side, |pair, node| {
        Ok(pair.call(node, &request, &[])?.map(|it| it.producer))
    })
}

fn unanswered() -> Result<Bytes, Failure> {
    Err(Failure::new(ErrorCode::Timeout, "no response"))
}

pub(in crate::sim) fn decode<T: DeserializeOwned>(frame: &Frame) -> Result<T, Failure> {
    frame.message().expect("a broker's response can be decoded")
}
