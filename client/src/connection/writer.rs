//! A connection's writer task: writes all queued frames at once, without copying payloads.

use std::{collections::VecDeque, io::IoSlice, sync::Arc};

use bytes::{Buf, Bytes};
use tokio::{
    io::AsyncWriteExt,
    sync::{mpsc, oneshot},
};
use tokio_util::sync::CancellationToken;

use super::{
    pending::{Pending, PendingRequest},
    stream::Writer,
};

/// Most frames taken from the queue at once.
const FRAMES_PER_ROUND_MAX: usize = 32;
/// Most slices in one system call; Linux accepts up to 1024.
const SLICES_PER_WRITE_MAX: usize = 64;

/// A frame to write. `request` expects the answer; `written` is notified when the kernel has the
/// frame, for a request without an answer.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    pub(super) head: Bytes,
    pub(super) payload: Vec<Bytes>,
    pub(super) request: Option<PendingRequest>,
    pub(super) written: Option<oneshot::Sender<()>>,
}

/// Writes until the connection is lost, `stop` fires, or the owner is dropped.
pub(super) async fn run(
    mut stream: Writer,
    mut queue: mpsc::Receiver<Outgoing>,
    pending: Arc<Pending>,
    stop: CancellationToken,
) {
    let reason = tokio::select! {
        () = stop.cancelled() => "closed by this client".to_owned(),
        () = pending.wait_lost() => "already lost".to_owned(),
        reason = write_frames(&mut stream, &mut queue, &pending) => reason,
    };
    pending.fail(&reason);
    if pending.must_reset() {
        // Close with a reset. After a normal close the kernel would keep sending, and deliver
        // abandoned requests once the network is back.
        stream.reset();
    }
}

/// Writes frames until that fails; returns the reason.
async fn write_frames(
    stream: &mut Writer,
    queue: &mut mpsc::Receiver<Outgoing>,
    pending: &Pending,
) -> String {
    let mut round = Vec::with_capacity(FRAMES_PER_ROUND_MAX);
    let mut slices = VecDeque::new();
    let mut to_notify = Vec::new();
    loop {
        if queue.recv_many(&mut round, FRAMES_PER_ROUND_MAX).await == 0 {
            return "closed by this client".to_owned();
        }
        for frame in round.drain(..) {
            if frame.request.is_some_and(|request| !pending.add(request)) {
                return "already lost".to_owned();
            }
            if let Some(written) = frame.written {
                if written.is_closed() {
                    continue; // the caller has given up, and will send it again
                }
                pending.wrote_unanswered();
                to_notify.push(written);
            }
            slices.push_back(frame.head);
            slices.extend(frame.payload.into_iter().filter(|bytes| !bytes.is_empty()));
        }
        if let Err(error) = write_all(stream, &mut slices).await {
            return error.to_string();
        }
        for written in to_notify.drain(..) {
            // An error only means that the caller no longer waits.
            written.send(()).ok();
        }
    }
}

async fn write_all(stream: &mut Writer, slices: &mut VecDeque<Bytes>) -> std::io::Result<()> {
    while !slices.is_empty() {
        let mut io_slices = [IoSlice::new(&[]); SLICES_PER_WRITE_MAX];
        let mut used = 0;
        for (io_slice, bytes) in io_slices.iter_mut().zip(slices.iter()) {
            *io_slice = IoSlice::new(bytes);
            used += 1;
        }
        let mut written = stream.write_vectored(&io_slices[..used]).await?;
        if written == 0 {
            return Err(std::io::ErrorKind::WriteZero.into());
        }
        while let Some(front) = slices.front_mut() {
            if written < front.len() {
                front.advance(written);
                break;
            }
            written -= front.len();
            slices.pop_front();
        }
    }
    // A TLS session may hold what the socket did not take at once.
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use std::{io::ErrorKind, time::Duration};

    use tokio::{
        io::AsyncReadExt,
        net::{TcpListener, TcpStream},
        sync::Semaphore,
    };

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connecting = TcpStream::connect(listener.local_addr().unwrap());
        let (ours, accepted) = tokio::join!(connecting, listener.accept());
        (ours.unwrap(), accepted.unwrap().0)
    }

    #[tokio::test]
    async fn an_abandoned_request_is_not_sent_by_the_kernel() {
        for must_reset in [false, true] {
            let (ours, mut theirs) = pair().await;
            let (reader, writer) = ours.into_split();
            let pending = Arc::new(Pending::new("broker".into()));
            if must_reset {
                pending.abandon();
            }
            pending.fail("silent");
            let (_outgoing, queue) = mpsc::channel(1);
            run(Writer::Plain(writer), queue, pending, CancellationToken::new()).await;
            drop(reader);
            let closed = theirs.read(&mut [0]).await.map_err(|error| error.kind());
            let expected = if must_reset { Err(ErrorKind::ConnectionReset) } else { Ok(0) };
            assert_eq!(closed, expected);
        }
    }

    /// A broker that merely paused would carry the request out later, and once more when the client
    /// repeats it.
    #[tokio::test]
    async fn a_request_reported_as_unsent_is_not_written() {
        let (ours, mut theirs) = pair().await;
        let pending = Pending::new("broker".into());
        pending.fail("silent");
        let (answer, answered) = oneshot::channel();
        let slot = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let request = Some(PendingRequest::new(1, Duration::MAX, answer, slot));
        let (outgoing, mut queue) = mpsc::channel(1);
        let head = Bytes::from_static(b"request");
        outgoing.send(Outgoing { head, request, ..Outgoing::default() }).await.unwrap();
        drop(outgoing);
        let (_reader, writer) = ours.into_split();
        let mut writer = Writer::Plain(writer);
        write_frames(&mut writer, &mut queue, &pending).await;
        assert!(answered.await.is_err(), "the caller learns that nothing was sent");
        drop(writer);
        let mut written = Vec::new();
        theirs.read_to_end(&mut written).await.unwrap();
        assert_eq!(written, b"");
    }
}
