//! Connections to a secured broker that never authenticate use bounded memory, and do not block
//! clients that do.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
};

use anyhow::{Result, ensure};
use tidemark_protocol::frame::{PREFACE_BYTES, Preface};
use tidemark_tests::{
    rigs::{unauthenticated::Fixture, users::PASSWORD},
    wait::await_log,
};

use crate::hostile::{kafka_request, kafka_response};

const SASL_HANDSHAKE: i16 = 17;
const SASL_AUTHENTICATE: i16 = 36;
const ILLEGAL_SASL_STATE: i16 = 34;
/// Memory that a few unauthenticated clients may cost, including the code that they page in.
const FEW_BYTES_MAX: u64 = 16 << 20;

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
