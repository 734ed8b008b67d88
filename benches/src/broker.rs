//! Starts `tidemarkd` and sends it the load in raw native frames.
//!
//! It does not use the client library, so that only the broker is measured.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use rustix::fs::{Advice, fadvise};
use tidemark_protocol::{
    Failure, TopicPartition,
    api::Request,
    frame::{Frame, FrameDecoder, FrameKind, PREFACE_BYTES, Preface, encode_head},
    limits::FRAME_BYTES_MAX,
    messages::{
        Acks, CreateTopicRequest, DeleteTopicRequest, Durability, ProducePartition, ProduceRequest,
        ProduceResponse, SubscribePartition, SubscribeRequest,
    },
};

use crate::load::{Acknowledged, Head, ReadLane, Received, SCRATCH_BYTES, StoreLane, read_some};

/// Bytes before a frame's header: length, kind, flags, API, correlation, header length, CRC.
const PREFIX_BYTES: usize = 20;
/// Timeout of requests, in milliseconds.
const TIMEOUT_MS: u32 = 60_000;
/// Longest wait for a peer's server.
const START_TIMEOUT: Duration = Duration::from_mins(2);

/// A child process that is killed when this is dropped.
#[derive(Debug)]
pub struct Server {
    child: Child,
    pub address: SocketAddr,
}

impl Server {
    /// Starts a program and waits until `parse` finds an address in a line of its standard output.
    ///
    /// # Errors
    /// If the program cannot start, or ends before it prints its address.
    pub fn start(
        command: &mut Command,
        parse: impl Fn(&str) -> Option<SocketAddr>,
    ) -> io::Result<Self> {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::inherit()).spawn()?;
        let stdout = child.stdout.take().expect("piped above");
        let mut lines = BufReader::new(stdout).lines();
        while let Some(line) = lines.next().transpose()? {
            if let Some(address) = parse(&line) {
                // Keeps reading, so that the program does not block on its output.
                std::thread::spawn(move || lines.for_each(drop));
                return Ok(Self { child, address });
            }
        }
        let status = child.wait()?;
        Err(io::Error::other(format!("{command:?} ended before it printed its address: {status}")))
    }

    /// Starts `tidemarkd` on free ports with its data in `dir`.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn tidemarkd(program: &Path, dir: &Path) -> io::Result<Self> {
        let flags = ["--listen=127.0.0.1:0", "--http-listen=127.0.0.1:0"].map(str::to_owned);
        Self::node(program, dir, &flags)
    }

    /// Starts `tidemarkd` with its data in `dir` and further flags.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn node(program: &Path, dir: &Path, flags: &[String]) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.args(flags).arg("--data-dir").arg(dir);
        Self::start(&mut command, |line| line.split_whitespace().find_map(|word| word.parse().ok()))
    }

    /// Waits until a program that was just started listens at `address`. If it never does, the error has its `log`.
    pub(crate) fn listening(child: Child, address: SocketAddr, log: &Path) -> io::Result<Self> {
        let mut server = Self { child, address };
        let deadline = Instant::now() + START_TIMEOUT;
        while TcpStream::connect(address).is_err() {
            if Instant::now() > deadline || server.child.try_wait()?.is_some() {
                return Err(io::Error::other(fs::read_to_string(log)?));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(server)
    }

    /// The process id, for `/proc`.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Stops the program cleanly (SIGTERM) and waits for its end. To kill it, drop it.
    ///
    /// # Errors
    /// If it ends with an error.
    pub fn terminate(mut self) -> io::Result<()> {
        rustix::process::kill_process(
            rustix::process::Pid::from_child(&self.child),
            rustix::process::Signal::TERM,
        )?;
        let status = self.child.wait()?;
        if status.success() { Ok(()) } else { Err(io::Error::other(format!("ended: {status}"))) }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have ended already.
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// Flushes every file below `dir` and evicts it from the page cache.
///
/// # Errors
/// If a file cannot be read.
pub fn evict(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            evict(&entry.path())?;
        } else {
            let file = File::open(entry.path())?;
            file.sync_all()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}

/// Parameters of a new topic.
#[derive(Clone, Copy, Debug)]
pub struct NewTopic<'a> {
    pub name: &'a str,
    pub partitions: u32,
    /// Whether acknowledgements wait for the disk.
    pub durable: bool,
    /// `None`: the broker's default.
    pub replication_factor: Option<u16>,
    pub min_insync_replicas: u16,
}

/// A blocking connection after the exchange of prefaces.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    buffer: BytesMut,
    decoder: FrameDecoder,
    correlation: u32,
}

impl Connection {
    /// # Errors
    /// If the connection fails or the server is not Tidemark.
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.write_all(&Preface::OURS.encode())?;
        let mut theirs = [0; PREFACE_BYTES];
        stream.read_exact(&mut theirs)?;
        Preface::decode(&theirs).map_err(io::Error::other)?;
        let decoder = FrameDecoder::new(FRAME_BYTES_MAX);
        Ok(Self { stream, buffer: BytesMut::new(), decoder, correlation: 0 })
    }

    /// Sends a request without payload and waits for its answer.
    ///
    /// # Errors
    /// If the connection fails, the answer is malformed, or the broker reports a failure.
    pub fn call<R: Request>(&mut self, request: &R) -> io::Result<R::Response> {
        self.correlation += 1;
        let api = R::API.number();
        let head = encode_head(FrameKind::Request, api, self.correlation, request, 0)
            .map_err(io::Error::other)?;
        self.stream.write_all(&head)?;
        let frame = self.read_frame()?;
        let outcome: Result<R::Response, Failure> = frame.message().map_err(io::Error::other)?;
        outcome.map_err(io::Error::other)
    }

    fn read_frame(&mut self) -> io::Result<Frame> {
        loop {
            if let Some(frame) = self.decoder.decode(&mut self.buffer).map_err(io::Error::other)? {
                return Ok(frame);
            }
            let mut scratch = [0; 16 << 10];
            let count = read_some(&mut self.stream, &mut scratch)?;
            self.buffer.extend_from_slice(&scratch[..usize::try_from(count).expect("small")]);
        }
    }

    /// Creates a topic and returns its partitions.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub fn create_topic(
        &mut self,
        name: &str,
        partitions: u32,
        durable: bool,
    ) -> io::Result<Vec<TopicPartition>> {
        let (replication_factor, min_insync_replicas) = (None, 1);
        self.create(&NewTopic {
            name,
            partitions,
            durable,
            replication_factor,
            min_insync_replicas,
        })
    }

    /// Creates a topic and returns its partitions.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub fn create(&mut self, topic: &NewTopic<'_>) -> io::Result<Vec<TopicPartition>> {
        let durability = if topic.durable { "disk" } else { "memory" };
        let min_insync_replicas = topic.min_insync_replicas.to_string();
        let settings = [
            ("durability".to_owned(), durability.to_owned()),
            ("min_insync_replicas".to_owned(), min_insync_replicas),
        ];
        let created = self.call(&CreateTopicRequest {
            name: topic.name.to_owned(),
            partitions: Some(topic.partitions),
            replication_factor: topic.replication_factor,
            settings: settings.into(),
            validate_only: false,
            timeout_ms: TIMEOUT_MS,
        })?;
        Ok((0..topic.partitions).map(|index| (created.id, index).into()).collect())
    }

    /// Deletes a topic.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub fn delete_topic(&mut self, name: &str) -> io::Result<()> {
        let request =
            DeleteTopicRequest { name: name.to_owned(), id: None, timeout_ms: TIMEOUT_MS };
        self.call(&request).map(drop)
    }

    /// Converts the connection to one that stores batches of `batch_bytes` in `partition`, with
    /// `Acks::All`.
    pub fn store_lane(self, partition: TopicPartition, batch_bytes: usize) -> StoreLane {
        let head: Head = Box::new(move |number| produce_head(partition, number, batch_bytes));
        let Self { stream, mut buffer, mut decoder, .. } = self;
        let mut answered = 0;
        let mut scratch = vec![0; 64 << 10];
        let acknowledged: Acknowledged = Box::new(move |stream| {
            let before = answered;
            while answered == before {
                let count = usize::try_from(read_some(stream, &mut scratch)?).expect("small");
                buffer.extend_from_slice(&scratch[..count]);
                while let Some(frame) = decoder.decode(&mut buffer).map_err(io::Error::other)? {
                    check_produced(&frame)?;
                    answered += 1;
                }
            }
            Ok(answered)
        });
        StoreLane { stream, head, tail: &[], acknowledged }
    }

    /// Converts the connection to one that subscribes to `partition` from its start.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub fn read_lane(self, partition: TopicPartition) -> io::Result<ReadLane> {
        self.shared_read_lane(&[partition])
    }

    /// Converts the connection to one that subscribes to all `partitions` from their starts, in one
    /// subscription.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub fn shared_read_lane(mut self, partitions: &[TopicPartition]) -> io::Result<ReadLane> {
        let from_start =
            |&partition| SubscribePartition { partition, leader_epoch: None, offset: 0 };
        let subscribed = self.call(&SubscribeRequest {
            credit_bytes: u32::MAX,
            max_push_bytes: 1 << 20,
            partitions: partitions.iter().map(from_start).collect(),
            isolation: tidemark_protocol::messages::Isolation::ReadUncommitted,
            rack: None,
        })?;
        for partition in subscribed.partitions {
            partition.map_err(io::Error::other)?;
        }
        let mut source = BufferedThenStream { buffered: self.buffer.freeze() };
        let mut scratch = vec![0; SCRATCH_BYTES];
        let received: Received = Box::new(move |stream| {
            let mut prefix = [0; PREFIX_BYTES];
            source.read_exact(stream, &mut prefix)?;
            let word = |at: usize| {
                u32::from_be_bytes([prefix[at], prefix[at + 1], prefix[at + 2], prefix[at + 3]])
                    as usize
            };
            let (length, header) = (word(0), word(12));
            let payload = length + 4 - PREFIX_BYTES - header;
            let mut left = header + payload;
            while left > 0 {
                let take = left.min(scratch.len());
                source.read_exact(stream, &mut scratch[..take])?;
                left -= take;
            }
            Ok(payload as u64)
        });
        Ok(ReadLane { stream: self.stream, received })
    }
}

/// Reads the bytes that arrived with the last answer before those of the stream.
struct BufferedThenStream {
    buffered: Bytes,
}

impl BufferedThenStream {
    fn read_exact(&mut self, stream: &mut TcpStream, into: &mut [u8]) -> io::Result<()> {
        let first = self.buffered.len().min(into.len());
        into[..first].copy_from_slice(&self.buffered.split_to(first));
        stream.read_exact(&mut into[first..])
    }
}

/// The head of produce request `number`: one batch of `batch_bytes` for `partition`, with
/// `Acks::All`.
///
/// # Panics
/// If `number` exceeds 2^32 or the batch exceeds its limit.
pub fn produce_head(partition: TopicPartition, number: u64, batch_bytes: usize) -> Bytes {
    let request = ProduceRequest {
        acks: Acks::All,
        durability: Durability::Topic,
        timeout_ms: TIMEOUT_MS,
        partitions: vec![ProducePartition {
            partition,
            leader_epoch: None,
            batch_bytes: u32::try_from(batch_bytes).expect("below the batch limit"),
        }],
        transactional_id: None,
    };
    let correlation = u32::try_from(number).expect("short runs");
    encode_head(
        FrameKind::Request,
        ProduceRequest::API.number(),
        correlation,
        &request,
        batch_bytes,
    )
    .expect("the request encodes")
}

fn check_produced(frame: &Frame) -> io::Result<()> {
    let outcome: Result<ProduceResponse, Failure> = frame.message().map_err(io::Error::other)?;
    let response = outcome.map_err(io::Error::other)?;
    response
        .partitions
        .into_iter()
        .try_for_each(|partition| partition.map(drop).map_err(io::Error::other))
}
