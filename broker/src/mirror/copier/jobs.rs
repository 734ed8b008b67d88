//! What the copier waits for: the source, and the shards.

use std::sync::Arc;

use bytes::Bytes;
use tidemark_mirror::{
    Append, PartitionCopy,
    kafka::{Fetch, Fetched, Limit, ListOffsets, Wanted, code},
};
use tidemark_protocol::{ErrorCode, Failure, Offset, TimestampMs, batch::BatchHeader};
use tokio::sync::oneshot;

use super::copy::Ticket;
use crate::{
    mirror::{
        client::{Client, Origin},
        connection::{Connection, error_name},
    },
    node::Node,
    partitions::{
        reads::read_to_log_end,
        shard::{Command, MirrorWrite},
    },
};

const COMMIT_TIMEOUT_MS: u64 = 30_000;
/// Most empty batches at the end of a log that are passed in search of one with records.
const EMPTY_BATCHES_MAX: usize = 64;

pub(super) enum Event {
    Refreshed(Box<Client>, Result<(), String>),
    /// With an outcome for each partition, and the pause that the source's quota asks for.
    Fetched(Round, Option<Box<Connection>>, Result<(Vec<Outcome>, u32), String>),
    Local(Ticket, Done),
    Reported,
}

pub(super) enum Done {
    Read(Result<Box<PartitionCopy>, Failure>),
    /// With the number of bytes.
    Appended(Result<usize, Failure>),
    /// `None`: it has failed.
    Trimmed(Option<Offset>),
    Sealed(Result<(), Failure>),
}

/// One fetch.
pub(super) struct Round {
    pub(super) broker: i32,
    pub(super) tickets: Vec<Ticket>,
    pub(super) partitions: Vec<Wanted>,
    pub(super) max_bytes: u32,
    pub(super) max_wait_ms: u32,
    pub(super) asked_ms: TimestampMs,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Records(Fetched),
    /// With the source's log start afterwards.
    OutOfRange(Offset),
    /// The response has left the partition out.
    Throttled,
    Denied,
    Failed(String),
}

pub(super) async fn fetch(
    node: &Arc<Node>,
    (origin, address, known): (Origin, (String, u16), Option<Connection>),
    round: Round,
) -> Event {
    let connection = match known {
        Some(connection) => Ok(connection),
        None => origin.connect(node, &address).await,
    };
    match connection {
        Ok(mut connection) => {
            let outcome = fetch_over(&mut connection, &round).await;
            let connection = connection.is_usable().then(|| Box::new(connection));
            Event::Fetched(round, connection, outcome)
        }
        Err(problem) => Event::Fetched(round, None, Err(problem)),
    }
}

async fn fetch_over(
    connection: &mut Connection,
    round: &Round,
) -> Result<(Vec<Outcome>, u32), String> {
    let refused = |error| match error {
        code::TOPIC_AUTHORIZATION_FAILED => Outcome::Denied,
        error => Outcome::Failed(format!("the source answers {}", error_name(error))),
    };
    let response =
        connection.call(Fetch::new(&round.partitions, round.max_bytes, round.max_wait_ms)).await?;
    let (mut outcomes, mut outside) =
        (vec![Outcome::Throttled; round.partitions.len()], Vec::new());
    for (at, fetched) in response.partitions {
        match fetched {
            Ok(fetched) => outcomes[at] = Outcome::Records(fetched),
            Err(code::OFFSET_OUT_OF_RANGE) => outside.push(at),
            Err(error) => outcomes[at] = refused(error),
        }
    }
    if !outside.is_empty() && connection.is_usable() {
        // Kafka leaves the log start out of such a response.
        outside.sort_by_key(|at| &round.partitions[*at].topic);
        let partitions: Vec<_> = outside.iter().map(|at| round.partitions[*at].clone()).collect();
        let starts = connection.call(ListOffsets(&partitions, Limit::Start)).await?;
        for (at, start) in outside.into_iter().zip(starts) {
            outcomes[at] = start.map_or_else(refused, Outcome::OutOfRange);
        }
    }
    Ok((outcomes, response.throttle_ms))
}

/// Reads where the local log ends, after all earlier appends.
pub(super) async fn read_end(node: &Node, ticket: Ticket) -> Event {
    let view = &ticket.view;
    let reading = async {
        view.shard.ask(|reply| Command::Barrier { reply }).await?;
        let (start, end) = (view.reader.log_start_offset(), view.reader.log_end_offset());
        let mut before = end;
        for _ in 0..EMPTY_BATCHES_MAX {
            if before <= start {
                break;
            }
            let header = last_header(node, &ticket, before).await?;
            if header.record_count > 0 {
                return Ok(PartitionCopy::new(end, Some(header)));
            }
            before = header.base_offset;
        }
        Ok(PartitionCopy::new(end, None))
    };
    let read = reading.await.map(Box::new);
    Event::Local(ticket, Done::Read(read))
}

async fn last_header(node: &Node, ticket: &Ticket, end: Offset) -> Result<BatchHeader, Failure> {
    let (view, epoch) = (&ticket.view, ticket.leader_epoch);
    let batch =
        read_to_log_end(&node.cold_reads, view, epoch, (end - 1, 1), &node.metrics, |read| {
            read.lasting().map(|read| Bytes::clone(read.bytes.bytes()))
        });
    BatchHeader::parse(&batch.await?)
        .map_err(|error| Failure::new(ErrorCode::CorruptData, error.to_string()))
}

/// Sends the append to the shard. The returned future waits for its commit.
pub(super) async fn append(
    node: &Node,
    ticket: Ticket,
    append: Append,
) -> impl Future<Output = Event> + use<> {
    let bytes = append.bytes();
    let committed = write(node, &ticket, Some(append)).await;
    async move { Event::Local(ticket, Done::Appended(committed.await.map(|()| bytes))) }
}

pub(super) async fn seal(node: &Node, ticket: Ticket) -> Event {
    let sealed = write(node, &ticket, None).await.await;
    Event::Local(ticket, Done::Sealed(sealed))
}

async fn write(
    node: &Node,
    Ticket { view, leader_epoch, .. }: &Ticket,
    append: Option<Append>,
) -> impl Future<Output = Result<(), Failure>> + use<> {
    let ((reply, outcome), deadline_ms) =
        (oneshot::channel(), node.clock.monotonic_ms() + COMMIT_TIMEOUT_MS);
    let write =
        MirrorWrite { partition: view.id, leader_epoch: *leader_epoch, append, deadline_ms, reply };
    let sent = view.shard.send(Command::Mirror(write)).await;
    async move {
        sent?;
        let stopped = |_| Failure::new(ErrorCode::NotReady, "the broker is stopping");
        outcome.await.map_err(stopped)?.map(drop)
    }
}

pub(super) async fn trim(ticket: Ticket, to: Offset) -> Event {
    let (partition, before) = (ticket.view.id, Some(to));
    let trimmed = ticket.view.shard.ask(|reply| Command::Trim { partition, before, reply }).await;
    Event::Local(ticket, Done::Trimmed(matches!(trimmed, Ok(Ok(_))).then_some(to)))
}
