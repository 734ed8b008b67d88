//! `describe_logs`, `raise_log_starts` and `plan_elections`.

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    message::AddedRequest,
    messages::{DescribeLogsRequest, RaiseLogStartsRequest},
};

use super::{NativeHandler, invalid_header, reply::encode_added};
use crate::{
    connection::{Pending, ProtocolHandler as _, Started},
    elections::replica,
    service::{Guarded, cluster::elect_leaders::plan_elections},
};

pub(super) fn describe_logs(handler: &NativeHandler, frame: &Frame) -> Started {
    let describe = async |broker: Guarded, request: DescribeLogsRequest| {
        replica::describe_logs(&broker, &request).await
    };
    begin(handler, frame, require_node(handler), describe)
}

pub(super) fn raise_log_starts(handler: &NativeHandler, frame: &Frame) -> Started {
    let raise = async |broker: Guarded, request: RaiseLogStartsRequest| {
        replica::raise_log_starts(&broker, &request).await
    };
    begin(handler, frame, require_node(handler), raise)
}

pub(super) fn plan(handler: &NativeHandler, frame: &Frame) -> Started {
    let broker = &handler.broker;
    let allowed = broker.require_rules(&broker.caller().identity);
    begin(handler, frame, allowed.and_then(|()| broker.require_metadata()), plan_elections)
}

fn require_node(handler: &NativeHandler) -> Result<(), Failure> {
    let message = "only nodes of this cluster may send this request";
    handler.is_node().then_some(()).ok_or_else(|| Failure::new(ErrorCode::NotAuthorized, message))
}

fn begin<R, F>(
    handler: &NativeHandler,
    frame: &Frame,
    allowed: Result<(), Failure>,
    verb: impl FnOnce(Guarded, R) -> F,
) -> Started
where
    R: AddedRequest,
    F: Future<Output = Result<R::Response, Failure>> + Send + 'static,
{
    let request = allowed.and_then(|()| frame.message().map_err(|error| invalid_header(&error)));
    let (broker, correlation) = (handler.broker.clone(), frame.correlation);
    let responding = request.map(|request| verb(broker.clone(), request));
    let pending = async move {
        let outcome = async { responding?.await }.await;
        encode_added::<R>(&broker, correlation, &outcome)
    };
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}
