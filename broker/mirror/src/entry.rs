//! The entry points of mirrors: the task of a node, and the handlers of requests.
//!
//! Each returns a boxed future. Rust compiles an `async fn` in the crate that polls it, so without
//! the box this crate's code would be compiled, and optimized for speed, in its callers.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidemark_protocol::{
    Failure,
    api::Request,
    messages::{
        ChangeMirrorRequest, DescribeMirrorsRequest, ExportQueuesRequest, ListMirrorOffsetsRequest,
        MirrorOffsetsRequest, MirrorProgressRequest, MirrorProgressResponse, MirrorQueuesRequest,
        StateRequest, StateResponse, VerifyMirrorRequest,
    },
};
use tidemark_runtime::tasks::Shutdown;
use tidemark_service::Guarded;

use crate::{
    Mirrors, handlers, offsets, progress,
    standby::{queue_store, serve},
};

type Outcome<R> = BoxFuture<'static, Result<<R as Request>::Response, Failure>>;

/// Runs the tasks of each mirror for as long as it exists.
pub fn run(mirrors: Arc<Mirrors>, shutdown: Shutdown) -> BoxFuture<'static, ()> {
    Box::pin(crate::run(mirrors, shutdown))
}

// Requests of operators

pub fn change_mirror(
    mirrors: Arc<Mirrors>,
    broker: Guarded,
    request: ChangeMirrorRequest,
) -> Outcome<ChangeMirrorRequest> {
    Box::pin(handlers::change_mirror(mirrors, broker, request))
}

pub fn describe_mirrors(
    mirrors: Arc<Mirrors>,
    broker: Guarded,
    request: DescribeMirrorsRequest,
) -> Outcome<DescribeMirrorsRequest> {
    Box::pin(handlers::describe_mirrors(mirrors, broker, request))
}

pub fn verify_mirror(
    mirrors: Arc<Mirrors>,
    broker: Guarded,
    request: VerifyMirrorRequest,
) -> Outcome<VerifyMirrorRequest> {
    Box::pin(handlers::verify_mirror(mirrors, broker, request))
}

/// Answers the mirror of another cluster.
pub fn read_state(
    mirrors: Arc<Mirrors>,
    broker: Guarded,
    request: StateRequest,
    is_encrypted: bool,
) -> BoxFuture<'static, Result<StateResponse, Failure>> {
    Box::pin(async move { serve::read_state(&mirrors, &broker, request, is_encrypted).await })
}

// Requests of other nodes

pub fn local_progress(
    mirrors: &Mirrors,
    request: &MirrorProgressRequest,
) -> MirrorProgressResponse {
    progress::local(mirrors, request)
}

pub fn receive_offsets(
    mirrors: Arc<Mirrors>,
    request: MirrorOffsetsRequest,
) -> Outcome<MirrorOffsetsRequest> {
    Box::pin(async move { offsets::receive(&mirrors, request).await })
}

pub fn list_offsets(
    mirrors: Arc<Mirrors>,
    request: ListMirrorOffsetsRequest,
) -> Outcome<ListMirrorOffsetsRequest> {
    Box::pin(async move { offsets::listing::serve(&mirrors, request).await })
}

pub fn export_queues(
    mirrors: Arc<Mirrors>,
    request: ExportQueuesRequest,
) -> Outcome<ExportQueuesRequest> {
    Box::pin(async move { queue_store::export_here(&mirrors, request).await })
}

pub fn store_queues(
    mirrors: Arc<Mirrors>,
    request: MirrorQueuesRequest,
) -> Outcome<MirrorQueuesRequest> {
    Box::pin(async move { queue_store::store_here(&mirrors, request).await })
}
