//! The requests about mirrors.

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    message::{AddedApi, AddedRequest},
    messages::{ListMirrorOffsetsRequest, MirrorOffsetsRequest, MirrorProgressRequest},
};

use super::{NativeHandler, invalid_header, reply::encode_added};
use crate::{
    connection::{Pending, ProtocolHandler as _, Started},
    mirror::{offsets, progress, standby::queue_store},
    service::{
        Guarded,
        mirror::{change_mirror, describe_mirrors, verify_mirror},
    },
};

pub(super) fn begin(handler: &NativeHandler, api: AddedApi, frame: &Frame) -> Started {
    let from_node = handler.is_node().then_some(()).ok_or_else(|| {
        Failure::new(ErrorCode::NotAuthorized, format!("only nodes may send {}", api.name()))
    });
    match api {
        AddedApi::ChangeMirror => answer(handler, frame, change_mirror),
        AddedApi::DescribeMirrors => answer(handler, frame, describe_mirrors),
        AddedApi::VerifyMirror => answer(handler, frame, verify_mirror),
        AddedApi::ExportQueues => answer(handler, frame, |broker, request| async move {
            from_node.and_then(|()| broker.require_rules(&broker.caller().identity))?;
            queue_store::export_here(&broker.mirrors, request).await
        }),
        AddedApi::MirrorQueues => answer(handler, frame, |broker, request| async move {
            from_node.and_then(|()| broker.require_rules(&broker.caller().identity))?;
            queue_store::store_here(&broker.mirrors, request).await
        }),
        AddedApi::MirrorProgress => {
            answer(handler, frame, |broker, request: MirrorProgressRequest| async move {
                from_node.map(|()| progress::local(&broker.mirrors, &request))
            })
        }
        AddedApi::ListMirrorOffsets => {
            answer(handler, frame, |broker, request: ListMirrorOffsetsRequest| async move {
                from_node?;
                offsets::removed::list(&broker.mirrors, request).await
            })
        }
        _ => answer(handler, frame, |broker, request: MirrorOffsetsRequest| async move {
            from_node?;
            offsets::receive(&broker.mirrors, request).await
        }),
    }
}

pub(super) fn answer<R, F>(
    handler: &NativeHandler,
    frame: &Frame,
    verb: impl FnOnce(Guarded, R) -> F,
) -> Started
where
    R: AddedRequest,
    F: Future<Output = Result<R::Response, Failure>> + Send + 'static,
{
    let (broker, correlation) = (handler.broker.clone(), frame.correlation);
    let request = frame.message::<R>().map_err(|error| invalid_header(&error));
    let work = request.map(|request| verb(broker.clone(), request));
    let pending = async move {
        let outcome = async { work?.await }.await;
        encode_added::<R>(&broker, correlation, &outcome)
    };
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}
