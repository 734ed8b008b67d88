//! `fetch` and `queue_fetch`, whose payloads consist of log slices. A cancel frame ends the wait of
//! a `fetch`.

use tidemark_connection::Started;
use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    messages::{FetchRequest, QueueFetchRequest},
};
use tidemark_runtime::metrics::Protocol;
use tidemark_service::{
    fetch::{self, ReadFrom},
    queues,
    throttle::FetchThrottle,
};

use crate::{
    NativeHandler,
    reply::{Replier, decode, waiting},
};

pub(super) fn begin(handler: &mut NativeHandler, frame: &Frame, replier: Replier) -> Started {
    let mut request = match decode::<FetchRequest>(frame) {
        Ok(request) => request,
        Err(failure) => return replier.refuse(&failure),
    };
    let broker = handler.broker.clone();
    let mut throttle = FetchThrottle::new(&broker, "");
    request.max_bytes = throttle.limit(request.max_bytes);
    let cancelled = (request.max_wait_ms > 0).then(|| handler.make_cancellable(frame.correlation));
    let pending = async move {
        let from = ReadFrom::of_rack(request.rack.as_deref().unwrap_or_default(), None);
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
    // The payload is mapped from segment files, so only the request's frame counts as memory.
    waiting(frame, pending)
}

/// Acquires records for a member of a share group.
pub(super) fn begin_from_queue(
    handler: &NativeHandler,
    frame: &Frame,
    replier: Replier,
) -> Started {
    let (broker, request) = (handler.broker.clone(), decode::<QueueFetchRequest>(frame));
    // The payload is either mapped from segment files or holds its own lease of the memory budget.
    waiting(frame, async move {
        let mut throttle = FetchThrottle::new(&broker, "");
        let fetched = async { queues::fetch::fetch(&broker, &request?, &mut throttle).await }.await;
        let slices = fetched.iter().flat_map(|(_, payload)| payload);
        let read_bytes = slices.map(|slice| slice.len()).sum();
        let pause = throttle.wait(&broker, read_bytes).await;
        replier.reply_with_payload::<QueueFetchRequest>(fetched).with_pause(pause)
    })
}
