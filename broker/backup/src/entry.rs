//! The entry points of backups: the task of a node, and the handlers of requests.
//!
//! Each returns a boxed future. Rust compiles an `async fn` in the crate that polls it, so without
//! the box this crate's code would be compiled, and optimized for speed, in its callers.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidemark_node::coordinators::Coordinators;
use tidemark_protocol::{
    Failure,
    api::Request,
    messages::{
        BackupProgressRequest, ConsistentCutRequest, DescribeBucketRequest, RestoreQueueRequest,
        RestoreRequest,
    },
};
use tidemark_runtime::tasks::Shutdown;
use tidemark_service::Guarded;

use crate::{consistent, describe, progress, restore};

type Outcome<R> = BoxFuture<'static, Result<<R as Request>::Response, Failure>>;

/// Backs up this node until `shutdown`.
pub fn run(coordinators: Arc<Coordinators>, shutdown: Shutdown) -> BoxFuture<'static, ()> {
    Box::pin(crate::run(coordinators, shutdown))
}

// Requests of operators

pub fn describe_bucket(
    broker: Guarded,
    request: DescribeBucketRequest,
) -> Outcome<DescribeBucketRequest> {
    Box::pin(describe::describe_bucket(broker, request))
}

pub fn restore(broker: Guarded, request: RestoreRequest) -> Outcome<RestoreRequest> {
    Box::pin(restore::restore(broker, request))
}

// Requests of other nodes

pub fn local_progress(
    broker: Guarded,
    request: BackupProgressRequest,
) -> Outcome<BackupProgressRequest> {
    Box::pin(async move { progress::report(&broker, &request).await })
}

pub fn take_part_in_cut(
    broker: Guarded,
    request: ConsistentCutRequest,
) -> Outcome<ConsistentCutRequest> {
    Box::pin(async move { consistent::take_part(&broker.coordinators, request).await })
}

pub fn restore_queue(
    broker: Guarded,
    request: RestoreQueueRequest,
) -> Outcome<RestoreQueueRequest> {
    Box::pin(async move { restore::queues::store(&broker.coordinators, request).await })
}
