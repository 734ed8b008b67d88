//! Forwards one direction of a proxied connection.

use std::{collections::VecDeque, io, sync::Arc, time::Duration};

use tokio::{
    net::TcpStream,
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{Control, DirectionRules, Rules};
use crate::random::Random;

/// The size limit of one read. It is small so that faults can hit the middle of a large write.
const CHUNK_BYTES: usize = 16 << 10;
/// The limit on delayed bytes. When it is reached, the pump stops reading from the sender.
const HELD_BYTES_MAX: usize = 4 << 20;

pub(super) struct Pump {
    pub(super) from: Arc<TcpStream>,
    pub(super) to: Arc<TcpStream>,
    pub(super) control: watch::Receiver<Control>,
    /// The generation in which the connection was opened. Nothing is forwarded in a later one.
    pub(super) generation: u64,
    /// Selects the rules for this direction.
    pub(super) direction: fn(&Rules) -> &DirectionRules,
    pub(super) random: Random,
}

/// A delayed chunk, and the time at which to forward it.
struct Held {
    due: Instant,
    bytes: Vec<u8>,
}

/// What to do with a chunk.
enum ChunkAction {
    Deliver,
    Discard,
    CutShort,
    Break,
}

impl Pump {
    /// Forwards bytes until the sender closes its side. An error, whether real or injected, ends
    /// the connection. After `UnexpectedEof` the connection is closed normally, so that bytes
    /// already written arrive; after any other error it is reset.
    pub(super) async fn run(mut self) -> io::Result<()> {
        let mut held: VecDeque<Held> = VecDeque::new();
        let mut held_bytes = 0;
        let mut free_at = Instant::now();
        let (mut ended, mut cut_short) = (false, false);
        while !ended || !held.is_empty() {
            let due = held.front().map(|first| first.due);
            tokio::select! {
                readable = self.from.readable(), if !ended && held_bytes < HELD_BYTES_MAX => {
                    readable?;
                    let action = self.draw();
                    let mut chunk = match self.read() {
                        Ok(None) => continue,
                        Ok(Some(chunk)) if !chunk.is_empty() => chunk,
                        // A blackhole also hides the sender's close. The connection ends when the
                        // rules change.
                        _hung_up if matches!(action, ChunkAction::Discard) => std::future::pending().await,
                        Ok(Some(_end)) => {
                            ended = true;
                            continue;
                        }
                        Err(error) => return Err(error),
                    };
                    match action {
                        ChunkAction::Discard => continue,
                        ChunkAction::Break => return Err(io::ErrorKind::ConnectionReset.into()),
                        // The truncated chunk queues behind the delayed ones. Otherwise bytes would
                        // be missing from the middle of the stream.
                        ChunkAction::CutShort => {
                            chunk.truncate(chunk.len() / 2);
                            (ended, cut_short) = (true, true);
                        }
                        ChunkAction::Deliver => {}
                    }
                    let due = self.due(chunk.len(), &mut free_at);
                    held_bytes += chunk.len();
                    held.push_back(Held { due, bytes: chunk });
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    let first = held.pop_front().expect("due");
                    held_bytes -= first.bytes.len();
                    write_all(&self.to, &first.bytes).await?;
                }
            }
        }
        if cut_short {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // Only this direction is shut down, so a half-closed connection keeps working in the other.
        Ok(rustix::net::shutdown(&*self.to, rustix::net::Shutdown::Write)?)
    }

    /// Returns `None` if the read would block, and an empty chunk at the end of the stream.
    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        match self.from.try_read(&mut chunk) {
            Ok(count) => {
                chunk.truncate(count);
                Ok(Some(chunk))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn draw(&mut self) -> ChunkAction {
        let control = self.control.borrow();
        let direction = (self.direction)(&control.rules);
        if control.generation != self.generation {
            ChunkAction::Break
        } else if direction.blackhole {
            ChunkAction::Discard
        } else if self.random.one_in(direction.break_one_in) {
            ChunkAction::Break
        } else if self.random.one_in(direction.cut_short_one_in) {
            ChunkAction::CutShort
        } else {
            ChunkAction::Deliver
        }
    }

    /// The time at which to forward a chunk, given the delay and the bandwidth limit.
    fn due(&self, bytes: usize, free_at: &mut Instant) -> Instant {
        let control = self.control.borrow();
        let direction = (self.direction)(&control.rules);
        let now = Instant::now();
        let mut due = now + direction.delay;
        if let Some(rate) = direction.bytes_per_second {
            let bytes = u64::try_from(bytes).expect("a chunk is small");
            let takes = Duration::from_micros(bytes * 1_000_000 / rate.max(1));
            *free_at = (*free_at).max(now) + takes;
            due = due.max(*free_at + direction.delay);
        }
        due
    }
}

async fn write_all(to: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        to.writable().await?;
        match to.try_write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
