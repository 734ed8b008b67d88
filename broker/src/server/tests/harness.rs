//! An in-process broker, and a frame-level client.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process,
    sync::Arc,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use tempfile::TempDir;
use tidemark_http::monitoring_port::Gate;
use tidemark_protocol::{
    Failure, TopicPartition,
    api::Request,
    batch::{BatchBuilder, batches},
    compression::Compression,
    frame::{Frame, FrameDecoder, FrameError, FrameKind, PREFACE_BYTES, Preface, encode_head},
    messages::{
        Acks, CreateTopicRequest, Durability, FetchRequest, IntroduceRequest, MetadataRequest,
        ProducePartition, ProduceReceipt, ProduceRequest, PushHeader, TopicSettings,
    },
};
use tidemark_runtime::{
    clock::Clock,
    config::NodeConfig,
    disk::{Disk, FaultyDisk},
    health::{Health, Reason},
    metrics::{Metrics, ScrapeDetail},
    tasks::{Shutdown, Tasks},
};
use tidemark_service::broker::Broker;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::server::{self, ServerError};

/// A time in 2096, so that retention deletes no test record.
pub(super) const TIMESTAMP_MS: i64 = 4_000_000_000_000;

/// The timeout for anything that a test waits for.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(30);

pub(super) struct TestBroker {
    pub(super) address: SocketAddr,
    pub(super) health: Health,
    starting: Starting,
}

/// A broker that may not be ready yet.
pub(super) struct Starting {
    pub(super) health: Health,
    metrics: Metrics,
    gate: Gate,
    shutdown: Shutdown,
    run: JoinHandle<Result<(), ServerError>>,
}

impl Starting {
    pub(super) fn begin(disk: impl Into<Disk>, dir: &Path, settings: &[(&str, &str)]) -> Self {
        let dir = dir.to_str().unwrap();
        let mut all = vec![
            ("listen", "127.0.0.1:0"),
            ("data_dir", dir),
            ("disk_reserve_bytes", "0"),
            ("shard_threads", "2"),
            // These tests count writes, and fail chosen ones.
            ("audit_retention", "0s"),
        ];
        all.extend_from_slice(settings);
        let config = NodeConfig::with(&all).unwrap();
        let health = Health::starting();
        let metrics = Metrics::new(Clock::start(), health.clone());
        let (gate, shutdown) = (Gate::default(), Shutdown::new());
        let run = server::run_on(
            disk.into(),
            config,
            metrics.clone(),
            health.clone(),
            gate.clone(),
            shutdown.clone(),
        );
        let run = Tasks::new(Shutdown::new()).spawn("broker", run);
        Self { health, metrics, gate, shutdown, run }
    }

    pub(super) async fn ready(mut self) -> TestBroker {
        let state = tokio::select! {
            state = self.health.ready() => state,
            outcome = &mut self.run => panic!("the broker did not start: {outcome:?}"),
        };
        let address = state.data_address.unwrap();
        TestBroker { address, health: self.health.clone(), starting: self }
    }

    /// Shuts the broker down, unless it has already stopped, and returns its result.
    pub(super) async fn stop(self) -> Result<(), ServerError> {
        self.shutdown.start();
        self.ended().await
    }

    pub(super) async fn ended(self) -> Result<(), ServerError> {
        let stopped = tokio::time::timeout(Duration::from_secs(10), self.run).await;
        stopped.expect("the broker does not stop").unwrap()
    }
}

impl TestBroker {
    pub(super) async fn start(dir: &Path) -> Self {
        Self::start_with(dir, &[]).await
    }

    pub(super) async fn start_with(dir: &Path, settings: &[(&str, &str)]) -> Self {
        Self::start_on(Disk::default(), dir, settings).await
    }

    pub(super) async fn start_on(
        disk: impl Into<Disk>,
        dir: &Path,
        settings: &[(&str, &str)],
    ) -> Self {
        Starting::begin(disk, dir, settings).ready().await
    }

    /// Starts a cluster of three controller-brokers with ids from 1, on the ports after `port`,
    /// which must be unique to the test. `{id}` in a setting is replaced by the node's id.
    pub(super) async fn start_cluster(
        disks: &[(TempDir, FaultyDisk); 3],
        port: usize,
        settings: &[(&str, &str)],
    ) -> Vec<Self> {
        // An address of the loopback network that no other process has.
        let [_, high, middle, low] = process::id().to_be_bytes();
        let host = Ipv4Addr::new(127, 128 | high, middle, low);
        let address = |node: usize| format!("{host}:{}", port + node);
        let controllers: Vec<_> = (1..=3).map(|node| format!("{node}@{}", address(node))).collect();
        let controllers = controllers.join(",");
        let start = |(node, (dir, disk)): (usize, &(TempDir, FaultyDisk))| {
            let (id, listen) = (node.to_string(), address(node));
            let of_cluster =
                [("node_id", &*id), ("listen", &*listen), ("controllers", &*controllers)];
            let own = settings.iter().map(|(name, value)| (*name, value.replace("{id}", &id)));
            let own: Vec<_> = own.collect();
            let own = own.iter().map(|(name, value)| (*name, value.as_str()));
            let settings: Vec<_> = of_cluster.into_iter().chain(own).collect();
            Starting::begin(disk.clone(), dir.path(), &settings).ready()
        };
        join_all((1..).zip(disks).map(start)).await
    }

    /// Waits until the broker's health reports this reason.
    pub(super) async fn await_reason(&self, reason: Reason) {
        let deadline = Instant::now() + WAIT_MAX;
        while !self.health.state().reasons.contains_key(&reason) {
            assert!(Instant::now() < deadline, "not {reason:?}: {:?}", self.health.state());
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// The broker as its protocol handlers see it.
    pub(super) fn inner(&self) -> Arc<Broker> {
        self.starting.gate.broker().expect("it is ready")
    }

    pub(super) fn metrics(&self) -> String {
        self.starting.metrics.render(ScrapeDetail::default())
    }

    /// The current value of a metric without labels.
    pub(super) fn metric(&self, name: &str) -> f64 {
        let text = self.metrics();
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("no {name}")).parse().unwrap()
    }

    /// Runs a broker in `dir` to write the record `kept` to a new topic `orders`. Returns the partition.
    pub(super) async fn write_one_record(dir: &Path) -> TopicPartition {
        let broker = Self::start(dir).await;
        let mut client = broker.connect().await;
        let partition = client.create_topic("orders", 1).await;
        client.produce(partition, batch(&["kept"])).await.unwrap();
        broker.stop().await;
        partition
    }

    pub(super) async fn connect(&self) -> Client {
        Client::connect(self.address).await
    }

    pub(super) async fn stop(self) {
        self.outcome().await.unwrap();
    }

    pub(super) async fn outcome(self) -> Result<(), ServerError> {
        self.starting.stop().await
    }
}

pub(super) struct Client<S = TcpStream> {
    stream: S,
    received: BytesMut,
    decoder: FrameDecoder,
    correlation: u32,
}

impl Client {
    pub(super) async fn connect_raw(address: SocketAddr, first: &[u8]) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        Self::begin(stream, first).await.unwrap()
    }

    async fn connect(address: SocketAddr) -> Self {
        Self::greet(TcpStream::connect(address).await.unwrap()).await.unwrap()
    }

    /// Completes when the broker has closed the connection, without reading before that.
    pub(super) async fn closed_by_broker(&mut self) {
        loop {
            if self.stream.write_all(&[]).await.is_err() {
                return;
            }
            let ready =
                self.stream.ready(tokio::io::Interest::ERROR | tokio::io::Interest::READABLE);
            let ready = ready.await.unwrap();
            if ready.is_error() || ready.is_read_closed() || ready.is_write_closed() {
                return;
            }
            // The socket is always readable while responses are unread, so this loop has to poll.
            sleep(Duration::from_millis(10)).await;
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    async fn begin(mut stream: S, first: &[u8]) -> io::Result<Self> {
        stream.write_all(first).await?;
        let decoder = FrameDecoder::new(64 << 20);
        Ok(Self { stream, received: BytesMut::new(), decoder, correlation: 0 })
    }

    /// Exchanges the native prefaces. Fails if the broker rejects the connection.
    pub(super) async fn greet(stream: S) -> io::Result<Self> {
        let mut client = Self::begin(stream, &Preface::OURS.encode()).await?;
        let mut preface = [0; PREFACE_BYTES];
        client.stream.read_exact(&mut preface).await?;
        assert_eq!(Preface::decode(&preface).unwrap(), Preface::OURS);
        Ok(client)
    }

    /// Introduces this client as a node of the broker's cluster.
    pub(super) async fn introduced(mut self) -> Self {
        let (metadata, _) = self.call(&MetadataRequest::default(), Bytes::new()).await;
        let introduction = IntroduceRequest::new(2, metadata.unwrap().cluster_id, 5);
        self.send(&introduction, Bytes::new()).await;
        self
    }

    /// Sends a frame whose head has been encoded.
    pub(super) async fn send_frame(&mut self, head: Result<Bytes, FrameError>, payload: Bytes) {
        self.stream.write_all(&head.unwrap()).await.unwrap();
        self.stream.write_all(&payload).await.unwrap();
    }

    pub(super) async fn send<R: Request>(&mut self, request: &R, payload: Bytes) -> u32 {
        self.correlation += 1;
        let (api, correlation) = (R::API.number(), self.correlation);
        let head = encode_head(FrameKind::Request, api, correlation, request, payload.len());
        self.send_frame(head, payload).await;
        correlation
    }

    pub(super) async fn receive_frame(&mut self) -> Frame {
        loop {
            if let Some(frame) = self.decoder.decode(&mut self.received).unwrap() {
                return frame;
            }
            let read = self.stream.read_buf(&mut self.received).await.unwrap();
            assert!(read > 0, "the broker closed the connection");
        }
    }

    pub(super) async fn receive<R: Request>(&mut self) -> (Result<R::Response, Failure>, Bytes) {
        let frame = self.receive_frame().await;
        assert_eq!((frame.kind, frame.api), (FrameKind::Response, R::API.number()));
        (frame.message().unwrap(), frame.payload)
    }

    pub(super) async fn receive_push(&mut self, correlation: u32) -> (PushHeader, Bytes) {
        let frame = self.receive_frame().await;
        assert_eq!((frame.kind, frame.correlation), (FrameKind::Push, correlation));
        (frame.message().unwrap(), frame.payload)
    }

    pub(super) async fn call<R: Request>(
        &mut self,
        request: &R,
        payload: Bytes,
    ) -> (Result<R::Response, Failure>, Bytes) {
        self.send(request, payload).await;
        self.receive::<R>().await
    }

    pub(super) async fn create_topic(&mut self, name: &str, partitions: u32) -> TopicPartition {
        self.create_topic_with(name, partitions, &[]).await
    }

    /// Creates a topic, and returns its first partition.
    pub(super) async fn create_topic_with(
        &mut self,
        name: &str,
        partitions: u32,
        settings: &[(&str, &str)],
    ) -> TopicPartition {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let request = CreateTopicRequest {
            name: name.to_owned(),
            partitions: Some(partitions),
            replication_factor: None,
            settings: settings.iter().map(owned).collect(),
            validate_only: false,
            timeout_ms: 10_000,
        };
        let (response, _) = self.call(&request, Bytes::new()).await;
        (response.unwrap().id, 0).into()
    }

    pub(super) async fn try_create_topic(&mut self, name: &str) -> Result<(), Failure> {
        self.call(&create_request(name), Bytes::new()).await.0.map(drop)
    }

    pub(super) async fn produce(
        &mut self,
        partition: TopicPartition,
        payload: Bytes,
    ) -> Result<ProduceReceipt, Failure> {
        let request = produce_request(partition, Acks::All, &payload);
        let (response, _) = self.call(&request, payload).await;
        response.unwrap().partitions.remove(0)
    }

    /// The values from `offset` to the high watermark.
    pub(super) async fn read_all(
        &mut self,
        partition: TopicPartition,
        mut offset: u64,
    ) -> Vec<String> {
        let mut all = Vec::new();
        loop {
            let request = super::fetch_request(partition, offset, 0);
            let (response, payload) = self.call::<FetchRequest>(&request, Bytes::new()).await;
            let fetched = response.unwrap().partitions.remove(0).unwrap();
            if fetched.batch_bytes == 0 {
                assert_eq!(offset, fetched.high_watermark);
                return all;
            }
            for batch in batches(payload) {
                let batch = batch.unwrap();
                let records = batch.records().unwrap();
                let wanted = records.iter().filter(|record| record.offset >= offset);
                all.extend(wanted.map(|record| text(record.value.as_ref().unwrap())));
                offset = batch.header.next_offset();
            }
        }
    }
}

/// A request to create a topic with the default settings.
pub(super) fn create_request(name: &str) -> CreateTopicRequest {
    CreateTopicRequest {
        name: name.to_owned(),
        partitions: None,
        replication_factor: None,
        settings: TopicSettings::new(),
        validate_only: false,
        timeout_ms: 10_000,
    }
}

pub(super) fn produce_request(
    partition: TopicPartition,
    acks: Acks,
    payload: &Bytes,
) -> ProduceRequest {
    let batch_bytes = u32::try_from(payload.len()).unwrap();
    let partitions = vec![ProducePartition { partition, leader_epoch: None, batch_bytes }];
    ProduceRequest {
        acks,
        durability: Durability::Topic,
        timeout_ms: 10_000,
        partitions,
        transactional_id: None,
    }
}

/// One batch of records with these values, each with a key.
pub(super) fn batch(values: &[&str]) -> Bytes {
    batch_at(TIMESTAMP_MS, values)
}

/// A batch with a current timestamp, which passes the check on Kafka clients' timestamps.
pub(super) fn recent(values: &[&str]) -> Bytes {
    batch_at(now_ms(), values)
}

pub(super) fn now_ms() -> i64 {
    Clock::start().wall_ms()
}

pub(super) fn batch_at(timestamp_ms: i64, values: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in values {
        builder.push(timestamp_ms, Some(b"key"), Some(value.as_bytes()), &[]);
    }
    builder.build().unwrap()
}

pub(super) fn keyless(value: &str) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(TIMESTAMP_MS, None, Some(value.as_bytes()), &[]);
    builder.build().unwrap()
}

/// The values in a payload.
pub(super) fn values(payload: Bytes) -> Vec<String> {
    let records = batches(payload).flat_map(|batch| batch.unwrap().records().unwrap());
    records.map(|record| text(&record.value.unwrap())).collect()
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}
