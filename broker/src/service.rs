//! Request handling, with one function per request: it validates the request, routes it to the
//! responsible component, and builds the response. Both protocols call these functions, which are
//! independent of the wire encoding.

pub(crate) mod access;
pub(crate) mod activity;
pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod fetch;
pub(crate) mod find_coordinator;
pub(crate) mod groups;
mod guarded;
pub(crate) mod init_producer_id;
pub(crate) mod list_offsets;
pub(crate) mod metadata;
pub(crate) mod mirror;
pub(crate) mod offset_for_epoch;
pub(crate) mod pages;
pub(crate) mod produce;
pub(crate) mod queues;
pub(crate) mod record_times;
pub(crate) mod registry;
pub(crate) mod standby;
pub(crate) mod subscribe;
pub(crate) mod throttle;
pub(crate) mod topics;
pub(crate) mod transactions;
pub(crate) mod validate;
mod validate_schemas;

use tidemark_controller::{Answer, BucketConfig};
use tidemark_protocol::{
    ErrorCode, Failure, is_internal_topic,
    messages::{ResourceKind, TopicSettings},
};

pub(crate) use self::guarded::{Guarded, HIDDEN};
pub(crate) use crate::node::{TIMEOUT_MS_MAX, timeout};
use crate::{access::Resource, disk::watch::DiskState, node::Node};

/// Resources, as rules name them.
pub(crate) fn topic(name: &str) -> Resource<'_> {
    Resource::new(ResourceKind::Topic, name)
}

pub(crate) fn group(name: &str) -> Resource<'_> {
    Resource::new(ResourceKind::Group, name)
}

pub(crate) fn transactional_id(id: &str) -> Resource<'_> {
    Resource::new(ResourceKind::TransactionalId, id)
}

/// Refuses changes by users to the cluster's internal topics.
pub(crate) fn refuse_internal(name: &str, verb: &str) -> Result<(), Failure> {
    if !is_internal_topic(name) {
        return Ok(());
    }
    let message = format!("{name:?} is an internal topic and cannot be {verb}");
    Err(Failure::new(ErrorCode::InvalidTopicName, message))
}

/// Refuses `remote.storage.enable=true` without a bucket: a topic that needs tiered storage must not
/// believe that it has it. Takes settings in canonical form.
fn require_bucket_for(node: &Node, given: &TopicSettings) -> Result<(), Failure> {
    if node.bucket.is_some() || !BucketConfig::of(given).is_tiered {
        return Ok(());
    }
    let message =
        "remote.storage.enable cannot be true without a bucket; set `bucket_url` on all nodes";
    Err(Failure::new(ErrorCode::InvalidConfig, message))
}

/// Creating something needs a disk that accepts writes; changing and deleting do not.
pub(crate) fn require_disk(node: &Node) -> Result<(), Failure> {
    match node.disk_watch.state() {
        DiskState::Ok => Ok(()),
        DiskState::Full => {
            let message = "the disk is full; nothing can be created until space is freed";
            Err(Failure::new(ErrorCode::DiskFull, message))
        }
        DiskState::Failed => {
            let cause = node.disk_watch.failure().unwrap_or("the disk failed");
            let message = format!("nothing can be created until tidemarkd is restarted: {cause}");
            Err(Failure::new(ErrorCode::StorageFailed, message))
        }
    }
}

/// The controller answered with the answer to another command, which is a bug.
fn wrong_answer(answer: &Answer) -> Failure {
    tracing::error!(?answer, "unexpected response from the controller");
    Failure::new(ErrorCode::Internal, "unexpected response from the controller")
}
