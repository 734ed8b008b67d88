//! The zero-copy send queue. In-memory slices are sent several per system call, and large file
//! ranges go from the page cache to the socket. TLS connections read files in chunks.
//!
//! `sendfile` uses half the CPU time of `writev` for 64 KiB batches, and the same for 4 KiB. The
//! frame's head is sent in the same packet.
//!
//! Pages can be evicted while a response waits for a slow peer. They are then verified again before
//! they are sent, and corruption closes the connection.

use std::{collections::VecDeque, io, io::IoSlice};

use futures_util::FutureExt;
use rustix::{io::Errno, net::SendAncillaryBuffer};
use tidemark_runtime::{
    memory::{Lease, Pool},
    platform,
};
use tidemark_storage::disk::FileSlice;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt, Interest},
    net::TcpStream,
};

use crate::{
    handler::Reply,
    stream::{ENCRYPTED_BYTES_MAX, Stream, TlsSession},
};

/// Slices per system call.
const SLICES_PER_WRITE: usize = 64;
/// Smaller file ranges are written from memory, together with adjacent slices.
const SENDFILE_BYTES_MIN: usize = 8 << 10;
/// Encryption chunk size while response memory is scarce: one TLS record.
const ENCRYPTED_BYTES_MIN: usize = 16 << 10;
/// Once the queue has blocked, slices are checked for eviction and sent in chunks of this size.
const VERIFIED_BYTES_MAX: usize = 1 << 20;

/// Unsent frames. The caller of `push` enforces the size limit.
#[derive(Default)]
pub(super) struct SendQueue {
    slices: VecDeque<FileSlice>,
    len_bytes: usize,
    /// Whether the socket accepted bytes since `take_progress` was last called.
    progress: bool,
    /// The socket has been full since the queue was last empty.
    has_waited: bool,
    /// The kernel has rejected `sendfile`, so files are written from their mappings.
    lacks_sendfile: bool,
    /// Bytes that have left the queue.
    sent_bytes: u64,
    /// The memory held by each queued frame. The next two fields are its totals.
    held: VecDeque<Held>,
    heap_bytes: usize,
    leases: usize,
    /// Bytes that have left the queue and are buffered in the TLS session.
    encrypted_bytes: usize,
}

/// The memory of a frame, which is freed when `sent_bytes` reaches `end`.
struct Held {
    end: u64,
    heap_bytes: usize,
    lease: Option<Lease>,
}

impl SendQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.len_bytes == 0
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    pub(super) fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// The memory of unsent frames that no lease covers.
    pub(super) fn heap_bytes(&self) -> usize {
        self.heap_bytes + self.encrypted_bytes
    }

    pub(super) fn has_leases(&self) -> bool {
        self.leases > 0
    }

    /// Appends a frame and runs its `placed` callback.
    pub(super) fn push(&mut self, reply: Reply) {
        for slice in std::iter::once(reply.head.into()).chain(reply.payload) {
            if !slice.is_empty() {
                self.len_bytes += slice.len();
                self.slices.push_back(slice);
            }
        }
        if !self.is_empty() {
            let (heap_bytes, lease) = (reply.heap_bytes, reply.lease);
            self.heap_bytes += heap_bytes;
            self.leases += usize::from(lease.is_some());
            let end = self.sent_bytes + self.len_bytes as u64;
            self.held.push_back(Held { end, heap_bytes, lease });
        }
        if let Some(placed) = reply.placed {
            placed();
        }
    }

    /// Writes as much as the socket accepts without blocking.
    pub(super) fn send(&mut self, stream: &mut Stream, responses: &Pool) -> io::Result<()> {
        match stream {
            Stream::Plain(socket) => self.send_plain(socket),
            Stream::Tls(session) => self.send_encrypted(session, responses),
            Stream::Simulated((_, writer)) => self.send_simulated(writer),
        }?;
        self.has_waited = !self.is_empty();
        Ok(())
    }

    fn send_simulated(&mut self, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let bytes = self.slices.iter().map(|slice| &**slice).collect::<Vec<_>>().concat();
        self.advance(bytes.len());
        writer.write_all(&bytes).now_or_never().expect("the simulator takes all bytes at once")
    }

    /// Only bytes that the socket accepts count as progress, not bytes buffered in the session.
    fn send_encrypted(&mut self, session: &mut TlsSession, responses: &Pool) -> io::Result<()> {
        let is_short = responses.used_bytes() > responses.capacity_bytes() / 2;
        let chunk_bytes = if is_short { ENCRYPTED_BYTES_MIN } else { ENCRYPTED_BYTES_MAX };
        let mut plain = Vec::new();
        loop {
            self.progress |= session.flush()? > 0;
            if session.owes_bytes() {
                return Ok(());
            }
            self.encrypted_bytes = 0;
            if self.is_empty() {
                return Ok(());
            }
            plain.resize(self.len_bytes.min(chunk_bytes), 0);
            self.copy_front(&mut plain)?;
            self.encrypted_bytes = session.encrypt(&plain)?;
            self.advance(self.encrypted_bytes);
        }
    }

    /// Copies the front of the queue for the cipher, which must not read the mapping: a truncation
    /// may overwrite queued batches.
    fn copy_front(&mut self, mut copy: &mut [u8]) -> io::Result<()> {
        for slice in &mut self.slices {
            if copy.is_empty() {
                break;
            }
            let part;
            (part, copy) = copy.split_at_mut(slice.len().min(copy.len()));
            if self.has_waited {
                slice.verify_front(part.len())?;
            }
            slice.copy_front(part)?;
        }
        Ok(())
    }

    fn send_plain(&mut self, stream: &TcpStream) -> io::Result<()> {
        while !self.is_empty() {
            match stream.try_io(Interest::WRITABLE, || self.send_next(stream)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => {
                    self.progress = true;
                    self.advance(sent);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Makes one system call. Returns 0 if a file is shorter than the range to send.
    fn send_next(&mut self, stream: &TcpStream) -> io::Result<usize> {
        let Self { has_waited, lacks_sendfile, .. } = *self;
        let is_sent_from_file = |slice: &FileSlice| {
            !lacks_sendfile && slice.file().is_some() && slice.len() >= SENDFILE_BYTES_MIN
        };
        if let Some(front) = self.slices.front_mut().filter(|front| is_sent_from_file(front)) {
            let len = sendable_len(front, has_waited)?;
            let (file, offset) = front.file().expect("it is sent from its file");
            return match platform::sendfile(stream, file, offset, len) {
                // Rejected by the file system or a syscall filter. The startup probe has logged it.
                Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM) => {
                    self.lacks_sendfile = true;
                    self.send_next(stream)
                }
                sent => Ok(sent?),
            };
        }
        let queued = self.slices.len();
        let mut slices = [IoSlice::new(&[]); SLICES_PER_WRITE];
        let mut count = 0;
        let in_memory = self.slices.iter_mut().take_while(|slice| !is_sent_from_file(slice));
        for (slot, slice) in slices.iter_mut().zip(in_memory) {
            let len = sendable_len(slice, has_waited)?;
            let is_cut = len < slice.len();
            *slot = IoSlice::new(&slice[..len]);
            count += 1;
            if is_cut {
                break;
            }
        }
        let flags = platform::send_flags(count < queued);
        let mut control = SendAncillaryBuffer::default();
        Ok(rustix::net::sendmsg(stream, &slices[..count], &mut control, flags)?)
    }

    /// Whether the socket accepted bytes since the last call.
    pub(super) fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.progress)
    }

    fn advance(&mut self, mut sent: usize) {
        self.len_bytes -= sent;
        self.sent_bytes += sent as u64;
        while let Some(freed) = self.held.pop_front_if(|held| held.end <= self.sent_bytes) {
            self.heap_bytes -= freed.heap_bytes;
            self.leases -= usize::from(freed.lease.is_some());
        }
        while sent > 0 {
            let front = self.slices.front_mut().expect("no more was taken than was given");
            let part = sent.min(front.len());
            front.advance(part);
            sent -= part;
            if front.is_empty() {
                self.slices.pop_front();
            }
        }
    }
}

/// How many bytes of the slice may be sent now.
fn sendable_len(slice: &mut FileSlice, has_waited: bool) -> io::Result<usize> {
    if !has_waited || slice.file().is_none() {
        return Ok(slice.len());
    }
    slice.verify_front(VERIFIED_BYTES_MAX)?;
    Ok(slice.len().min(VERIFIED_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rustix::fs::OFlags;
    use tidemark_storage::{Disk as _, DiskFile as _, RealDisk};
    use tokio::{io::AsyncReadExt, net::TcpListener};

    use super::*;

    #[tokio::test]
    async fn files_and_memory_arrive_in_order() {
        let queue = send_files_and_memory(OFlags::empty()).await;
        assert_eq!(queue.lacks_sendfile, platform::IS_PORTABLE);
    }

    /// Linux refuses `sendfile` to a descriptor in append mode with `EINVAL`, as it does from a file
    /// system that lacks the call.
    #[tokio::test]
    async fn files_arrive_without_sendfile() {
        assert!(send_files_and_memory(OFlags::APPEND).await.lacks_sendfile);
    }

    /// Sends to a peer that reads in small pieces, so that slices are split at arbitrary points.
    async fn send_files_and_memory(socket_flags: OFlags) -> SendQueue {
        const FILE_BYTES: usize = 6 << 20;
        let dir = tempfile::tempdir().unwrap();
        let len = FILE_BYTES as u64;
        let file = RealDisk::new().create(&dir.path().join("log"), len, len).unwrap();
        let content: Vec<u8> = (0..=250).cycle().take(FILE_BYTES).collect();
        file.write_at(0, &content).unwrap();

        let mut queue = SendQueue::default();
        let mut expected = Vec::new();
        let parts = [0..10, 10..100_000, 100_000..104_000, 104_000..104_001, 200_000..len];
        for part in parts {
            let head = Bytes::from(format!("{part:?}"));
            let payload = file.file_slice(part);
            expected.extend_from_slice(&head);
            expected.extend_from_slice(&payload);
            queue.push(Reply::new(head, vec![payload, Bytes::from_static(b"tail").into()]));
            expected.extend_from_slice(b"tail");
        }
        assert_eq!(queue.len_bytes(), expected.len());
        // The queue keeps the file alive.
        drop(file);
        std::fs::remove_file(dir.path().join("log")).unwrap();

        let mut front = vec![0; 150_000];
        queue.copy_front(&mut front).unwrap();
        assert!(front == expected[..front.len()], "the cipher gets other bytes");

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        rustix::fs::fcntl_setfl(&peer, socket_flags | OFlags::NONBLOCK).unwrap();
        let sending = async {
            while !queue.is_empty() {
                peer.writable().await.unwrap();
                queue.send_plain(&peer).unwrap();
                queue.has_waited = true;
            }
            drop(peer);
        };
        let mut received = Vec::new();
        let receiving = async {
            let mut part = vec![0; 30_011];
            loop {
                match stream.read(&mut part).await.unwrap() {
                    0 => break,
                    count => received.extend_from_slice(&part[..count]),
                }
            }
        };
        tokio::join!(sending, receiving);
        assert!(received == expected, "{} of {} bytes", received.len(), expected.len());
        queue
    }
}
