//! Decodes requests and encodes their responses, counting errors and measuring latency.

use std::{sync::Arc, time::Instant};

use serde::Serialize;
use tidemark_connection::{Pending, Reply, Started};
use tidemark_protocol::{
    ErrorCode, Failure,
    api::{Api, Request},
    frame::{Frame, FrameError, FrameKind, encode_head},
};
use tidemark_runtime::metrics::Timing;
use tidemark_service::Guarded;
use tidemark_storage::disk::FileSlice;

/// Produces the response to one request.
pub(super) struct Replier {
    broker: Guarded,
    api: Api,
    correlation: u32,
    pub(super) received_at: Instant,
}

impl Replier {
    /// Creates the replier of a request that has just been received.
    pub(super) fn new(broker: &Guarded, api: Api, correlation: u32) -> Self {
        Self { broker: broker.clone(), api, correlation, received_at: broker.clock.now() }
    }

    /// Decodes the request, and responds when the future that `handle` returns completes.
    pub(super) fn respond<R, F>(
        self,
        frame: &Frame,
        handle: impl FnOnce(Guarded, R) -> F,
    ) -> Started
    where
        R: Request,
        F: Future<Output = Result<R::Response, Failure>> + Send + 'static,
    {
        let outcome = match decode(frame) {
            Ok(request) => handle(self.broker.clone(), request),
            Err(failure) => return self.refuse(&failure),
        };
        waiting(frame, async move { self.reply::<R>(&outcome.await, Vec::new()) })
    }

    /// Like [`Self::respond`], for the handler of a component that is built on the broker.
    pub(super) fn respond_with<C, R, F>(
        self,
        component: &Arc<C>,
        frame: &Frame,
        handle: impl FnOnce(Arc<C>, Guarded, R) -> F,
    ) -> Started
    where
        R: Request,
        F: Future<Output = Result<R::Response, Failure>> + Send + 'static,
    {
        self.respond(frame, |broker, request| handle(Arc::clone(component), broker, request))
    }

    /// Decodes the request, and responds at once with the result of `handle`.
    pub(super) fn respond_now<R: Request>(
        self,
        frame: &Frame,
        handle: impl FnOnce(R) -> Result<R::Response, Failure>,
    ) -> Started {
        ready(frame, self.reply::<R>(&decode(frame).and_then(handle), Vec::new()))
    }

    /// Encodes a response that has a payload only if it reports success.
    pub(super) fn reply_with_payload<R: Request>(
        self,
        outcome: Result<(R::Response, Vec<FileSlice>), Failure>,
    ) -> Reply {
        match outcome {
            Ok((response, payload)) => self.reply::<R>(&Ok(response), payload),
            Err(failure) => self.reply::<R>(&Err(failure), Vec::new()),
        }
    }

    /// Encodes the response, or the error `TooLarge` if the response does not fit in a frame.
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
        self.broker.metrics.requests().of(self.api).failed(failure.code);
    }

    fn time(self, reply: Reply) -> Reply {
        let Self { broker, api, received_at, .. } = self;
        reply.with_timing(Timing { api, received_at, answered_at: broker.clock.now() })
    }
}

/// Decodes the header of a request.
pub(super) fn decode<R: Request>(frame: &Frame) -> Result<R, Failure> {
    frame.message().map_err(|error| Failure::new(ErrorCode::InvalidRequest, error.to_string()))
}

/// Returns a finished response. The request's frame counts against the connection's memory limit
/// for as long as the request is in flight.
pub(super) fn ready(frame: &Frame, reply: Reply) -> Started {
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Ready(reply) }
}

/// Like [`ready`], for a response that a future produces.
pub(super) fn waiting(
    frame: &Frame,
    reply: impl Future<Output = Reply> + Send + 'static,
) -> Started {
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(reply)) }
}

/// Encodes an error response for any API number, known or not.
pub(super) fn encode_failure(api: u16, correlation: u32, failure: &Failure) -> Reply {
    let outcome: Result<(), _> = Err(failure);
    let head = encode_head(FrameKind::Response, api, correlation, &outcome, 0);
    Reply::new(head.expect("a failure is far below every limit"), Vec::new())
}

fn too_large(error: &FrameError) -> Failure {
    let message = format!("the response does not fit in a frame: {error}; request less data");
    Failure::new(ErrorCode::TooLarge, message)
}

/// Encodes a push frame of a subscription or a replication stream.
pub(super) fn encode_push<T: Serialize>(
    api: Api,
    correlation: u32,
    header: &T,
    payload: Vec<FileSlice>,
) -> Reply {
    let payload_bytes = payload.iter().map(|slice| slice.len()).sum();
    let head = encode_head(FrameKind::Push, api.number(), correlation, header, payload_bytes);
    Reply::new(head.expect("the reads of a push are far below every limit"), payload)
}
