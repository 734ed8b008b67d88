//! Runs a NATS server with `JetStream` on loopback, built from its Go module, to measure it under
//! the same load as the broker.
//!
//! A partition maps to a file-backed stream, and a whole batch to one message. NATS has no batches
//! of its own, and one message per record would cost it far more.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result};
use bytes::Bytes;
use serde_json::{Value, json};

use crate::{
    broker::Server,
    load::{Acknowledged, ReadLane, Received, StoreLane},
    producers::{built, run},
};

const MODULE: &str = "github.com/nats-io/nats-server/v2@v2.15.3";
/// What a consumer asks for at a time, as Kafka's do.
const PULL_BYTES: usize = 1 << 20;

/// Starts the server with its data in `dir`. `flush`: it flushes each message before it answers, which is a setting of the whole
/// server.
///
/// # Errors
/// If Go or its modules are missing, or the server does not start.
pub fn start(dir: &Path, flush: bool) -> Result<Server> {
    let built = built("nats", MODULE.as_bytes(), |into| {
        run(Command::new("go").args(["install", MODULE]).env("GOBIN", into))
    })?;
    fs::create_dir_all(dir)?;
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut settings = json!({ "listen": address, "jetstream": { "store_dir": dir } });
    if flush {
        settings["jetstream"]["sync_interval"] = "always".into();
    }
    let (file, log) = (dir.join("server.conf"), dir.join("log"));
    fs::write(&file, serde_json::to_vec_pretty(&settings)?)?;
    let mut command = Command::new(built.join("nats-server"));
    command.arg("--config").arg(file).stdin(Stdio::null()).stderr(File::create(&log)?);
    Server::listening(command.spawn()?, address, &log).context("NATS does not start")
}

/// # Errors
/// If the server refuses it.
pub fn create_stream(address: SocketAddr, name: &str) -> io::Result<()> {
    let settings = json!({ "name": name, "subjects": [name], "storage": "file" });
    Connection::open(address)?.call(&format!("STREAM.CREATE.{name}"), &settings.to_string())
}

/// # Errors
/// If the server refuses it.
pub fn delete_stream(address: SocketAddr, name: &str) -> io::Result<()> {
    Connection::open(address)?.call(&format!("STREAM.DELETE.{name}"), "")
}

/// A connection that stores batches of `batch_bytes` in a stream.
///
/// # Errors
/// If the server cannot be reached.
pub fn store_lane(address: SocketAddr, name: &str, batch_bytes: usize) -> io::Result<StoreLane> {
    let mut connection = Connection::open(address)?;
    let stream = connection.reader.get_ref().try_clone()?;
    let head = Bytes::from(format!("PUB {name} {} {batch_bytes}\r\n", connection.inbox));
    let mut answered = 0;
    let acknowledged: Acknowledged = Box::new(move |_| {
        connection.answer()?;
        answered += 1;
        Ok(answered)
    });
    Ok(StoreLane { stream, head: Box::new(move |_| head.clone()), tail: b"\r\n", acknowledged })
}

/// A connection that pulls a stream of batches of `batch_bytes` from its start, and acknowledges none.
///
/// # Errors
/// If the server cannot be reached.
pub fn read_lane(address: SocketAddr, name: &str, batch_bytes: usize) -> io::Result<ReadLane> {
    let mut connection = Connection::open(address)?;
    let stream = connection.reader.get_ref().try_clone()?;
    let consumer = json!({ "durable_name": "reader", "ack_policy": "none", "mem_storage": true });
    let settings = json!({ "stream_name": name, "config": consumer });
    connection.call(&format!("CONSUMER.CREATE.{name}.reader"), &settings.to_string())?;
    let (next, pull) =
        (format!("CONSUMER.MSG.NEXT.{name}.reader"), PULL_BYTES.div_ceil(batch_bytes));
    let mut expected = 0;
    let received: Received = Box::new(move |_| {
        if expected <= pull / 2 {
            connection.ask(&next, &pull.to_string())?;
            expected += pull;
        }
        expected -= 1;
        Ok(connection.message()?.len() as u64)
    });
    Ok(ReadLane { stream, received })
}

struct Connection {
    reader: BufReader<TcpStream>,
    /// The subject of all answers.
    inbox: String,
    payload: Vec<u8>,
}

impl Connection {
    fn open(address: SocketAddr) -> io::Result<Self> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        let inbox = format!("_INBOX.{}", stream.local_addr()?.port());
        stream
            .write_all(format!("CONNECT {{\"verbose\":false}}\r\nSUB {inbox} 1\r\n").as_bytes())?;
        Ok(Self { reader: BufReader::new(stream), inbox, payload: Vec::new() })
    }

    fn call(&mut self, api: &str, body: &str) -> io::Result<()> {
        self.ask(api, body)?;
        self.answer()
    }

    fn ask(&mut self, api: &str, body: &str) -> io::Result<()> {
        let request = format!("PUB $JS.API.{api} {} {}\r\n{body}\r\n", self.inbox, body.len());
        self.reader.get_mut().write_all(request.as_bytes())
    }

    fn answer(&mut self) -> io::Result<()> {
        let answer: Value = serde_json::from_slice(self.message()?)?;
        answer.get("error").map_or(Ok(()), |error| Err(io::Error::other(error.to_string())))
    }

    /// The payload of the next message. Pings stay unanswered: the server puts up with that for minutes.
    fn message(&mut self) -> io::Result<&[u8]> {
        let mut line = String::new();
        while !line.starts_with("MSG ") {
            line.clear();
            if self.reader.read_line(&mut line)? == 0 || line.starts_with("-ERR") {
                return Err(io::Error::other(format!("NATS ended the connection: {line}")));
            }
        }
        let length = line.split_whitespace().next_back().unwrap_or_default();
        let length: usize = length.parse().map_err(io::Error::other)?;
        self.payload.resize(length + b"\r\n".len(), 0);
        self.reader.read_exact(&mut self.payload)?;
        Ok(&self.payload[..length])
    }
}
