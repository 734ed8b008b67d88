//! The script's requests. A call runs both clusters until its response has arrived.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId, Offset, PartitionIndex, TopicPartition,
    batch::Record,
    frame::{Frame, FrameKind, Preface, encode_head},
    message::{AddedRequest, Request},
    messages::{
        FetchPartition, FetchRequest, FetchResponse, Isolation, ListOffsetsPartition,
        ListOffsetsRequest, OffsetQuery,
    },
};

use super::pair::{Pair, Side};
use crate::{
    oracle::{bucket::delivered, violation},
    sim::{
        bucket::OPERATOR,
        core::{MS, Micros, SECOND},
        heal::Wrong,
        message::all_frames,
        network::{Address, ConnectionId, Delivery, Parcel},
    },
};

pub(super) const TIMEOUT_MS: u32 = 2_000;
/// For requests that read from the other cluster.
pub(super) const LONG_TIMEOUT_MS: u32 = 10_000;
/// For how long the script repeats a request, and when the faults stop so that it can succeed.
const INSIST_US: Micros = 150 * SECOND;
const FAULTS_US: Micros = 15 * SECOND;

/// The response, unless an oracle has ended the run meanwhile.
pub(super) type Called<T> = Result<Result<T, Failure>, Wrong>;
/// A partition by its topic's name.
pub(super) type Place<'a> = (&'a str, PartitionIndex);

pub(super) struct Call {
    connection: ConnectionId,
    request: Bytes,
    response: Option<Result<Frame, Failure>>,
}

pub(super) fn not_yet<T>(why: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::new(ErrorCode::NotReady, why))
}

impl Pair {
    pub(super) fn call<R: Request>(
        &mut self,
        node: NodeId,
        request: &R,
        payload: &[u8],
    ) -> Called<R::Response> {
        let frame = self.exchange(node, (R::API.number(), TIMEOUT_MS), request, payload)?;
        Ok(frame.and_then(|frame| decode(&frame)))
    }

    pub(super) fn call_added<R: AddedRequest>(
        &mut self,
        side: Side,
        request: &R,
    ) -> Called<R::Response> {
        let node = self.any(side);
        let frame = self.exchange(node, (R::API.number(), LONG_TIMEOUT_MS), request, &[])?;
        Ok(frame.and_then(|frame| decode(&frame)))
    }

    pub(super) fn any(&mut self, side: Side) -> NodeId {
        *self.core.random.pick(&side.nodes())
    }

    /// Makes one attempt at the leader of a partition.
    pub(super) fn at_leader<T>(
        &mut self,
        side: Side,
        (topic, partition): Place<'_>,
        attempt: impl FnOnce(&mut Self, NodeId, TopicPartition) -> Called<T>,
    ) -> Called<T> {
        let image = self.image(side);
        let found =
            image.topic(topic).and_then(|it| Some((it.partition(partition)?.leader?, it.id)));
        let Some((leader, topic_id)) = found else { return Ok(not_yet("there is no leader")) };
        attempt(self, leader, TopicPartition { topic_id, partition })
    }

    /// Repeats an attempt until it succeeds. If it never does, that violates `property`.
    pub(super) fn insist<T>(
        &mut self,
        (property, what): (&'static str, &str),
        mut attempt: impl FnMut(&mut Self) -> Called<T>,
    ) -> Result<T, Wrong> {
        let (began_us, had_faults) = (self.core.now_us(), self.are_faults_on);
        loop {
            let outcome = attempt(self)?;
            let took_us = self.core.now_us() - began_us;
            self.are_faults_on = had_faults && (outcome.is_ok() || took_us < FAULTS_US);
            match outcome {
                Ok(response) => return Ok(response),
                Err(failure) if took_us > INSIST_US => {
                    return Err(Wrong::Liveness(violation(property, format!("{what}: {failure}"))));
                }
                Err(_) => self.wait(100 * MS).map_err(Wrong::Safety)?,
            }
        }
    }

    pub(super) fn offset(
        &mut self,
        side: Side,
        place: Place<'_>,
        query: OffsetQuery,
    ) -> Called<Offset> {
        self.at_leader(side, place, |pair, node, partition| {
            let wanted =
                ListOffsetsPartition { partition, leader_epoch: None, query, timestamp_ms: 0 };
            let isolation = Isolation::ReadUncommitted;
            let listed =
                pair.call(node, &ListOffsetsRequest { partitions: vec![wanted], isolation }, &[])?;
            Ok(listed.and_then(|mut listed| Ok(listed.partitions.remove(0)?.offset)))
        })
    }

    /// What a `read_committed` consumer gets. It fails while a transaction is open.
    pub(super) fn read_all(&mut self, side: Side, place: Place<'_>) -> Called<Vec<Record>> {
        let limits = [OffsetQuery::Earliest, OffsetQuery::Latest];
        let (start, end) =
            (self.offset(side, place, limits[0])?, self.offset(side, place, limits[1])?);
        let (mut offset, end, mut records) = match (start, end) {
            (Ok(start), Ok(end)) => (start, end, Vec::new()),
            (Err(failure), _) | (_, Err(failure)) => return Ok(Err(failure)),
        };
        while offset < end {
            let fetched = self.at_leader(side, place, |pair, node, partition| {
                let (max_bytes, isolation) = (1 << 20, Isolation::ReadCommitted);
                let partitions =
                    vec![FetchPartition { partition, leader_epoch: None, offset, max_bytes }];
                let fetch =
                    FetchRequest { max_wait_ms: 0, min_bytes: 0, max_bytes, partitions, isolation };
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
            let aborted = found.stable.map(|it| it.aborted).unwrap_or_default();
            let (some, next) =
                delivered(&bytes, &aborted, &(offset..end)).map_err(Wrong::Safety)?;
            records.extend(some);
            offset = next;
        }
        Ok(Ok(records))
    }

    fn exchange(
        &mut self,
        node: NodeId,
        (api, timeout_ms): (u16, u32),
        request: &impl Serialize,
        payload: &[u8],
    ) -> Called<Frame> {
        let head = encode_head(FrameKind::Request, api, 1, request, payload.len());
        let request = [&head.expect("requests are small"), payload].concat().into();
        let from = Address::Client(OPERATOR);
        let connection = self.net.dial(&mut self.core, from, node);
        self.call = Some(Call { connection, request, response: None });
        let deadline_us = self.core.now_us() + Micros::from(timeout_ms + 500) * MS;
        while self.call.as_ref().is_some_and(|call| call.response.is_none())
            && let Some(event) = self.core.next(deadline_us)
        {
            self.step(event).map_err(Wrong::Safety)?;
        }
        self.net.close(&mut self.core, connection, from);
        Ok(self.call.take().and_then(|call| call.response).unwrap_or_else(unanswered))
    }

    pub(super) fn deliver_to_script(&mut self, Delivery { connection, to, parcel, .. }: Delivery) {
        let Some(call) = self.call.as_mut().filter(|it| it.connection == connection) else {
            return;
        };
        match parcel {
            Parcel::Accepted => {
                for message in
                    [Bytes::copy_from_slice(&Preface::OURS.encode()), call.request.clone()]
                {
                    self.net.send(&mut self.core, connection, to, message);
                }
            }
            Parcel::Message(message) => call.response = all_frames(&message).next().map(Ok),
            Parcel::Closed | Parcel::Open => call.response = Some(unanswered()),
        }
    }
}

fn unanswered() -> Result<Frame, Failure> {
    Err(Failure::new(ErrorCode::Timeout, "no response"))
}

fn decode<T: DeserializeOwned>(frame: &Frame) -> Result<T, Failure> {
    frame.message().expect("a broker's response can be decoded")
}
