//! A minimal HTTP client for scraping metrics and checking health: one GET per connection.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result};

/// Longest wait for any part of an answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A debug build on a busy machine needs more than ten seconds to list 15,000 topics.
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);

/// Status code and body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: u16,
    pub body: String,
}

/// Gets `path` from a server that closes the connection after its answer.
pub fn get(address: SocketAddr, path: &str) -> Result<Answer> {
    let mut stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text).with_context(|| format!("GET {path}"))?;
    let (head, body) = text.split_once("\r\n\r\n").context("an answer has a head")?;
    let status = head.split(' ').nth(1).context("a head has a status")?.parse()?;
    Ok(Answer { status, body: body.to_owned() })
}

/// The value of a series, given as it is printed: `name{label="value"}`.
pub fn metric(body: &str, series: &str) -> Option<f64> {
    body.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}
