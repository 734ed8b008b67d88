//! The native Fetch API. The payload consists of log slices, and a cancel frame ends the wait.

use std::time::Instant;

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    message::Api,
    messages::{FetchRequest, RackFetchRequest},
};

use super::{NativeHandler, invalid_header, reply::Replier};
use crate::{
    connection::{Pending, Started},
    metrics::Protocol,
    service::{
        fetch::{self, ReadFrom},
        throttle::FetchThrottle,
    },
};

pub(super) fn begin(handler: &mut NativeHandler, frame: &Frame, received_at: Instant) -> Started {
    let replier = Replier::new(&handler.broker, Api::Fetch, frame.correlation, received_at);
    let (mut request, rack) = match frame.message::<RackFetchRequest>() {
        Ok(request) => request.into_parts(),
        Err(error) => return replier.refuse(&invalid_header(&error)),
    };
    let broker = handler.broker.clone();
    let mut throttle = FetchThrottle::new(&broker, "");
    request.max_bytes = throttle.limit(request.max_bytes);
    let cancelled = (request.max_wait_ms > 0).then(|| handler.make_cancellable(frame.correlation));
    let pending = async move {
        let from = ReadFrom::of_rack(rack.as_deref().unwrap_or_default(), None);
        let fetched = match cancelled {
            None => fetch::fetch(&broker, &request, from, Protocol::Native, &mut throttle).await,
            Some(cancelled) => tokio::select! {
                biased;
                fetched = fetch::fetch(&broker, &request, from, Protocol::Native, &mut throttle) => fetched,
                Ok(()) = cancelled => {
                    let failure = Failure::new(ErrorCode::Cancelled, "the fetch was cancelled");
                    return replier.reply::<FetchRequest>(&Err(failure), Vec::new());
                }
            },
        };
        for failure in
            fetched.response.partitions.iter().filter_map(|outcome| outcome.as_ref().err())
        {
            replier.count_failure(failure);
        }
        let read_bytes = fetched.payload.iter().map(|slice| slice.len()).sum();
        let pause = throttle.wait(&broker, read_bytes).await;
        replier.reply::<FetchRequest>(&Ok(fetched.response), fetched.payload).with_pause(pause)
    };
    // The payload is mapped, not held in memory.
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}
