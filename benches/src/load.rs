//! The load generator for the floor program and the broker: sends batches over lanes with a bounded
//! in-flight window, and reads them back.
//!
//! A lane is one connection to one partition. All batches in a run are identical, so the byte count
//! identifies which batch has arrived.

use std::{
    fmt,
    io::{self, IoSlice, Read, Write},
    net::TcpStream,
    sync::{Arc, Condvar, Mutex},
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use tidemark_protocol::batch::{BatchBuilder, Compression};

/// Bytes that each reader takes at a time. They stay in the CPU cache, which makes the readers of
/// all servers equally fast.
pub(crate) const SCRATCH_BYTES: usize = 128 << 10;

/// Encodes the bytes that precede batch number `n`.
pub type Head = Box<dyn FnMut(u64) -> Bytes + Send>;
/// Waits for the next acknowledgement. Returns the total number of acknowledged batches.
pub type Acknowledged = Box<dyn FnMut(&mut TcpStream) -> io::Result<u64> + Send>;
/// Waits for stored bytes. Returns their number.
pub type Received = Box<dyn FnMut(&mut TcpStream) -> io::Result<u64> + Send>;

/// A connection that stores batches.
pub struct StoreLane {
    pub stream: TcpStream,
    pub head: Head,
    /// The bytes that follow each batch.
    pub tail: &'static [u8],
    pub acknowledged: Acknowledged,
}

/// A connection that reads batches.
pub struct ReadLane {
    pub stream: TcpStream,
    pub received: Received,
}

impl fmt::Debug for StoreLane {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("StoreLane").field("stream", &self.stream).finish_non_exhaustive()
    }
}

impl fmt::Debug for ReadLane {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ReadLane").field("stream", &self.stream).finish_non_exhaustive()
    }
}

/// The load of each lane.
#[derive(Clone, Debug)]
pub struct Load {
    pub batch: Bytes,
    pub batches: u64,
    /// Most unacknowledged batches per lane.
    pub window: u64,
}

impl Load {
    /// Bytes of batches for each lane.
    pub fn bytes(&self) -> u64 {
        self.batches * self.batch.len() as u64
    }
}

/// Milliseconds since the Unix epoch.
#[expect(clippy::disallowed_methods, reason = "the load generators have no broker's clock")]
fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set");
    i64::try_from(now.as_millis()).expect("the clock is set")
}

/// A batch of at most about `batch_bytes`, with records of `record_bytes` and incompressible
/// values.
///
/// # Panics
/// If a single record does not fit.
pub fn batch(record_bytes: usize, batch_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut value = vec![0; record_bytes];
    // Neither so old that retention deletes the records, nor ahead of the broker, which refuses that.
    let now_ms = now_ms();
    while builder.is_empty() || builder.estimated_bytes() + record_bytes + 16 <= batch_bytes {
        for chunk in value.chunks_mut(8) {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            chunk.copy_from_slice(&state.to_le_bytes()[..chunk.len()]);
        }
        builder.push(now_ms, None, Some(&value), &[]);
    }
    builder.build().expect("the batch is far below its limits")
}

/// Number of acknowledged batches of a lane, for which its sender waits.
#[derive(Default)]
struct Window {
    acknowledged: Mutex<u64>,
    moved: Condvar,
}

impl Window {
    fn wait_until(&self, at_least: u64) {
        let mut acknowledged = self.acknowledged.lock().expect("no holder panics");
        while *acknowledged < at_least {
            acknowledged = self.moved.wait(acknowledged).expect("no holder panics");
        }
    }

    fn advance(&self, to: u64) {
        *self.acknowledged.lock().expect("no holder panics") = to;
        self.moved.notify_all();
    }
}

/// Sends the load through all lanes at once. Returns the time from the first byte to the last
/// acknowledgement.
///
/// # Errors
/// The error of the first lane that failed.
pub fn store(lanes: Vec<StoreLane>, load: &Load) -> io::Result<Duration> {
    let start = Instant::now();
    let lanes: Vec<_> = lanes
        .into_iter()
        .map(|lane| {
            let load = load.clone();
            thread::spawn(move || store_lane(lane, &load, |_| {}))
        })
        .collect();
    for lane in lanes {
        lane.join().expect("lanes do not panic")?;
    }
    Ok(start.elapsed())
}

/// Sends the load through one lane. Calls `before` with each batch's number just before it sends
/// the batch.
pub(crate) fn store_lane(
    lane: StoreLane,
    load: &Load,
    mut before: impl FnMut(u64),
) -> io::Result<()> {
    let StoreLane { mut stream, mut head, tail, mut acknowledged } = lane;
    let window = Arc::new(Window::default());
    let acknowledging = {
        let (mut stream, window, batches) =
            (stream.try_clone()?, Arc::clone(&window), load.batches);
        thread::spawn(move || -> io::Result<()> {
            let mut seen = 0;
            while seen < batches {
                seen = match acknowledged(&mut stream) {
                    Ok(seen) => seen,
                    Err(error) => {
                        // Wakes the sender, whose next write fails. The `join` below returns the
                        // error.
                        window.advance(batches);
                        return Err(error);
                    }
                };
                window.advance(seen);
            }
            Ok(())
        })
    };
    for number in 0..load.batches {
        window.wait_until((number + 1).saturating_sub(load.window));
        before(number);
        write_all(&mut stream, &mut [&head(number), &load.batch, tail].map(IoSlice::new))?;
    }
    acknowledging.join().expect("the acknowledging thread does not panic")
}

fn write_all(stream: &mut TcpStream, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
    while !parts.is_empty() {
        let written = stream.write_vectored(parts)?;
        IoSlice::advance_slices(&mut parts, written);
    }
    Ok(())
}

/// Reads `bytes` from each lane at once. Returns the time until the last byte.
///
/// # Errors
/// The error of the first lane that failed.
pub fn read(lanes: Vec<ReadLane>, bytes: u64) -> io::Result<Duration> {
    let start = Instant::now();
    let lanes: Vec<_> = lanes
        .into_iter()
        .map(|mut lane| {
            thread::spawn(move || -> io::Result<()> {
                let mut received = 0;
                while received < bytes {
                    received += (lane.received)(&mut lane.stream)?;
                }
                Ok(())
            })
        })
        .collect();
    for lane in lanes {
        lane.join().expect("lanes do not panic")?;
    }
    Ok(start.elapsed())
}

/// Reads available bytes, at most as many as `scratch` holds. The end of the stream is an error.
pub(crate) fn read_some(stream: &mut TcpStream, scratch: &mut [u8]) -> io::Result<u64> {
    match stream.read(scratch)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        count => Ok(count as u64),
    }
}
