//! The same load through Kafka's protocol: produce requests with one batch each, and consecutive
//! fetches, like those of Kafka's clients.
//!
//! The requests are encoded here, in versions that all clients support, so that only the broker is
//! measured.

use std::{
    io::{self, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
};

use bytes::{BufMut, Bytes, BytesMut};
use tidemark_protocol::batch::BatchHeader;

use crate::load::{Acknowledged, Head, ReadLane, Received, SCRATCH_BYTES, StoreLane};

pub(crate) const PRODUCE: (i16, i16) = (0, 7);
const FETCH: (i16, i16) = (1, 11);
const TIMEOUT_MS: i32 = 30_000;
/// Default of Kafka's `max.partition.fetch.bytes`.
pub(crate) const FETCH_BYTES: i32 = 1 << 20;

/// A connection that stores batches like `batch` in a partition, with `acks=all`.
///
/// # Errors
/// If the broker cannot be reached.
pub fn store_lane(
    address: SocketAddr,
    topic: &str,
    partition: i32,
    batch: &Bytes,
) -> io::Result<StoreLane> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    let (topic, batch_bytes) = (topic.to_owned(), batch.len());
    // Position of the error code: after the correlation id, one topic and one partition.
    let error_at = 4 + 4 + string_bytes(&topic) + 4 + 4;
    let head: Head = Box::new(move |number| {
        let mut body = BytesMut::new();
        // No transaction; `acks=all`.
        body.put_i16(-1);
        body.put_i16(-1);
        body.put_i32(TIMEOUT_MS);
        body.put_i32(1);
        put_string(&mut body, &topic);
        body.put_i32(1);
        body.put_i32(partition);
        body.put_i32(i32::try_from(batch_bytes).expect("below the batch limit"));
        request(PRODUCE, number, &body, batch_bytes)
    });
    let (mut answered, mut answer) = (0, Vec::new());
    let mut answers = BufReader::new(stream.try_clone()?);
    let acknowledged: Acknowledged = Box::new(move |_| {
        read_frame(&mut answers, &mut answer)?;
        if answer[error_at..error_at + 2] != [0, 0] {
            let code = i16::from_be_bytes([answer[error_at], answer[error_at + 1]]);
            return Err(io::Error::other(format!("produce was refused with error {code}")));
        }
        answered += 1;
        Ok(answered)
    });
    Ok(StoreLane { stream, head, tail: &[], acknowledged })
}

/// A connection that fetches a partition of batches like `batch` from its start.
///
/// # Errors
/// If the broker cannot be reached.
///
/// # Panics
/// If `batch` is not a batch.
pub fn read_lane(
    address: SocketAddr,
    topic: &str,
    partition: i32,
    batch: &Bytes,
) -> io::Result<ReadLane> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    let records = u64::from(BatchHeader::parse(batch).expect("a batch").record_count);
    let (topic, batch_bytes) = (topic.to_owned(), batch.len() as u64);
    let (mut offset, mut number, mut scratch) = (0, 0, vec![0; SCRATCH_BYTES]);
    // The records follow throttle time, error, session, one topic, one partition with its offsets,
    // no aborted transactions and no preferred replica.
    let records_at = 4 + 4 + 2 + 4 + 4 + string_bytes(&topic) + 4 + 4 + 2 + 8 + 8 + 8 + 4 + 4;
    let received: Received = Box::new(move |stream| {
        let mut body = BytesMut::new();
        // A consumer without a session, which waits for at most half a second.
        body.put_i32(-1);
        body.put_i32(500);
        body.put_i32(1);
        body.put_i32(50 << 20);
        body.put_i8(0);
        body.put_i32(0);
        body.put_i32(-1);
        body.put_i32(1);
        put_string(&mut body, &topic);
        body.put_i32(1);
        body.put_i32(partition);
        body.put_i32(-1);
        body.put_u64(offset);
        body.put_i64(-1);
        body.put_i32(FETCH_BYTES);
        // No forgotten topics, no rack.
        body.put_i32(0);
        body.put_i16(0);
        number += 1;
        stream.write_all(&request(FETCH, number, &body, 0))?;
        let length = read_length(stream)?;
        for taken in (0..length).step_by(SCRATCH_BYTES) {
            stream.read_exact(&mut scratch[..SCRATCH_BYTES.min(length - taken)])?;
        }
        // Kafka fills its answer with a part of the next batch.
        let batches = length.saturating_sub(records_at + 4) as u64 / batch_bytes;
        offset += batches * records;
        Ok(batches * batch_bytes)
    });
    Ok(ReadLane { stream, received })
}

/// The head of a request without a client id. `behind` more bytes follow it.
pub(crate) fn request(
    (api, version): (i16, i16),
    number: u64,
    body: &[u8],
    behind: usize,
) -> Bytes {
    let mut out = BytesMut::with_capacity(body.len() + 14);
    let length = 10 + body.len() + behind;
    out.put_u32(u32::try_from(length).expect("below the frame limit"));
    out.put_i16(api);
    out.put_i16(version);
    out.put_u32(u32::try_from(number).expect("short runs"));
    out.put_i16(-1);
    out.put_slice(body);
    out.freeze()
}

fn string_bytes(string: &str) -> usize {
    2 + string.len()
}

pub(crate) fn put_string(out: &mut BytesMut, string: &str) {
    out.put_u16(u16::try_from(string.len()).expect("a topic's name is short"));
    out.put_slice(string.as_bytes());
}

/// Reads the next response, without its length.
pub(crate) fn read_frame(stream: &mut impl Read, into: &mut Vec<u8>) -> io::Result<()> {
    into.resize(read_length(stream)?, 0);
    stream.read_exact(into)
}

fn read_length(stream: &mut impl Read) -> io::Result<usize> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    Ok(u32::from_be_bytes(length) as usize)
}
