//! Connections to a secured broker that never authenticate use bounded memory, and do not block
//! clients that do.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
    sync::Arc,
};

use anyhow::{Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::{ClientConnection, StreamOwned};
use tempfile::TempDir;
use tidemark_client::{Client, ProducerRecord};
use tidemark_protocol::{
    frame::{FrameKind, PREFACE_BYTES, Preface, encode_head},
    messages::MetadataRequest,
};
use tidemark_tests::{process::Broker, raw::Raw};
use tokio::task::block_in_place;

use crate::{
    hostile::{kafka_request, kafka_response, peak_bytes, resident_bytes},
    security::{
        access_changes::{PASSWORD, TOPIC, log_in, with_users},
        nodes::await_log,
    },
};

const SASL_HANDSHAKE: i16 = 17;
const SASL_AUTHENTICATE: i16 = 36;
const ILLEGAL_SASL_STATE: i16 = 34;
const CONNECTIONS_MAX: u64 = 1_000;
/// Memory that a few unauthenticated clients may cost, including the code that they page in.
const FEW_BYTES_MAX: u64 = 16 << 20;

/// A secured broker, and a client that authenticated before the others connect.
struct Fixture {
    broker: Broker,
    earlier: Client,
    resident_bytes: u64,
    dir: TempDir,
}

impl Fixture {
    async fn start() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let (broker, _root) = with_users(&dir, &["shop"]).await?;
        let broker =
            broker.kill()?.flag("max-connections", &CONNECTIONS_MAX.to_string()).start()?;
        let earlier = log_in(&broker, "shop", PASSWORD).await?;
        earlier.send(ProducerRecord::to(TOPIC).value("before")).await?;
        Ok(Self { resident_bytes: resident_bytes(&broker)?, broker, earlier, dir })
    }

    async fn check(&self, grown_bytes_max: u64) -> Result<()> {
        for client in [&self.earlier, &log_in(&self.broker, "shop", PASSWORD).await?] {
            client.send(ProducerRecord::to(TOPIC).value("after")).await?;
        }
        let grown = peak_bytes(&self.broker)?.saturating_sub(self.resident_bytes);
        ensure!(grown < grown_bytes_max, "unauthenticated clients cost {} MiB", grown >> 20);
        Ok(())
    }

    fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect(self.broker.address())?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn encrypted<S: Read + Write>(&self, stream: S) -> Result<StreamOwned<ClientConnection, S>> {
        let authority = std::fs::read(self.dir.path().join("secure/cluster.pem"))?;
        let config = Arc::new(tidemark_tls::client_config(&authority)?);
        Ok(StreamOwned::new(ClientConnection::new(config, "localhost".try_into()?)?, stream))
    }
}

/// Opens more connections than the broker accepts, from the same address as the client that logs
/// in. Some leave requests unfinished.
#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_connections_use_bounded_memory_and_block_no_user() -> Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let fixture = Fixture::start().await?;
    let head = encode_head(FrameKind::Request, 20, 1, &MetadataRequest::default(), 60_000)?;
    let unfinished = [&head[..], &vec![1; 50_000]].concat();
    let open = |number| {
        let mut client = Raw::open(&fixture.broker)?;
        if number % 4 == 0 {
            client.send(&unfinished)?;
        }
        Ok(client)
    };
    let _unauthenticated = block_in_place(|| (0..10_000).map(open).collect::<Result<Vec<_>>>())?;
    fixture.check(CONNECTIONS_MAX * (96 << 10)).await
}

/// Sends each byte in a packet of its own.
struct Trickle(TcpStream);

impl Write for Trickle {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(&bytes[..bytes.len().min(1)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Trickle {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tls_handshake_may_be_fragmented_but_is_bounded() -> Result<()> {
    let fixture = Fixture::start().await?;
    let mut slow = fixture.encrypted(Trickle(fixture.connect()?))?;
    for byte in Preface::OURS.encode() {
        slow.write_all(&[byte])?;
    }
    let mut theirs = [0; PREFACE_BYTES];
    slow.read_exact(&mut theirs)?;
    Preface::decode(&theirs)?;

    // This is the longest `ClientHello` that TLS allows, split into a million records of one byte
    // each.
    let hello = [1, 0, 255, 0].into_iter().chain(std::iter::repeat(0)).take(1_000_000);
    let records: Vec<u8> = hello.flat_map(|byte| [22, 3, 1, 0, 1, byte]).collect();
    // The write may succeed, because the kernel can buffer all of it before the broker closes the
    // connection.
    let mut endless = fixture.connect()?;
    let _cut_off = endless.write_all(&records);
    await_log(&fixture.broker, "connection refused")?;
    fixture.check(FEW_BYTES_MAX).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_out_of_order_or_oversized_login_is_refused() -> Result<()> {
    let fixture = Fixture::start().await?;
    let token = format!("\0shop\0{PASSWORD}");
    let token = [&u32::try_from(token.len())?.to_be_bytes(), token.as_bytes()].concat();
    let authenticate = kafka_request(SASL_AUTHENTICATE, 0, &token);
    let choose = |version| kafka_request(SASL_HANDSHAKE, version, b"\0\x05PLAIN");
    // The request is out of order before a mechanism was chosen, and after the login has ended.
    for in_order in [&[][..], &[choose(1), authenticate.clone()]] {
        let mut client = fixture.encrypted(fixture.connect()?)?;
        for request in in_order {
            assert_eq!(kafka_response(&mut client, request)?[4..6], [0, 0]);
        }
        assert_eq!(
            kafka_response(&mut client, &authenticate)?[4..6],
            ILLEGAL_SASL_STATE.to_be_bytes()
        );
        ensure!(kafka_response(&mut client, &choose(1)).is_err(), "it may try again");
    }
    // After handshake version 0 the message has no request header, and after version 1 it has one.
    for (version, megabytes) in [(0, 50_u32), (1, 51)] {
        let mut client = fixture.encrypted(fixture.connect()?)?;
        kafka_response(&mut client, &choose(version))?;
        let claimed = megabytes * 1_000_000;
        client.write_all(&claimed.to_be_bytes())?;
        let sent = io::copy(&mut io::repeat(b'x').take(claimed.into()), &mut client);
        ensure!(sent.is_err(), "the broker accepted the whole message");
        await_log(&fixture.broker, &format!("of {claimed} bytes"))?;
    }
    fixture.check(FEW_BYTES_MAX).await
}
