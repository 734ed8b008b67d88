//! One client connection: framing, produce requests and long polling.

use std::{collections::BTreeMap, io::IoSlice, time::Duration};

use anyhow::{Error, Result, ensure};
use bytes::{Bytes, BytesMut};
use tidemark_protocol::kafka::{
    Request, ResponseError, decode_request, encode_response,
    fetch::{FetchHeader, encode_fetch_response},
    messages::{ApiKey, FetchRequest, FetchResponse},
    produce::{Entry, ProduceAnswer, ProducedPartition},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, timeout_at},
};

use crate::{Cluster, control, fetch::Session, store::Store};

/// The default producers send at most 1 MiB in a request.
const REQUEST_BYTES_MAX: usize = 16 << 20;
/// The least room for one read from the socket.
const READ_BYTES: usize = 256 << 10;

struct Connection<'a> {
    stream: TcpStream,
    cluster: &'a Cluster,
    /// The index of the broker that accepted the connection.
    broker: usize,
    session: Session,
    /// Responses to requests that arrived together are sent together.
    unsent: Vec<Bytes>,
}

/// Answers requests in their order until the client closes the connection.
pub(crate) async fn serve(stream: TcpStream, cluster: &Cluster, broker: usize) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut connection =
        Connection { stream, cluster, broker, session: Session::default(), unsent: Vec::new() };
    let mut received = BytesMut::new();
    loop {
        while let Some(request) = decode_request(&mut received, REQUEST_BYTES_MAX)? {
            connection.handle(request).await?;
        }
        connection.flush().await?;
        received.reserve(READ_BYTES);
        if connection.stream.read_buf(&mut received).await? == 0 {
            return Ok(());
        }
    }
}

impl Connection<'_> {
    async fn handle(&mut self, request: Request) -> Result<()> {
        let cluster = self.cluster;
        match request.api.key {
            ApiKey::Produce => {
                if cluster.store.borrow().is_full() {
                    self.flush().await?;
                }
                while cluster.store.borrow().is_full() {
                    cluster.released.notified().await;
                }
                self.unsent.extend(produce(&request, &mut cluster.store.borrow_mut())?);
                cluster.appended[self.broker].notify_waiters();
            }
            ApiKey::Fetch => self.fetch(request).await?,
            _ => {
                let mut store = cluster.store.borrow_mut();
                self.unsent.push(control::answer(request, &mut store, cluster.first_port)?);
                // The request may have deleted a topic.
                cluster.released.notify_waiters();
            }
        }
        Ok(())
    }

    /// Waits for the first record, which is what the default `fetch.min.bytes` asks for.
    async fn fetch(&mut self, request: Request) -> Result<()> {
        let Cluster { store, appended, released, .. } = self.cluster;
        let (version, correlation) = (request.version, request.correlation);
        let request: FetchRequest = request.decode()?;
        if !self.session.update(&request, &mut store.borrow_mut()) {
            let error = ResponseError::FetchSessionIdNotFound.code();
            let response = FetchResponse::default().with_error_code(error);
            self.unsent.push(encode_response(&response, version, correlation).map_err(Error::msg)?);
            return Ok(());
        }
        released.notify_waiters();
        self.flush().await?;
        let wait = Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0));
        let deadline = Instant::now() + wait;
        // No other task runs between the check and the wait, so no append is missed.
        while !self.session.is_ready(&mut store.borrow_mut()) {
            if timeout_at(deadline, appended[self.broker].notified()).await.is_err() {
                break;
            }
        }
        let topics = self.session.read(&mut store.borrow_mut());
        let mut header = FetchHeader::new(version, correlation);
        header.session_id = self.session.id;
        let slices =
            encode_fetch_response(header, &topics, &[], &BTreeMap::new(), &BTreeMap::new());
        self.unsent.extend(slices.map_err(Error::msg)?);
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        let mut slices: Vec<_> = self.unsent.iter().map(|bytes| IoSlice::new(bytes)).collect();
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            let written = self.stream.write_vectored(rest).await?;
            ensure!(written > 0, "the socket accepts no more data");
            IoSlice::advance_slices(&mut rest, written);
        }
        self.unsent.clear();
        Ok(())
    }
}

/// Appends the batches of a request. There is no response with `acks=0`.
fn produce(request: &Request, store: &mut Store) -> Result<Option<Bytes>> {
    let (mut topics, mut partitions, mut topic) = (Vec::new(), Vec::new(), None);
    let terms = request.read_produce(|entry| match entry {
        Entry::Topic(produced) => {
            topic = store.find(&produced.key);
            topics.push(produced);
        }
        Entry::Partition { index, records } => {
            partitions.push(match store.append(topic, index, &records) {
                Ok(base_offset) => {
                    ProducedPartition { base_offset, ..ProducedPartition::failed(index, 0) }
                }
                Err(error) => ProducedPartition::failed(index, error.code()),
            });
        }
    });
    if terms.acks == 0 {
        return Ok(None);
    }
    let answer =
        ProduceAnswer::new((request.version, request.correlation), &topics, partitions.into_iter());
    answer.finish(0, &[]).map(Some).map_err(Error::msg)
}
