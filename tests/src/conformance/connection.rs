//! A Kafka protocol connection that is driven by Kafka's message schemas.

use std::{
    collections::VecDeque,
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tidemark_runtime::clock::Clock;

use super::{codec, schema::Api};

/// How long to wait for a response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The client id of every request.
pub const CLIENT: &str = "someone";
/// Takes the place of the response when the server closes the connection.
pub const CLOSED: &str = "closed";
/// The size limit of a response.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Milliseconds since 1970.
pub fn now_ms() -> i64 {
    Clock::start().wall_ms()
}

#[derive(Debug)]
pub struct Connection<'a> {
    stream: TcpStream,
    correlation: i32,
    /// The API and version of each request that awaits a response.
    sent: VecDeque<(&'a Api, i16)>,
}

impl<'a> Connection<'a> {
    pub fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, correlation: 0, sent: VecDeque::new() })
    }

    /// Sends a request. `expects_response` says whether the server responds if the request
    /// succeeds.
    pub fn send(
        &mut self,
        api: &'a Api,
        version: i16,
        body: &Value,
        expects_response: bool,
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
        if expects_response {
            self.sent.push_back((api, version));
        }
        match self.stream.write_all(&frame) {
            // The server has already closed the connection, which the next `receive` reports.
            Err(error)
                if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) =>
            {
                Ok(())
            }
            other => Ok(other?),
        }
    }

    /// Receives the response to the oldest outstanding request, or [`CLOSED`].
    pub fn receive(&mut self) -> Result<Value> {
        let (api, version) = self.sent.pop_front().context("no request is outstanding")?;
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
            other => other.with_context(|| format!("no response to {}", api.request.name))?,
        }
        let length = u32::from_be_bytes(length) as usize;
        ensure!(
            (4..=RESPONSE_BYTES_MAX).contains(&length),
            "invalid response length: {length} bytes"
        );
        let mut frame = vec![0; length];
        self.stream.read_exact(&mut frame)?;
        let response = &api.response;
        // Clients use `ApiVersions` to learn the versions, so its response header never has tags,
        // and a request in an unknown version gets a response in version 0.
        let is_api_versions = response.name == "ApiVersionsResponse";
        let version =
            if is_api_versions && !response.valid_versions.contains(version) { 0 } else { version };
        let has_tags = response.flexible_versions.contains(version) && !is_api_versions;
        codec::decode(response, version, &frame[if has_tags { 5 } else { 4 }..])
            .with_context(|| format!("{} {version}", response.name))
    }
}
