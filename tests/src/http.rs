//! A minimal HTTP client with one request per connection.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result};

/// How long to wait for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough for a debug build on a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);

/// The status code and body of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

/// Gets `path` from a server that closes the connection after its response.
pub fn get(address: SocketAddr, path: &str) -> Result<Response> {
    request(address, &format!("GET {path}"), "\r\n")
}

pub fn post_json(address: SocketAddr, path: &str, body: &str) -> Result<Response> {
    post(address, path, "application/json", body)
}

pub fn post(address: SocketAddr, path: &str, content_type: &str, body: &str) -> Result<Response> {
    let length = body.len();
    let rest = format!("Content-Type: {content_type}\r\nContent-Length: {length}\r\n\r\n{body}");
    request(address, &format!("POST {path}"), &rest)
}

/// `rest` is what follows the common headers.
fn request(address: SocketAddr, method_and_path: &str, rest: &str) -> Result<Response> {
    let mut stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    write!(stream, "{method_and_path} HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n{rest}")?;
    let mut text = String::new();
    stream.read_to_string(&mut text).with_context(|| method_and_path.to_owned())?;
    let (head, body) = text.split_once("\r\n\r\n").context("the response has no header")?;
    let status = head.split(' ').nth(1).context("the response has no status code")?.parse()?;
    Ok(Response { status, body: body.to_owned() })
}

/// Finds the value of a series in a scrape. The series is given as it is printed:
/// `name{label="value"}`.
pub fn metric(body: &str, series: &str) -> Option<f64> {
    body.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}
