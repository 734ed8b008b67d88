//! `tidemark txn`: list and describe transactions, and abort those that are stuck.

mod hanging;

use std::time::Duration;

use clap::{Args, Subcommand};
use jiff::Timestamp;
use serde::Serialize;
use tidemark_protocol::{TimestampMs, messages::TransactionStatus};

use self::hanging::Scope;
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::output::{self, Page, Report, Rows, Tone},
    names::Names,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct TxnArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List transactional ids and the state of their transactions
    #[command(visible_alias = "ls")]
    List,
    /// Describe a transactional id: producer, state, and the partitions in its transaction
    #[command(after_help = "\
Examples:
  tidemark txn describe bank-1")]
    Describe {
        /// The transactional id
        id: String,
    },
    /// Abort the open transaction of a transactional id
    ///
    /// Use this when a producer with a long transaction timeout has died: an open transaction
    /// blocks `read_committed` consumers at its first record. If the producer is still running, it
    /// receives an error and can start a new transaction.
    #[command(after_help = "\
Examples:
  tidemark txn abort bank-1
  tidemark txn abort bank-1 --yes")]
    Abort {
        /// The transactional id
        id: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// List hanging transactions, or abort them with --abort
    ///
    /// A hanging transaction is open in a partition but unknown to every coordinator, which can
    /// happen if a coordinator's log is lost. It never times out, and it blocks `read_committed`
    /// consumers at its first record.
    #[command(after_help = "\
Examples:
  tidemark txn hanging
  tidemark txn hanging --abort")]
    Hanging {
        /// Abort all of them, which discards their records
        #[arg(long)]
        abort: bool,
        /// Only transactions open for longer than this; coordinators time out the others
        #[arg(long, value_name = "TIME", default_value = "20m")]
        #[arg(value_parser = crate::format::quantity::parse_duration)]
        open_for: Duration,
        /// Only these producers' transactions, of any age, and also if a partition delays their end
        /// because its log is incomplete
        #[arg(long, value_name = "ID,...", value_delimiter = ',', conflicts_with = "open_for")]
        producer: Vec<i64>,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Serialize)]
struct Transactions {
    transactions: Vec<Row>,
    /// Whether every coordinator has listed its transactional ids.
    complete: bool,
}

#[derive(Serialize)]
struct Row {
    transactional_id: String,
    /// `empty`, `ongoing`, `committing`, `aborting`, `committed` or `aborted`.
    status: &'static str,
    producer_id: i64,
    epoch: i16,
}

impl Report for Transactions {
    const SCHEMA: &'static str = "tidemark/txn.list/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&["TRANSACTIONAL ID", "STATUS", ">PRODUCER", ">EPOCH"]);
        for it in &self.transactions {
            rows.push(vec![
                it.transactional_id.clone(),
                it.status.to_owned(),
                it.producer_id.to_string(),
                it.epoch.to_string(),
            ]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.transactions.iter().map(|it| it.transactional_id.clone()).collect()
    }
}

#[derive(Serialize)]
struct Described {
    transactional_id: String,
    status: &'static str,
    producer_id: i64,
    epoch: i16,
    timeout_ms: u32,
    /// Start of the last transaction; -1 if there was none.
    started_ms: TimestampMs,
    updated_ms: TimestampMs,
    /// As `topic/partition`.
    partitions: Vec<String>,
}

impl Report for Described {
    const SCHEMA: &'static str = "tidemark/txn.describe/1";

    fn page(&self, page: &mut Page) {
        page.fields(&[
            ("transactional id", self.transactional_id.clone()),
            ("status", self.status.to_owned()),
            ("producer", format!("{} epoch {}", self.producer_id, self.epoch)),
            ("timeout", format!("{} ms", self.timeout_ms)),
            ("last transaction started", to_text(self.started_ms)),
            ("last change", to_text(self.updated_ms)),
            ("partitions", self.partitions.join(" ")),
        ]);
    }

    fn names(&self) -> Vec<String> {
        vec![self.transactional_id.clone()]
    }
}

#[derive(Serialize)]
struct Aborted {
    transactional_id: String,
    dry_run: bool,
}

impl Report for Aborted {
    const SCHEMA: &'static str = "tidemark/txn.abort/1";

    fn page(&self, page: &mut Page) {
        let done = if self.dry_run { "would be aborted" } else { "was aborted" };
        page.line(&format!("the transaction of {} {done}", self.transactional_id), Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        vec![self.transactional_id.clone()]
    }
}

pub(crate) async fn run(session: &Session, args: TxnArgs) -> Result<Exit, CliError> {
    match args.verb {
        Verb::List => list(session).await,
        Verb::Describe { id } => describe(session, id).await,
        Verb::Abort { id, consent } => abort(session, id, consent).await,
        Verb::Hanging { abort, open_for, producer, consent } => {
            let scope = if producer.is_empty() {
                Scope::OpenFor(open_for)
            } else {
                Scope::Producers(producer)
            };
            hanging::run(session, scope, abort, consent).await
        }
    }
}

async fn list(session: &Session) -> Result<Exit, CliError> {
    let list = session.admin().await?.list_transactions().await?;
    let transactions = list.transactions.into_iter().map(|one| Row {
        transactional_id: one.transactional_id,
        status: status(one.status),
        producer_id: one.producer.producer_id,
        epoch: one.producer.epoch,
    });
    let complete = list.unavailable.is_empty() && list.unreachable.is_empty();
    session.output.print(&Transactions { transactions: transactions.collect(), complete })?;
    let unavailable = list.unavailable.iter().map(|one| (one.partition.partition, &one.failure));
    output::report_missing("transactional ids", "__transactions", unavailable, &list.unreachable);
    Ok(if complete { Exit::Success } else { Exit::Partial })
}

async fn describe(session: &Session, id: String) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let one = admin.describe_transaction(&id).await?;
    let names = Names::of(&admin, one.partitions.iter()).await?;
    let partitions = one.partitions.iter().map(|it| format!("{}/{}", names.get(*it), it.partition));
    let described = Described {
        transactional_id: id,
        status: status(one.status),
        producer_id: one.producer.producer_id,
        epoch: one.producer.epoch,
        timeout_ms: one.transaction_timeout_ms,
        started_ms: one.started_ms,
        updated_ms: one.updated_ms,
        partitions: partitions.collect(),
    };
    session.output.print(&described)?;
    Ok(Exit::Success)
}

async fn abort(session: &Session, id: String, consent: Consent) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let one = admin.describe_transaction(&id).await?;
    if one.status != TransactionStatus::Ongoing {
        let message = format!("{id} has no open transaction; its state is {}", status(one.status));
        return Err(CliError::error(message));
    }
    let dry_run = consent.dry_run;
    if !dry_run {
        let loss =
            format!("This discards the records that the open transaction of {id} has written.");
        consent.obtain(&Question::new(session, &admin, "Abort?").after(loss))?;
        admin.abort_transaction(&id).await?;
    }
    session.output.print(&Aborted { transactional_id: id, dry_run })?;
    Ok(Exit::Success)
}

fn status(status: TransactionStatus) -> &'static str {
    match status {
        TransactionStatus::Empty => "empty",
        TransactionStatus::Ongoing => "ongoing",
        TransactionStatus::Committing => "committing",
        TransactionStatus::Aborting => "aborting",
        TransactionStatus::Committed => "committed",
        TransactionStatus::Aborted => "aborted",
    }
}

fn to_text(timestamp_ms: TimestampMs) -> String {
    match Timestamp::from_millisecond(timestamp_ms) {
        Ok(timestamp) if timestamp_ms >= 0 => timestamp.to_string(),
        _ => "-".to_owned(),
    }
}
