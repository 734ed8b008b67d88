//! Inspects a frame's prefix before the rest is read, to find out whether a quota applies and
//! whether the response may be large.

use tidemark_connection::Inspection;
use tidemark_protocol::{
    api::Api,
    frame::{FRAME_PREFIX_BYTES, FrameKind},
};
use tidemark_service::throttle::reserve_produce;

use crate::NativeHandler;

pub(super) fn inspect(handler: &mut NativeHandler, head: &[u8], frame_bytes: usize) -> Inspection {
    let Some(&[_, _, _, _, kind, _flags, api_high, api_low, ..]) =
        head.first_chunk::<FRAME_PREFIX_BYTES>()
    else {
        return Inspection::Incomplete;
    };
    if kind != FrameKind::Request.number() {
        return Inspection::Plain;
    }
    match Api::from_number(u16::from_be_bytes([api_high, api_low])) {
        Some(Api::Produce) if handler.broker.has_quotas() => {
            reserve_produce(&handler.broker, "", frame_bytes, &mut handler.reservation)
                .map_or(Inspection::Plain, Inspection::Throttled)
        }
        Some(
            Api::Metadata
            | Api::DescribeTopic
            | Api::DescribeLogDirs
            | Api::DescribeReplicas
            | Api::DescribeAccess
            | Api::CheckRight
            | Api::PlanMoves
            | Api::ListGroups
            | Api::DescribeGroup
            | Api::DescribeLag
            | Api::DescribeTasks
            | Api::ListSettings
            | Api::FetchOffsets
            | Api::SeekHistory
            | Api::ListTransactions
            | Api::ListOpenTransactions
            | Api::Registry,
        ) => Inspection::LargeResponse,
        _ => Inspection::Plain,
    }
}
