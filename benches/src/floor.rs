//! The floor: a minimal log server that serves as the baseline for the broker's performance.
//!
//! It receives batches over loopback, checks their CRCs, writes them to a file, fsyncs if
//! requested, and acknowledges them. Each step handles all pending batches with one system call.
//! Reads are served from the page cache. Each connection has its own partition, file and thread.
//! There are no offsets, names, limits or recovery.

mod kafka;

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc, Condvar, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

use bytes::Bytes;
use rustix::fs::FallocateFlags;
use tidemark_protocol::batch::{BatchHeader, crc32c};

use crate::load::{
    Acknowledged, Head, Load, ReadLane, Received, SCRATCH_BYTES, StoreLane, read_some,
};

/// First byte of a connection that stores batches, followed by flags, partition and capacity.
const STORE: u8 = b'S';
/// First byte of a connection that only creates a partition, for Kafka's protocol. The same follows.
const CREATE: u8 = b'C';
/// First byte of a connection that reads batches, followed by flags, partition and number of bytes.
const READ: u8 = b'R';
/// First byte of a connection that deletes all partitions.
const DELETE: u8 = b'D';
/// Flag: acknowledge a batch only after a flush.
const FLUSH: u8 = 1;
/// Bytes that are received at a time, unless a batch is larger. More would not stay in the CPU
/// cache.
const RECEIVE_BYTES: usize = 256 << 10;
/// Reads whose answers may share a packet.
const READS_PER_ANSWER_MAX: u32 = 4;
/// Most bytes in one write to a reader.
const SEND_BYTES: u64 = 1 << 20;

/// The first 18 bytes of a connection.
#[derive(Clone, Copy, Debug)]
struct Opening {
    verb: u8,
    flags: u8,
    partition: u64,
    bytes: u64,
}

impl Opening {
    fn encode(self) -> [u8; 18] {
        let mut out = [0; 18];
        out[0] = self.verb;
        out[1] = self.flags;
        out[2..10].copy_from_slice(&self.partition.to_be_bytes());
        out[10..].copy_from_slice(&self.bytes.to_be_bytes());
        out
    }

    fn read(stream: &mut TcpStream) -> io::Result<Self> {
        let mut bytes = [0; 18];
        stream.read_exact(&mut bytes)?;
        let number = |at: usize| {
            let mut field = [0; 8];
            field.copy_from_slice(&bytes[at..at + 8]);
            u64::from_be_bytes(field)
        };
        Ok(Self { verb: bytes[0], flags: bytes[1], partition: number(2), bytes: number(10) })
    }
}

/// A partition: a file and its length in use.
struct Partition {
    file: File,
    /// Whether acknowledgements wait for a flush.
    is_flushed: bool,
    /// Kafka's protocol needs it to find an offset.
    first_batch: OnceLock<BatchHeader>,
    stored: AtomicU64,
    /// End of the bytes that readers may get: all stored ones or, with flushes, all flushed ones.
    readable: AtomicU64,
    closed: AtomicBool,
    grown: Mutex<()>,
    signal: Condvar,
}

impl Partition {
    /// Without flushes, the file has no name and disappears with the process. With flushes it keeps
    /// its name, and so its blocks, until the folder is deleted: some disks flush recently written
    /// blocks several times faster, and the broker does not get the same blocks again either.
    fn create(dir: &Path, capacity: u64, flush: bool) -> io::Result<Self> {
        let named = tempfile::Builder::new().prefix("floor-").suffix(".log").tempfile_in(dir)?;
        let file = if flush { named.keep()?.0 } else { named.into_file() };
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, capacity)?;
        Ok(Self {
            file,
            is_flushed: flush,
            first_batch: OnceLock::new(),
            stored: AtomicU64::new(0),
            readable: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            grown: Mutex::new(()),
            signal: Condvar::new(),
        })
    }

    /// Writes batches to the end. Only the connection that stores in this partition may call it.
    fn store(&self, batch: &[u8]) -> io::Result<u64> {
        let at = self.stored.load(Ordering::Relaxed);
        self.file.write_all_at(batch, at)?;
        Ok(at + batch.len() as u64)
    }

    fn announce(&self, end: &AtomicU64, value: u64) {
        end.store(value, Ordering::Release);
        drop(self.grown.lock().expect("no holder panics"));
        self.signal.notify_all();
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        drop(self.grown.lock().expect("no holder panics"));
        self.signal.notify_all();
    }

    /// Blocks until `end` exceeds `seen`; `None` if the partition is closed first.
    fn wait_beyond(&self, end: &AtomicU64, seen: u64) -> Option<u64> {
        let mut guard = self.grown.lock().expect("no holder panics");
        loop {
            let value = end.load(Ordering::Acquire);
            if value > seen {
                return Some(value);
            }
            if self.closed.load(Ordering::Acquire) {
                return None;
            }
            guard = self.signal.wait(guard).expect("no holder panics");
        }
    }
}

/// Reads since the last answer.
#[derive(Default)]
struct Unanswered(u32);

impl Unanswered {
    /// Counts a read, and says whether to answer it now: not each time while a whole further read has arrived.
    fn is_due(&mut self, stream: &TcpStream, read_bytes: usize) -> io::Result<bool> {
        self.0 += 1;
        let is_due = self.0 == READS_PER_ANSWER_MAX
            || read_bytes < RECEIVE_BYTES / 2
            || rustix::io::ioctl_fionread(stream)? < RECEIVE_BYTES as u64;
        if is_due {
            self.0 = 0;
        }
        Ok(is_due)
    }
}

type Partitions = Arc<Mutex<HashMap<u64, Arc<Partition>>>>;

/// Serves until the process ends. Prints the address first.
///
/// # Errors
/// If it cannot listen.
pub fn serve(dir: &Path, listen: SocketAddr) -> io::Result<()> {
    let listener = TcpListener::bind(listen)?;
    println!("{}", listener.local_addr()?);
    let partitions = Partitions::default();
    for stream in listener.incoming() {
        let (stream, partitions, dir) = (stream?, Arc::clone(&partitions), dir.to_path_buf());
        thread::spawn(move || {
            // Every round ends with the load generator closing its connections.
            let _ended: io::Result<()> = serve_connection(stream, &dir, &partitions);
        });
    }
    Ok(())
}

fn serve_connection(mut stream: TcpStream, dir: &Path, partitions: &Partitions) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // The length of a Kafka request begins with a zero.
    let mut first = [0];
    if stream.peek(&mut first)? == 1 && first == [0] {
        return kafka::serve(stream, partitions);
    }
    let opening = Opening::read(&mut stream)?;
    if opening.verb == READ {
        return send(&stream, &*find(partitions, opening.partition)?, opening.bytes);
    }
    let mut all = partitions.lock().expect("no holder panics");
    if opening.verb == DELETE {
        all.drain().for_each(|(_, partition)| partition.close());
        return stream.write_all(&[DELETE]);
    }
    let partition = Arc::new(Partition::create(dir, opening.bytes, opening.flags & FLUSH != 0)?);
    all.insert(opening.partition, Arc::clone(&partition));
    drop(all);
    stream.write_all(&[opening.verb])?;
    if opening.verb == STORE { store(stream, &partition) } else { Ok(()) }
}

fn find(partitions: &Partitions, index: u64) -> io::Result<Arc<Partition>> {
    let partition = partitions.lock().expect("no holder panics").get(&index).cloned();
    partition.ok_or_else(|| io::Error::other("the partition does not exist; store batches first"))
}

fn store(mut stream: TcpStream, partition: &Arc<Partition>) -> io::Result<()> {
    let flush = partition.is_flushed;
    let flusher = flush
        .then(|| {
            let (partition, stream) = (Arc::clone(partition), stream.try_clone()?);
            io::Result::Ok(thread::spawn(move || flush_and_acknowledge(&partition, stream)))
        })
        .transpose()?;
    let (mut buffer, mut filled) = (vec![0; RECEIVE_BYTES], 0);
    let mut unanswered = Unanswered::default();
    while let Ok(count @ 1..) = stream.read(&mut buffer[filled..]) {
        filled += count;
        let whole = check_batches(&buffer[..filled]);
        if whole == 0 {
            buffer.resize(buffer.len().max(2 * filled), 0);
            continue;
        }
        let end = partition.store(&buffer[..whole])?;
        if flush {
            partition.announce(&partition.stored, end);
        } else {
            partition.stored.store(end, Ordering::Relaxed);
            partition.announce(&partition.readable, end);
            if unanswered.is_due(&stream, count)? {
                stream.write_all(&end.to_be_bytes())?;
            }
        }
        buffer.copy_within(whole..filled, 0);
        filled -= whole;
    }
    partition.close();
    flusher.map_or(Ok(()), |flusher| flusher.join().expect("the flusher does not panic"))
}

/// Checks the whole batches with which `bytes` begin. Returns their length.
fn check_batches(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    while let Ok(header) = BatchHeader::parse(rest)
        && let Some((batch, behind)) = rest.split_at_checked(header.batch_bytes)
    {
        // Bytes 17..21 of a v2 batch hold the CRC-32C of everything after them.
        assert_eq!(crc32c(&batch[21..]).to_be_bytes(), batch[17..21], "the load is well-formed");
        rest = behind;
    }
    bytes.len() - rest.len()
}

/// Group commit: one flush and one acknowledgement cover all batches that were stored before the
/// flush.
fn flush_and_acknowledge(partition: &Partition, mut stream: TcpStream) -> io::Result<()> {
    let mut flushed = 0;
    while let Some(end) = partition.wait_beyond(&partition.stored, flushed) {
        rustix::fs::fdatasync(&partition.file)?;
        flushed = end;
        partition.announce(&partition.readable, end);
        stream.write_all(&end.to_be_bytes())?;
    }
    Ok(())
}

fn send(stream: &TcpStream, partition: &Partition, wanted: u64) -> io::Result<()> {
    let mut sent = 0;
    while sent < wanted {
        let ready = partition.wait_beyond(&partition.readable, sent);
        let too_much = || io::Error::other("the reader requested more bytes than are stored");
        let ready = ready.ok_or_else(too_much)?.min(wanted);
        send_range(stream, partition, sent..ready)?;
        sent = ready;
    }
    Ok(())
}

fn send_range(stream: &TcpStream, partition: &Partition, mut range: Range<u64>) -> io::Result<()> {
    while !range.is_empty() {
        let count = usize::try_from(SEND_BYTES.min(range.end - range.start)).expect("a MiB");
        rustix::fs::sendfile(stream, &partition.file, Some(&mut range.start), count)?;
    }
    Ok(())
}

/// Makes `partition` a new file for this load. Returns the connection that asked for it.
fn open_new(
    address: SocketAddr,
    verb: u8,
    (partition, load, flush): (u64, &Load, bool),
) -> io::Result<TcpStream> {
    let flags = if flush { FLUSH } else { 0 };
    let mut stream = open(address, Opening { verb, flags, partition, bytes: load.bytes() })?;
    stream.read_exact(&mut [0])?;
    Ok(stream)
}

/// Creates a partition that gets this load through Kafka's protocol.
///
/// # Errors
/// If the connection fails.
pub fn create(address: SocketAddr, partition: u64, load: &Load, flush: bool) -> io::Result<()> {
    open_new(address, CREATE, (partition, load, flush)).map(drop)
}

/// Deletes all partitions.
///
/// # Errors
/// If the connection fails.
pub fn delete_all(address: SocketAddr) -> io::Result<()> {
    open(address, Opening { verb: DELETE, flags: 0, partition: 0, bytes: 0 })?.read_exact(&mut [0])
}

fn open(address: SocketAddr, opening: Opening) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.write_all(&opening.encode())?;
    Ok(stream)
}

/// A lane that stores batches in the floor program.
///
/// # Errors
/// If the connection fails.
pub fn store_lane(
    address: SocketAddr,
    partition: u64,
    load: &Load,
    flush: bool,
) -> io::Result<StoreLane> {
    let batch_bytes = load.batch.len();
    let stream = open_new(address, STORE, (partition, load, flush))?;
    let head: Head = Box::new(|_| Bytes::new());
    let acknowledged: Acknowledged = Box::new(move |stream| {
        let mut end = [0; 8];
        stream.read_exact(&mut end)?;
        Ok(u64::from_be_bytes(end) / batch_bytes as u64)
    });
    Ok(StoreLane { stream, head, tail: &[], acknowledged })
}

/// A lane that reads `bytes` from the floor program, as they are stored.
///
/// # Errors
/// If the connection fails.
pub fn read_lane(address: SocketAddr, partition: u64, bytes: u64) -> io::Result<ReadLane> {
    let stream = open(address, Opening { verb: READ, flags: 0, partition, bytes })?;
    let mut scratch = vec![0; SCRATCH_BYTES];
    let received: Received = Box::new(move |stream| read_some(stream, &mut scratch));
    Ok(ReadLane { stream, received })
}
