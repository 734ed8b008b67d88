//! What the copier waits for, apart from fetches: the shards, the controller, and audits.

use std::sync::Arc;

use tidemark_controller::mirror_facts::FactChange;
use tidemark_mirror_core::{Append, Audit, PartitionCopy};
use tidemark_node::Node;
use tidemark_partitions::shard::{Command, MirrorWrite, Trim};
use tidemark_protocol::{ErrorCode, Failure, Offset, findings::Report};
use tokio::sync::oneshot;

use super::{
    copy::Ticket,
    round::{Outcome, Round},
};
use crate::{
    Mirrors,
    audit::{self, Rate, Verdict},
    client::Client,
    connection::Connection,
    log,
};

const COMMIT_TIMEOUT_MS: u64 = 30_000;

pub(super) enum Event {
    Refreshed(Box<Client>, Result<(), String>),
    /// The source's brokers were asked for, although nothing is copied here.
    Looked(Box<Client>),
    /// With an outcome for each partition.
    Fetched(Box<Round>, Option<Box<Connection>>, Result<Vec<Outcome>, String>),
    Audited(Ticket, Result<Verdict, Failure>),
    /// The findings of this append are in the metadata.
    Released(Ticket, Append),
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
    Stored,
}

pub(super) async fn audit(mirrors: &Mirrors, ticket: Ticket, audit: Audit, rate: Rate) -> Event {
    let verdict = Box::pin(audit::run(mirrors, Arc::clone(&ticket.view), audit, rate)).await;
    Event::Audited(ticket, verdict)
}

/// Reads where the local log ends, after all earlier appends.
pub(super) async fn read_end(node: &Node, ticket: Ticket) -> Event {
    let view = &ticket.view;
    let reading = async {
        view.shard.ask(|reply| Command::Barrier { reply }).await?;
        let end = view.reader.log_end_offset();
        Ok(PartitionCopy::new(end, log::last_batch(node, view, ticket.leader_epoch, end).await?))
    };
    let read = reading.await.map(Box::new);
    Event::Local(ticket, Done::Read(read))
}

/// Stores findings in the metadata, and holds the append that has caused them until then.
pub(super) async fn store(
    mirrors: &Mirrors,
    ticket: Ticket,
    report: Report,
    held: Option<Append>,
) -> Event {
    let (partition, leader_epoch) = (ticket.view.id, ticket.leader_epoch);
    let stored = mirrors.store(FactChange::Report { partition, leader_epoch, report }).await;
    match (stored, held) {
        (Ok(()), Some(append)) => Event::Released(ticket, append),
        (Err(failure), Some(_)) => Event::Local(ticket, Done::Appended(Err(failure))),
        // After a failure, the next pass finds the same report due.
        (_, None) => Event::Local(ticket, Done::Stored),
    }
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
    let kept_from = tidemark_node::coordinators::producer_ids::unambiguous_from(&node.image());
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
