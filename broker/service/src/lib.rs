//! Request handling, with one function per request: it validates the request, routes it to the
//! responsible component, and builds the response. Both protocols call these functions, which are
//! independent of the wire encoding.

#![expect(missing_debug_implementations, reason = "many types hold futures or sockets")]

pub mod access;
pub mod activity;
pub mod audit;
pub mod broker;
pub mod cluster;
pub mod definitions;
pub mod fetch;
pub mod find_coordinator;
pub mod groups;
mod guarded;
pub mod init_producer_id;
pub mod list_offsets;
pub mod metadata;
pub mod offset_for_epoch;
pub mod pages;
pub mod produce;
pub mod queues;
pub(crate) mod record_times;
pub mod registry;
mod scrape;
pub mod subscribe;
pub mod throttle;
pub mod topics;
pub mod transactions;
pub mod validate;
mod validate_schemas;

use tidemark_controller::{Answer, BucketConfig};
use tidemark_node::Node;
pub use tidemark_node::{TIMEOUT_MS_MAX, timeout};
use tidemark_protocol::{
    ErrorCode, Failure, is_internal_topic,
    messages::{ResourceKind, TopicSettings},
};
use tidemark_runtime::disk::watch::DiskState;
use tidemark_security::access::Resource;

pub use self::guarded::{Guarded, HIDDEN};

/// Resources, as rules name them.
pub fn topic(name: &str) -> Resource<'_> {
    Resource::new(ResourceKind::Topic, name)
}

pub fn group(name: &str) -> Resource<'_> {
    Resource::new(ResourceKind::Group, name)
}

pub fn transactional_id(id: &str) -> Resource<'_> {
    Resource::new(ResourceKind::TransactionalId, id)
}

/// Refuses changes by users to the cluster's internal topics.
pub fn refuse_internal(name: &str, verb: &str) -> Result<(), Failure> {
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
pub fn require_disk(node: &Node) -> Result<(), Failure> {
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
