//! What the copier waits for, apart from fetches: the shards, and audits.

use std::sync::Arc;

use bytes::Bytes;
use tidemark_mirror::{Append, Audit, PartitionCopy};
use tidemark_protocol::{ErrorCode, Failure, Offset, batch::BatchHeader};
use tokio::sync::oneshot;

use super::{
    copy::Ticket,
    round::{Outcome, Round},
};
use crate::{
    mirror::{
        Mirrors,
        audit::{self, Verdict},
        client::Client,
        connection::Connection,
    },
    node::Node,
    partitions::{
        reads::read_to_log_end,
        shard::{Command, MirrorWrite, Trim},
    },
};

const COMMIT_TIMEOUT_MS: u64 = 30_000;
/// Most empty batches at the end of a log that are passed in search of one with records.
const EMPTY_BATCHES_MAX: usize = 64;

pub(super) enum Event {
    Refreshed(Box<Client>, Result<(), String>),
    /// The source's brokers were asked for, although nothing is copied here.
    Looked(Box<Client>),
    /// With an outcome for each partition.
    Fetched(Box<Round>, Option<Box<Connection>>, Result<Vec<Outcome>, String>),
    Audited(Ticket, Result<Verdict, Failure>),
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

pub(super) async fn audit(
    mirrors: &Mirrors,
    (ticket, audit): (Ticket, Audit),
    rate: Option<u64>,
) -> Event {
    let verdict = Box::pin(audit::run(mirrors, Arc::clone(&ticket.view), audit, rate)).await;
    Event::Audited(ticket, verdict)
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
    let (partition, leader_epoch) = (view.id, *leader_epoch);
    let kept_from = crate::coordinators::producer_ids::unambiguous_from(&node.image());
    let write = MirrorWrite { partition, leader_epoch, append, kept_from, deadline_ms, reply };
    let sent = view.shard.send(Command::Mirror(write)).await;
    async move {
        sent?;
        let stopped = |_| Failure::new(ErrorCode::NotReady, "the broker is stopping");
        outcome.await.map_err(stopped)?.map(drop)
    }
}

pub(super) async fn trim(ticket: Ticket, to: Offset) -> Event {
    let (partition, before) = (ticket.view.id, Some(to));
    let trimmed = ticket
        .view
        .shard
        .ask(|reply| Command::Trim { partition, trim: Trim::before(before), reply })
        .await;
    Event::Local(ticket, Done::Trimmed(matches!(trimmed, Ok(Ok(_))).then_some(to)))
}
