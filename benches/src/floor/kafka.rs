//! The floor over the Kafka protocol: the minimum work that any broker must do to serve the
//! requests of [`crate::kafka`].
//!
//! Unlike the plain floor, it validates each record, responds to each request, and sends only the
//! data that a fetch requests. It parses only the fields that it needs, in the one version that the
//! load uses, and assumes that all batches are identical.

use std::{
    io::{self, IoSlice, Read, Write},
    net::TcpStream,
    sync::{Arc, atomic::Ordering, mpsc},
    thread,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rustix::net::SendFlags;
use tidemark_protocol::batch::{Batch, BatchHeader};

use super::{Partition, Partitions, RECEIVE_BYTES, Unanswered, find, send_range};
use crate::kafka::{FETCH_BYTES, PRODUCE, read_frame};

/// What is read of a request.
struct Request {
    correlation: u32,
    /// The name of the topic, with its length.
    topic: Bytes,
    partition: u32,
    /// What follows the number of the partition.
    rest: Bytes,
}

impl Request {
    /// `frame` is without its length.
    fn parse(mut frame: Bytes) -> Self {
        let (api, _version, correlation) = (frame.get_i16(), frame.get_i16(), frame.get_u32());
        // The client id, the fields of the API, and the number of topics.
        frame.advance(2 + if api == PRODUCE.0 { 8 } else { 25 } + 4);
        let topic = frame.split_to(2 + usize::from((&frame[..]).get_u16()));
        let (_partitions, partition) = (frame.get_u32(), frame.get_u32());
        Self { correlation, topic, partition, rest: frame }
    }

    /// Writes a response with `fields` in front of the topic, and `of_partition` behind the partition's error code. `behind`
    /// more bytes follow it.
    fn answer(&self, out: &mut Vec<u8>, fields: &[u8], of_partition: &[u8], behind: usize) {
        let length =
            4 + fields.len() + 4 + self.topic.len() + 4 + 4 + 2 + of_partition.len() + behind;
        out.put_u32(u32::try_from(length).expect("below the frame limit"));
        out.put_u32(self.correlation);
        out.put_slice(fields);
        out.put_u32(1);
        out.put_slice(&self.topic);
        out.put_u32(1);
        out.put_u32(self.partition);
        out.put_i16(0);
        out.put_slice(of_partition);
    }
}

/// Serves a connection that only produces or only fetches, in one partition.
pub(super) fn serve(mut stream: TcpStream, partitions: &Partitions) -> io::Result<()> {
    let mut frame = Vec::new();
    read_frame(&mut stream, &mut frame)?;
    let is_producer = frame.starts_with(&PRODUCE.0.to_be_bytes());
    let first = Request::parse(frame.into());
    let partition = find(partitions, first.partition.into())?;
    if is_producer { store(stream, &partition, first) } else { fetch(stream, &partition, first) }
}

fn store(mut stream: TcpStream, partition: &Arc<Partition>, first: Request) -> io::Result<()> {
    let (unflushed, written) = mpsc::channel();
    if partition.is_flushed {
        let (partition, stream) = (Arc::clone(partition), stream.try_clone()?);
        thread::spawn(move || flush_and_answer(&partition, &written, stream));
    }
    let (mut buffer, mut filled, mut whole) = (BytesMut::zeroed(RECEIVE_BYTES), 0, 0);
    let mut requests = vec![first];
    let mut received = buffer.freeze();
    let (mut unanswered, mut answers) = (Unanswered::default(), Vec::new());
    loop {
        if !requests.is_empty() {
            let end = append(partition, &requests, &mut answers)?;
            if partition.is_flushed {
                unflushed.send((end, std::mem::take(&mut answers))).map_err(io::Error::other)?;
            } else {
                partition.announce(&partition.readable, end);
                if unanswered.is_due(&stream, filled)? {
                    stream.write_all(&answers)?;
                    answers.clear();
                }
            }
        }
        requests.clear();
        buffer = received.try_into_mut().expect("no request is left");
        buffer.copy_within(whole..filled, 0);
        filled -= whole;
        buffer.resize(buffer.len().max(2 * filled), 0);
        let Ok(count @ 1..) = stream.read(&mut buffer[filled..]) else { return Ok(()) };
        (received, filled, whole) = (buffer.freeze(), filled + count, 0);
        while let Some(length) = received[whole..filled].first_chunk()
            && let end = whole + 4 + u32::from_be_bytes(*length) as usize
            && end <= filled
        {
            requests.push(Request::parse(received.slice(whole + 4..end)));
            whole = end;
        }
    }
}

/// Checks the batches and writes them with one system call, and adds the answers. Returns the end of the partition.
fn append(partition: &Partition, requests: &[Request], answers: &mut Vec<u8>) -> io::Result<u64> {
    let mut slices = Vec::with_capacity(requests.len());
    for request in requests {
        let batch = Batch::parse(&mut request.rest.slice(4..)).map_err(io::Error::other)?;
        batch.validate_for_append(usize::MAX, usize::MAX).map_err(io::Error::other)?;
        partition.first_batch.get_or_init(|| batch.header);
        slices.push(IoSlice::new(&request.rest[4..]));
        // Three offsets and times, and the throttle time.
        request.answer(answers, &[], &[0; 28], 0);
    }
    let (mut rest, mut end) = (&mut slices[..], partition.stored.load(Ordering::Relaxed));
    while !rest.is_empty() {
        let written = rustix::io::pwritev(&partition.file, rest, end)?;
        IoSlice::advance_slices(&mut rest, written);
        end += written as u64;
    }
    partition.stored.store(end, Ordering::Relaxed);
    Ok(end)
}

/// Group commit: one flush and one packet cover all requests that were written before the flush.
fn flush_and_answer(
    partition: &Partition,
    written: &mpsc::Receiver<(u64, Vec<u8>)>,
    mut stream: TcpStream,
) -> io::Result<()> {
    while let Ok((mut end, mut answers)) = written.recv() {
        for (later_end, later) in written.try_iter() {
            end = later_end;
            answers.extend(later);
        }
        rustix::fs::fdatasync(&partition.file)?;
        partition.announce(&partition.readable, end);
        stream.write_all(&answers)?;
    }
    Ok(())
}

fn fetch(mut stream: TcpStream, partition: &Partition, mut request: Request) -> io::Result<()> {
    let closed = || io::Error::other("the partition was deleted");
    partition.wait_beyond(&partition.readable, 0).ok_or_else(closed)?;
    let first: &BatchHeader = partition.first_batch.get().expect("a batch is stored");
    let batch_bytes = first.batch_bytes as u64;
    let bytes_max = (FETCH_BYTES as u64 / batch_bytes).max(1) * batch_bytes;
    loop {
        // The offset follows the leader epoch.
        let from = (&request.rest[4..]).get_u64() / u64::from(first.record_count) * batch_bytes;
        let end = partition.wait_beyond(&partition.readable, from).ok_or_else(closed)?;
        let bytes = u32::try_from(bytes_max.min(end - from)).expect("below the frame limit");
        let mut head = Vec::new();
        // Three offsets, no aborted transaction, a replica, and the length of the records.
        let mut of_partition = [0; 36];
        of_partition[32..].copy_from_slice(&bytes.to_be_bytes());
        // Throttle time, error and session.
        request.answer(&mut head, &[0; 10], &of_partition, bytes as usize);
        let sent = rustix::net::send(&stream, &head, SendFlags::MORE)?;
        stream.write_all(&head[sent..])?;
        send_range(&stream, partition, from..from + u64::from(bytes))?;
        let mut frame = Vec::new();
        read_frame(&mut stream, &mut frame)?;
        request = Request::parse(frame.into());
    }
}
