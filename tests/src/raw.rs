//! A raw connection that sends arbitrary bytes, valid or not, and reads frames.

use std::{
    io::{ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use bytes::{Bytes, BytesMut};
use serde::Serialize;
use tidemark_protocol::{
    Failure, TopicPartition,
    api::Request,
    batch::{BatchBuilder, Compression},
    frame::{Frame, FrameDecoder, FrameKind, PREFACE_BYTES, Preface, encode_head},
    limits::FRAME_BYTES_MAX,
    messages::{
        Acks, CreateTopicRequest, Durability, FetchPartition, FetchRequest, FetchedPartition,
        IntroduceRequest, MetadataRequest, ProducePartition, ProduceReceipt, ProduceRequest,
    },
};

use crate::process::Broker;

/// The timestamp of every record. It is in the future, so that default retention never deletes a
/// record during a test.
pub const TIMESTAMP_MS: i64 = 4_000_000_000_000;
/// How long to wait for bytes before a test fails.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout that requests pass to the broker.
pub const TIMEOUT_MS: u32 = 15_000;

/// A connection to a broker's data port.
#[derive(Debug)]
pub struct Raw {
    stream: TcpStream,
    buffer: BytesMut,
    decoder: FrameDecoder,
    correlation: u32,
}

impl Raw {
    /// Connects and exchanges prefaces.
    pub fn open(broker: &Broker) -> Result<Self> {
        Self::open_silent(broker)?.greeted()
    }

    /// Connects to an address and exchanges prefaces. `timeout` applies to the connect and to each
    /// later read and write.
    pub fn open_at(address: SocketAddr, timeout: Duration) -> Result<Self> {
        Self::over(TcpStream::connect_timeout(&address, timeout)?, timeout)?.greeted()
    }

    fn greeted(mut self) -> Result<Self> {
        let raw = &mut self;
        raw.send(&Preface::OURS.encode())?;
        let mut theirs = [0; PREFACE_BYTES];
        raw.stream.read_exact(&mut theirs).context("the broker's preface")?;
        Preface::decode(&theirs)?;
        Ok(self)
    }

    /// Introduces this connection as another node of the broker's cluster.
    pub fn introduced(mut self) -> Result<Self> {
        let cluster_id = self.call(&MetadataRequest::default(), &[])?.0?.cluster_id;
        let introduction = IntroduceRequest::new(2, cluster_id, 5);
        self.request(IntroduceRequest::API.number(), &introduction, &[])?;
        Ok(self)
    }

    /// Connects without sending anything.
    pub fn open_silent(broker: &Broker) -> Result<Self> {
        Self::over(TcpStream::connect(broker.address())?, TIMEOUT)
    }

    fn over(stream: TcpStream, timeout: Duration) -> Result<Self> {
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        let decoder = FrameDecoder::new(FRAME_BYTES_MAX);
        Ok(Self { stream, buffer: BytesMut::new(), decoder, correlation: 0 })
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.stream.write_all(bytes)?)
    }

    /// Sends a request frame and returns its correlation id.
    pub fn request<T: Serialize>(&mut self, api: u16, header: &T, payload: &[u8]) -> Result<u32> {
        self.correlation += 1;
        let head = encode_head(FrameKind::Request, api, self.correlation, header, payload.len())?;
        self.send(&head)?;
        self.send(payload)?;
        Ok(self.correlation)
    }

    /// Reads the next frame, or returns `None` if the broker closes the connection instead.
    pub fn read_frame(&mut self) -> Result<Option<Frame>> {
        loop {
            if let Some(frame) = self.decoder.decode(&mut self.buffer)? {
                return Ok(Some(frame));
            }
            let mut scratch = [0; 16 << 10];
            match self.stream.read(&mut scratch) {
                Ok(0) => return Ok(None),
                Ok(count) => self.buffer.extend_from_slice(&scratch[..count]),
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(None),
                Err(error) => return Err(error).context("no response"),
            }
        }
    }

    /// Fails unless the broker closes the connection without sending another frame.
    pub fn expect_close(&mut self) -> Result<()> {
        match self.read_frame()? {
            None => Ok(()),
            Some(frame) => bail!("expected the connection to close, but received {frame:?}"),
        }
    }

    /// Shuts down the sending side, so that the broker stops waiting for the rest of a frame.
    pub fn finish_sending(&mut self) -> Result<()> {
        match self.stream.shutdown(Shutdown::Write) {
            // `NotConnected` means that the broker has already closed the connection.
            Err(error) if error.kind() != ErrorKind::NotConnected => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Reads all bytes until the broker closes the connection.
    pub fn read_to_close(&mut self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        match self.stream.read_to_end(&mut bytes) {
            Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(error.into()),
            _ => Ok(bytes),
        }
    }

    /// Sends a request and returns the outcome and the payload of its response.
    pub fn call<R: Request>(
        &mut self,
        request: &R,
        payload: &[u8],
    ) -> Result<(Result<R::Response, Failure>, Bytes)> {
        let correlation = self.request(R::API.number(), request, payload)?;
        self.response::<R>(correlation)
    }

    /// Reads the response to an earlier request.
    pub fn response<R: Request>(
        &mut self,
        correlation: u32,
    ) -> Result<(Result<R::Response, Failure>, Bytes)> {
        let frame = self.read_frame()?.context("the connection closed before the response")?;
        anyhow::ensure!(
            frame.correlation == correlation,
            "the response has the wrong correlation id"
        );
        Ok((frame.message()?, frame.payload))
    }

    /// Creates a topic and returns its partitions.
    pub fn create_topic(
        &mut self,
        name: &str,
        partitions: u32,
        settings: &[(&str, &str)],
    ) -> Result<Vec<TopicPartition>> {
        let settings = settings.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let request = CreateTopicRequest {
            name: name.to_owned(),
            partitions: Some(partitions),
            replication_factor: None,
            settings,
            validate_only: false,
            timeout_ms: TIMEOUT_MS,
        };
        let created = self.call(&request, &[])?.0?;
        Ok((0..partitions).map(|index| (created.id, index).into()).collect())
    }

    /// Produces batches to one partition with `Acks::All`.
    pub fn produce(
        &mut self,
        partition: TopicPartition,
        batches: &[u8],
    ) -> Result<Result<ProduceReceipt, Failure>> {
        let request = produce_request(partition, batches.len())?;
        let response = self.call(&request, batches)?.0?;
        response.partitions.into_iter().next().ok_or_else(|| anyhow!("no outcome"))
    }

    /// Fetches from one partition without waiting.
    pub fn fetch(
        &mut self,
        partition: TopicPartition,
        offset: u64,
    ) -> Result<Result<(FetchedPartition, Bytes), Failure>> {
        let (max_wait_ms, min_bytes, max_bytes) = (0, 0, 8 << 20);
        let partitions = vec![FetchPartition { partition, leader_epoch: None, offset, max_bytes }];
        let request = FetchRequest {
            max_wait_ms,
            min_bytes,
            max_bytes,
            partitions,
            isolation: tidemark_protocol::messages::Isolation::ReadUncommitted,
            rack: None,
        };
        let (response, payload) = self.call(&request, &[])?;
        let outcome = response?.partitions.into_iter().next().context("no outcome")?;
        Ok(outcome.map(|fetched| (fetched, payload)))
    }
}

/// Builds a request that appends `batch_bytes` bytes to one partition with `Acks::All`.
pub fn produce_request(partition: TopicPartition, batch_bytes: usize) -> Result<ProduceRequest> {
    let batch_bytes = u32::try_from(batch_bytes)?;
    Ok(ProduceRequest {
        acks: Acks::All,
        durability: Durability::Topic,
        timeout_ms: TIMEOUT_MS,
        partitions: vec![ProducePartition { partition, leader_epoch: None, batch_bytes }],
        transactional_id: None,
    })
}

/// A batch of records with these values and no keys.
pub fn batch(values: &[&[u8]]) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in values {
        builder.push(TIMESTAMP_MS, None, Some(value), &[]);
    }
    builder.build().expect("tests build small batches")
}
