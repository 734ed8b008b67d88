//! The requests of backups and restores.

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    message::AddedApi,
    messages::{BackupProgressRequest, RecordTrimsRequest, RecordTrimsResponse},
};

use super::{NativeHandler, mirror::answer};
use crate::{
    backup::{describe::describe_bucket, progress, restore},
    connection::{ProtocolHandler as _, Started},
};

pub(super) fn begin(handler: &NativeHandler, api: AddedApi, frame: &Frame) -> Started {
    let broker = &handler.broker;
    let from_node = if handler.is_node() {
        // Without its ACLs, a starting broker cannot tell whether a node needs a certificate.
        broker.require_rules(&broker.caller().identity)
    } else {
        Err(Failure::new(ErrorCode::NotAuthorized, format!("only nodes may send {}", api.name())))
    };
    match api {
        AddedApi::DescribeBucket => answer(handler, frame, describe_bucket),
        AddedApi::Restore => answer(handler, frame, restore::restore),
        AddedApi::BackupProgress => {
            answer(handler, frame, |broker, request: BackupProgressRequest| async move {
                from_node?;
                progress::report(&broker, &request).await
            })
        }
        AddedApi::RecordTrims => answer(handler, frame, |broker, request: RecordTrimsRequest| {
            let no_bucket = || Failure::new(ErrorCode::InvalidRequest, "this node has no bucket");
            let handle = from_node.and_then(|()| broker.bucket.as_ref().ok_or_else(no_bucket));
            let recorded = handle.map(|handle| handle.record_trims(request));
            async { recorded?.await.map(|()| RecordTrimsResponse::default()) }
        }),
        _ => answer(handler, frame, |broker, request| async move {
            from_node?;
            restore::queues::store(&broker.coordinators, request).await
        }),
    }
}
