//! A connection's reader task: decodes frames and dispatches them to the callers.

use std::sync::Arc;

use bytes::{BufMut as _, BytesMut};
use tidemark_protocol::{
    frame::{Frame, FrameDecoder, FrameKind},
    limits::FRAME_BYTES_MAX,
};
use tokio::{
    io::AsyncReadExt,
    time::{sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    buffers::{Buffers, IDLE_TIME},
    pending::Pending,
    stream::Reader,
};

/// Reads until the connection is lost or `stop` fires. If a subscriber does not take its pushes,
/// reading stops, and TCP's flow control stops the broker.
pub(super) async fn run(mut stream: Reader, pending: Arc<Pending>, stop: CancellationToken) {
    let reason = tokio::select! {
        () = stop.cancelled() => "closed by this client".to_owned(),
        () = pending.wait_lost() => return,
        reason = read_frames(&mut stream, &pending) => reason,
        reason = watch_timeouts(&pending) => reason,
    };
    pending.fail(&reason);
}

/// Reads frames until that fails; returns the reason.
async fn read_frames(stream: &mut Reader, pending: &Pending) -> String {
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    let mut buffer = BytesMut::new();
    let mut buffers = Buffers::default();
    loop {
        match decoder.decode(&mut buffer) {
            Ok(Some(frame)) => {
                buffers.keep(&mut buffer, frame.payload.len());
                if let Err(reason) = deliver(frame, pending).await {
                    return reason;
                }
            }
            Ok(None) => match read(stream, &mut buffer, &mut buffers).await {
                Ok(0) => return "the broker closed it".to_owned(),
                Ok(_) => {}
                Err(error) => return error.to_string(),
            },
            Err(error) => return format!("the broker violated the protocol: {error}"),
        }
    }
}

async fn read(
    stream: &mut Reader,
    buffer: &mut BytesMut,
    buffers: &mut Buffers,
) -> std::io::Result<usize> {
    let bytes_max = buffers.make_room(buffer);
    let buffer = &mut buffer.limit(bytes_max);
    if !buffers.is_empty() {
        match timeout(IDLE_TIME, stream.read_buf(buffer)).await {
            Ok(outcome) => return outcome,
            Err(_idle) => *buffers = Buffers::default(),
        }
    }
    stream.read_buf(buffer).await
}

async fn deliver(frame: Frame, pending: &Pending) -> Result<(), String> {
    match frame.kind {
        FrameKind::Response => pending
            .answer(frame)
            .map_err(|detail| format!("the broker violated the protocol: {detail}")),
        FrameKind::Push => {
            if let Some(subscriber) = pending.subscriber(frame.correlation) {
                // The subscriber may have cancelled meanwhile; then the push is discarded.
                drop(subscriber.send(frame).await);
            }
            Ok(())
        }
        FrameKind::Request | FrameKind::Credit | FrameKind::Cancel => {
            Err(format!("the broker violated the protocol: it sent a {:?} frame", frame.kind))
        }
    }
}

/// Returns when the oldest request has timed out.
async fn watch_timeouts(pending: &Pending) -> String {
    loop {
        match pending.next_timeout() {
            Some(at) if at <= tokio::time::Instant::now() => {
                pending.abandon();
                return "the broker did not respond in time".to_owned();
            }
            Some(at) => sleep_until(at).await,
            None => pending.request_added().await,
        }
    }
}
