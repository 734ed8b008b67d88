//! The requests that a node serves while it is starting.
//!
//! Without the cluster's metadata a node would enforce no ACLs, and would report that topics,
//! groups and users do not exist.

use std::time::Instant;

use tidemark_protocol::{Failure, frame::Frame, message::Api, messages::MetadataRequest};

use super::{NativeHandler, reply::Replier};
use crate::connection::Started;

/// Refuses a client's request, with an error that clients retry, if the node lacks the metadata to answer it.
pub(super) fn refuse_too_early(
    handler: &NativeHandler,
    api: Api,
    frame: &Frame,
    received_at: Instant,
) -> Option<Started> {
    let failure = check(handler, api, frame).err()?;
    Some(Replier::new(&handler.broker, api, frame.correlation, received_at).refuse(&failure))
}

fn check(handler: &NativeHandler, api: Api, frame: &Frame) -> Result<(), Failure> {
    let broker = &handler.broker;
    match api {
        Api::Introduce => Ok(()),
        // A user that is not known yet would be refused for good.
        Api::Authenticate => broker.require_current(),
        _ => {
            broker.require_rules(&broker.caller().identity)?;
            if needs_metadata(api, frame) { broker.require_metadata() } else { Ok(()) }
        }
    }
}

fn needs_metadata(api: Api, frame: &Frame) -> bool {
    match api {
        // A client connects by asking for no topic.
        Api::Metadata => frame.message().is_ok_and(|request: MetadataRequest| {
            request.topics != Some(Vec::new()) || !request.topic_ids.is_empty()
        }),
        // An operator finds out why the node waits, and repairs the quorum.
        Api::DescribeBroker | Api::DescribeLogDirs | Api::DescribeQuorum | Api::ChangeQuorum
        // These wait for the metadata.
        | Api::CreateTopic | Api::FindCoordinator
        // An unknown partition makes every client look for its leader. `NotReady` does not move a producer of the first release.
        | Api::Produce | Api::Fetch | Api::Subscribe => false,
        _ => true,
    }
}
