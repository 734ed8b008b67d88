//! Encodes replies, counts errors and measures latency.

use std::time::Instant;

use serde::Serialize;
use tidemark_protocol::{
    ErrorCode, Failure,
    frame::{FrameError, FrameKind, encode_head},
    message::{AddedRequest, Api, Request},
};
use tidemark_storage::disk::FileSlice;

use crate::{
    connection::{Pending, Reply, Started},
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
                let failure = too_large(&error);
                self.count_failure(&failure);
                encode_failure(api, correlation, &failure)
            }
        };
        self.time(reply)
    }

    /// Refuses a request without beginning it.
    pub(super) fn refuse(self, failure: &Failure) -> Started {
        self.count_failure(failure);
        let reply = encode_failure(self.api.number(), self.correlation, failure);
        Started::Reply { held_bytes: 0, pending: Pending::Ready(self.time(reply)) }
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
    encode_added_with::<R>(broker, correlation, outcome, Vec::new())
}

/// Like [`encode_added`], for a response with a payload.
pub(super) fn encode_added_with<R: AddedRequest>(
    broker: &Guarded,
    correlation: u32,
    outcome: &Result<R::Response, Failure>,
    payload: Vec<FileSlice>,
) -> Reply {
    broker.metrics.requests().added(R::API, outcome.as_ref().err().map(|failure| failure.code));
    let (api, payload_bytes) = (R::API.number(), payload.iter().map(|slice| slice.len()).sum());
    match encode_head(FrameKind::Response, api, correlation, outcome, payload_bytes) {
        Ok(head) => Reply::new(head, payload),
        Err(error) => encode_failure(api, correlation, &too_large(&error)),
    }
}

fn too_large(error: &FrameError) -> Failure {
    let message = format!("the response does not fit in a frame: {error}; request less data");
    Failure::new(ErrorCode::TooLarge, message)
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
