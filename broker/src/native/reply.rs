//! Encodes replies, counts errors and measures latency.

use std::time::Instant;

use serde::Serialize;
use tidemark_protocol::{
    ErrorCode, Failure,
    frame::{FrameKind, encode_head},
    message::{AddedRequest, Api, Request},
};
use tidemark_storage::disk::FileSlice;

use crate::{
    connection::{Begun, Pending, Reply},
    metrics::Timing,
    service::Guarded,
};

/// Answers one request.
pub(super) struct Replier {
    broker: Guarded,
    api: Api,
    correlation: u32,
    received_at: Instant,
}

impl Replier {
    pub(super) fn new(broker: &Guarded, api: Api, correlation: u32, received_at: Instant) -> Self {
        Self { broker: broker.clone(), api, correlation, received_at }
    }

    /// Encodes the reply.
    pub(super) fn reply<R: Request>(
        self,
        outcome: &Result<R::Response, Failure>,
        payload: Vec<FileSlice>,
    ) -> Reply {
        if let Err(failure) = outcome {
            self.count_failure(failure);
        }
        let payload_bytes = payload.iter().map(|slice| slice.len()).sum();
        let (api, correlation) = (self.api.number(), self.correlation);
        let head = encode_head(FrameKind::Response, api, correlation, outcome, payload_bytes);
        let reply = match head {
            Ok(head) => Reply::new(head, payload),
            Err(error) => {
                let message =
                    format!("the response does not fit in a frame: {error}; request less data");
                let failure = Failure::new(ErrorCode::TooLarge, message);
                self.count_failure(&failure);
                encode_failure(api, correlation, &failure)
            }
        };
        self.time(reply)
    }

    /// Refuses a request without beginning it.
    pub(super) fn refuse(self, failure: &Failure) -> Begun {
        self.count_failure(failure);
        let reply = encode_failure(self.api.number(), self.correlation, failure);
        Begun::Reply { held_bytes: 0, pending: Pending::Ready(self.time(reply)) }
    }

    /// Counts an error of the request, or of one partition in it.
    pub(super) fn count_failure(&self, failure: &Failure) {
        self.broker.metrics.requests().api(self.api).failed(failure.code);
    }

    fn time(self, reply: Reply) -> Reply {
        let Self { broker, api, received_at, .. } = self;
        reply.with_timing(Timing { api, received_at, answered_at: broker.clock.now() })
    }
}

/// Encodes an error reply for any API.
pub(super) fn encode_failure(api: u16, correlation: u32, failure: &Failure) -> Reply {
    let outcome: Result<(), _> = Err(failure);
    let head = encode_head(FrameKind::Response, api, correlation, &outcome, 0);
    Reply::new(head.expect("a failure is far below every limit"), Vec::new())
}

/// Encodes and counts the response to an added API.
pub(super) fn encode_added<R: AddedRequest>(
    broker: &Guarded,
    correlation: u32,
    outcome: &Result<R::Response, Failure>,
) -> Reply {
    broker.metrics.requests().added(R::API, outcome.as_ref().err().map(|failure| failure.code));
    let head = encode_head(FrameKind::Response, R::API.number(), correlation, outcome, 0);
    Reply::new(head.expect("the response is far below every limit"), Vec::new())
}

/// Encodes a push.
pub(super) fn encode_push<T: Serialize>(
    api: Api,
    correlation: u32,
    header: &T,
    payload: Vec<FileSlice>,
) -> Reply {
    let payload_bytes = payload.iter().map(|slice| slice.len()).sum();
    let head = encode_head(FrameKind::Push, api.number(), correlation, header, payload_bytes);
    Reply::new(head.expect("a push is some reads, which are far below every limit"), payload)
}
