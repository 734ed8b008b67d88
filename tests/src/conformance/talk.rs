//! A Kafka protocol connection that is driven by Kafka's message schemas.

use std::{
    collections::VecDeque,
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tidemark_broker::clock::Clock;

use super::{codec, schema::Api};

/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// What every request names as its client.
pub const CLIENT: &str = "someone";
/// What stands for an answer when the other side closes the connection.
pub const CLOSED: &str = "closed";
/// The longest answer that is read.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Milliseconds since 1970.
pub fn now_ms() -> i64 {
    Clock::start().wall_ms()
}

#[derive(Debug)]
pub struct Connection<'a> {
    stream: TcpStream,
    correlation: i32,
    /// Requests that will be answered, and the versions that they were sent in.
    sent: VecDeque<(&'a Api, i16)>,
}

impl<'a> Connection<'a> {
    pub fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, correlation: 0, sent: VecDeque::new() })
    }

    /// Sends a request. `is_answered`: whether the other side answers it when all goes well.
    pub fn send(
        &mut self,
        api: &'a Api,
        version: i16,
        body: &Value,
        is_answered: bool,
    ) -> Result<()> {
        let request = &api.request;
        self.correlation += 1;
        let mut frame = vec![0; 4];
        frame.extend(request.api_key.to_be_bytes());
        frame.extend(version.to_be_bytes());
        frame.extend(self.correlation.to_be_bytes());
        frame.extend(i16::try_from(CLIENT.len())?.to_be_bytes());
        frame.extend(CLIENT.as_bytes());
        if request.flexible_versions.contains(version) {
            frame.push(0); // no tagged fields
        }
        frame.extend(codec::encode(request, version, body)?);
        let length = u32::try_from(frame.len() - 4)?;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        if is_answered {
            self.sent.push_back((api, version));
        }
        match self.stream.write_all(&frame) {
            // Closed before: the next answer tells.
            Err(error)
                if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) =>
            {
                Ok(())
            }
            other => Ok(other?),
        }
    }

    /// The answer to the oldest request that has none, or [`CLOSED`].
    pub fn receive(&mut self) -> Result<Value> {
        let (api, version) = self.sent.pop_front().context("nothing was asked")?;
        let mut length = [0; 4];
        match self.stream.read_exact(&mut length) {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
                ) =>
            {
                return Ok(CLOSED.into());
            }
            other => other.with_context(|| format!("no answer to {}", api.request.name))?,
        }
        let length = u32::from_be_bytes(length) as usize;
        ensure!((4..=ANSWER_BYTES_MAX).contains(&length), "an answer of {length} bytes");
        let mut frame = vec![0; length];
        self.stream.read_exact(&mut frame)?;
        let response = &api.response;
        // Clients learn the versions with it, so its header never changes, and who asks in an unknown version gets the first.
        let is_greeting = response.name == "ApiVersionsResponse";
        let version =
            if is_greeting && !response.valid_versions.contains(version) { 0 } else { version };
        let has_tags = response.flexible_versions.contains(version) && !is_greeting;
        codec::decode(response, version, &frame[if has_tags { 5 } else { 4 }..])
            .with_context(|| format!("{} {version}", response.name))
    }
}
