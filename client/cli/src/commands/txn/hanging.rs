//! `tidemark txn hanging`: transactions that are open in partitions but unknown to every
//! coordinator, because a coordinator's log or a marker was lost.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{
    PartitionIndex, TimestampMs,
    messages::{
        OpenTransaction,
        TransactionStatus::{Aborting, Committing, Ongoing},
    },
};

use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Rows, Tone},
        quantity,
    },
    names::Names,
    placement::{self, Partition},
    session::{self, Session},
};

/// Most aborts that wait at the same time. They must overlap, because an incomplete log that is below its
/// minimum ISR can commit none of its aborts until it has received all.
const ABORTS_MAX: usize = 256;

/// Which of the open transactions count as hanging.
#[derive(Debug)]
pub(super) enum Scope {
    /// Those that are older, and that no coordinator has.
    OpenFor(Duration),
    /// Those of these producers, unless one is still writing them.
    Producers(Vec<i64>),
}

#[derive(Serialize)]
struct Hanging {
    transactions: Vec<Row>,
    /// Whether all of them were aborted.
    aborted: bool,
}

#[derive(Serialize)]
struct Row {
    topic: String,
    partition: PartitionIndex,
    producer_id: i64,
    epoch: i16,
    started_ms: TimestampMs,
}

impl Report for Hanging {
    const SCHEMA: &'static str = "tidemark/txn.hanging/1";

    fn page(&self, page: &mut Page) {
        if self.transactions.is_empty() {
            page.line("no hanging transactions", Tone::Plain);
            return;
        }
        page.table(&table(&self.transactions));
        if self.aborted {
            page.line("aborted", Tone::Plain);
        }
    }

    fn names(&self) -> Vec<String> {
        self.transactions.iter().map(|it| format!("{}/{}", it.topic, it.partition)).collect()
    }
}

fn table(transactions: &[Row]) -> Rows {
    let now_ms = session::now_ms();
    let mut rows = Rows::new(&["TOPIC", ">PARTITION", ">PRODUCER", ">EPOCH", "STARTED"]);
    for it in transactions {
        rows.push(vec![
            it.topic.clone(),
            it.partition.to_string(),
            it.producer_id.to_string(),
            it.epoch.to_string(),
            quantity::ago(it.started_ms, now_ms),
        ]);
    }
    rows
}

pub(super) async fn run(
    session: &Session,
    scope: Scope,
    abort: bool,
    consent: Consent,
) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let (found, mut exit) = find(&admin, &scope).await?;
    let names = Names::of(&admin, found.iter().map(|it| &it.partition)).await?;
    let row = |it: &OpenTransaction| Row {
        topic: names.get(it.partition),
        partition: it.partition.partition,
        producer_id: it.producer.producer_id,
        epoch: it.producer.epoch,
        started_ms: it.started_ms,
    };
    let mut report = Hanging { transactions: found.iter().map(row).collect(), aborted: false };
    if abort && !consent.dry_run && !found.is_empty() {
        let table = output::plain_table(&table(&report.transactions));
        let question = Question::new(session, &admin, "Abort them and discard their records?")
            .after(table.trim_end());
        consent.obtain(&question)?;
        report.aborted = true;
        let aborts = found
            .iter()
            .zip(&report.transactions)
            .map(async |(open, row)| (row, admin.abort_open_transaction(&row.topic, open).await));
        let outcomes: Vec<_> = stream::iter(aborts).buffer_unordered(ABORTS_MAX).collect().await;
        for (Row { topic, partition, producer_id, .. }, outcome) in outcomes {
            if let Err(error) = outcome {
                output::note(format_args!(
                    "producer {producer_id} is not aborted in {topic}/{partition}: {error}"
                ));
                (report.aborted, exit) = (false, Exit::Partial);
            }
        }
    }
    session.output.print(&report)?;
    Ok(exit)
}

/// Finds transactions that are open both before and after the coordinators were asked, and that no
/// coordinator has. This leaves out those that start or end meanwhile. The exit code says whether
/// all partitions could be checked.
async fn find(admin: &Admin, scope: &Scope) -> Result<(Vec<OpenTransaction>, Exit), CliError> {
    let before = admin.open_transactions().await?;
    let known = admin.list_transactions().await?;
    if !known.unavailable.is_empty() || !known.unreachable.is_empty() {
        let message =
            "some coordinators are unavailable, so hanging transactions cannot be identified";
        let hint = "`tidemark txn list` names the unavailable coordinators";
        return Err(CliError::new(Exit::Partial, message).with_hint(hint));
    }
    let after = admin.open_transactions().await?;
    let mut exit = Exit::Success;
    for (broker, error) in before.unreachable.iter().chain(&after.unreachable) {
        output::note(format_args!(
            "incomplete: partitions led by broker {broker} are missing: {error}"
        ));
        exit = Exit::Partial;
    }
    let topics = admin.whole_cluster().await?.topics;
    let offline =
        placement::partitions(&topics).into_iter().filter(Partition::is_leaderless).count();
    if offline > 0 {
        let counted = quantity::counted(offline as u64, "partition");
        output::note(format_args!("incomplete: this leaves out {counted} without a leader"));
        exit = Exit::Partial;
    }
    for missing in before.unavailable.iter().chain(&after.unavailable) {
        let (of, why) = (missing.partition, &missing.failure);
        output::note(format_args!("incomplete: committed offsets in {of} are missing: {why}"));
        exit = Exit::Partial;
    }
    let has_one = |status| match scope {
        Scope::OpenFor(_) => matches!(status, Ongoing | Committing | Aborting),
        Scope::Producers(_) => status == Ongoing,
    };
    let theirs = known.transactions.iter().filter(|it| has_one(it.status));
    let theirs: BTreeSet<_> = theirs.map(|it| it.producer.producer_id).collect();
    if let Scope::Producers(ids) = scope
        && let Some(id) = ids.iter().find(|id| theirs.contains(id))
    {
        // Its producer must learn of the abort, or its commit would succeed without those records.
        let message =
            format!("producer {id} is still in a transaction, which its coordinator must abort");
        let hint = "`tidemark txn list` shows its transactional id, for `tidemark txn abort`";
        return Err(CliError::new(Exit::Conflict, message).with_hint(hint));
    }
    let now_ms = session::now_ms();
    let is_in_scope = |it: &OpenTransaction| match scope {
        Scope::OpenFor(age) => {
            it.started_ms
                <= now_ms.saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX))
        }
        Scope::Producers(ids) => ids.contains(&it.producer.producer_id),
    };
    let hangs = |it: &OpenTransaction| {
        is_in_scope(it)
            && before.transactions.binary_search(it).is_ok()
            && !theirs.contains(&it.producer.producer_id)
    };
    Ok((after.transactions.into_iter().filter(hangs).collect(), exit))
}
