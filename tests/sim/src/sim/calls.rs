//! Requests of the auditor and the operator. Unlike the other clients, these two are scripts: a call
//! runs the world until its response has arrived.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId, Offset, TimestampMs, TopicPartition,
    api::{Api, Request},
    frame::{Frame, FrameKind, Preface, encode_head},
    messages::{
        FetchPartition, FetchRequest, FetchResponse, FetchedPartition, Isolation,
        ListOffsetsPartition, ListOffsetsRequest, OffsetQuery,
    },
};

use crate::{
    oracle::{Verdict, Violation},
    sim::{
        client::ClientId,
        core::{MS, Micros},
        message::all_frames,
        network::{Address, ConnectionId, Delivery, Packet},
        world::World,
    },
};

/// The client id of the operator, which has all permissions.
pub(super) const OPERATOR: ClientId = 201;
/// The client id of the auditor. It is an ordinary user, whose fetches are checked like those of
/// all other clients.
pub(super) const AUDITOR: ClientId = 202;
/// How long a broker may work on a step of a restore, which reads many tiny objects, and on any
/// other request.
pub(super) const RESTORE_TIMEOUT_MS: u32 = 30_000;
pub(super) const TIMEOUT_MS: u32 = 4_000;

/// The response to a call, or the violation that an oracle found while the call was waiting.
pub(super) type Called<T> = Result<Result<T, Failure>, Violation>;

pub(super) struct Call {
    connection: ConnectionId,
    request: Bytes,
    response: Option<Result<Frame, Failure>>,
}

impl World {
    pub(super) fn call<R: Request>(&mut self, node: NodeId, request: &R) -> Called<R::Response> {
        self.call_with(node, request, &[])
    }

    pub(super) fn call_with<R: Request>(
        &mut self,
        node: NodeId,
        request: &R,
        payload: &[u8],
    ) -> Called<R::Response> {
        let frame = self.exchange((OPERATOR, node), R::API.number(), request, payload)?;
        Ok(frame.and_then(|frame| decode(&frame)))
    }

    /// Fetches as the auditor. If a rack is given, a follower may serve the fetch.
    pub(super) fn fetch(
        &mut self,
        (node, rack): (NodeId, Option<String>),
        wanted: FetchPartition,
        isolation: Isolation,
    ) -> Called<(FetchedPartition, Bytes)> {
        let (max_bytes, partitions) = (wanted.max_bytes, vec![wanted]);
        let request =
            FetchRequest { max_wait_ms: 500, min_bytes: 1, max_bytes, partitions, isolation, rack };
        let frame = self.exchange((AUDITOR, node), FetchRequest::API.number(), &request, &[])?;
        Ok(frame.and_then(|frame| {
            Ok((decode::<FetchResponse>(&frame)?.partitions.remove(0)?, frame.payload))
        }))
    }

    pub(super) fn list_offset(
        &mut self,
        node: NodeId,
        partition: TopicPartition,
        (query, timestamp_ms): (OffsetQuery, TimestampMs),
    ) -> Called<Offset> {
        let wanted = ListOffsetsPartition { partition, leader_epoch: None, query, timestamp_ms };
        let isolation = Isolation::ReadUncommitted;
        let listed =
            self.call(node, &ListOffsetsRequest { partitions: vec![wanted], isolation })?;
        Ok(listed.and_then(|mut listed| Ok(listed.partitions.remove(0)?.offset)))
    }

    pub(super) fn wait(&mut self, time_us: Micros) -> Verdict {
        self.run(self.core.now_us() + time_us)
    }

    fn exchange(
        &mut self,
        (client, node): (ClientId, NodeId),
        api: u16,
        request: &impl Serialize,
        payload: &[u8],
    ) -> Called<Frame> {
        let head = encode_head(FrameKind::Request, api, 1, request, payload.len());
        let request = [&head.expect("requests are small"), payload].concat().into();
        let from = Address::Client(client);
        let connection = self.net.dial(&mut self.core, from, node);
        self.call = Some(Call { connection, request, response: None });
        let is_restore = api == Api::Restore.number();
        let timeout_ms = if is_restore { RESTORE_TIMEOUT_MS } else { TIMEOUT_MS };
        let deadline_us = self.core.now_us() + Micros::from(timeout_ms + 1_000) * MS;
        while self.call.as_ref().is_some_and(|call| call.response.is_none())
            && let Some(event) = self.core.next(deadline_us)
        {
            self.step(event)?;
        }
        self.net.close(&mut self.core, connection, from);
        Ok(self.call.take().and_then(|call| call.response).unwrap_or_else(unanswered))
    }

    pub(super) fn deliver_to_script(&mut self, delivery: Delivery) {
        let Delivery { connection, to, packet, .. } = delivery;
        let call = self.call.as_mut().filter(|call| call.connection == connection);
        let Some(call) = call else { return };
        match packet {
            Packet::Accepted => {
                for message in
                    [Bytes::copy_from_slice(&Preface::OURS.encode()), call.request.clone()]
                {
                    self.net.send(&mut self.core, connection, to, message);
                }
            }
            Packet::Message(message) => call.response = all_frames(&message).next().map(Ok),
            Packet::Closed | Packet::Open => call.response = Some(unanswered()),
        }
    }
}

fn unanswered() -> Result<Frame, Failure> {
    Err(Failure::new(ErrorCode::Timeout, "no response"))
}

fn decode<T: DeserializeOwned>(frame: &Frame) -> Result<T, Failure> {
    frame.message().expect("a broker's response can be decoded")
}
