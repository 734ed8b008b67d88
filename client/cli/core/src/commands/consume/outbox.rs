//! Prints the records of a group or a queue, and tells which of them may be committed or accepted.
//!
//! Invariant: a record is reported as taken only when all its bytes have left standard output, and all
//! records before it have too. A pipe or a Unix socket holds one record at a time: most readers take all
//! that it holds into a buffer, where the records would be lost if the reader failed.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use tidemark_client::ConsumedRecord;

use super::{
    print::Printer,
    reader::{self, Channel, Written},
};
use crate::exit::CliError;

/// How long a delivery works before its caller can commit, and show the group that it is alive.
const TURN: Duration = Duration::from_secs(1);

/// Why a delivery has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// All records are taken.
    Complete,
    /// The reader is slow, and records are left.
    Pending,
    /// The requested number of records is taken.
    Enough,
    /// The reader has closed standard output.
    Closed,
}

/// Records on their way to standard output, each with the `T` that its caller needs to acknowledge it.
#[derive(Debug)]
pub(super) struct Outbox<T> {
    printer: Printer,
    limit: Option<u64>,
    channel: Option<Channel>,
    waiting: VecDeque<(ConsumedRecord, T)>,
    /// Printed, but not known to be taken.
    printed: Vec<T>,
}

impl<T> Outbox<T> {
    /// It prints at most `limit` records.
    pub(super) fn new(printer: Printer, limit: Option<u64>) -> Result<Self, CliError> {
        let channel = Channel::of_stdout()?;
        Ok(Self { printer, limit, channel, waiting: VecDeque::new(), printed: Vec::new() })
    }

    pub(super) fn printer(&self) -> &Printer {
        &self.printer
    }

    pub(super) fn extend(&mut self, records: impl IntoIterator<Item = (ConsumedRecord, T)>) {
        self.waiting.extend(records);
    }

    /// Drops the other records, unless they are printed already.
    pub(super) fn retain(&mut self, mut is_kept: impl FnMut(&T) -> bool) {
        self.waiting.retain(|(_, receipt)| is_kept(receipt));
    }

    /// The records that are not taken.
    pub(super) fn undelivered(&self) -> impl Iterator<Item = &T> {
        self.printed.iter().chain(self.waiting.iter().map(|(_, receipt)| receipt))
    }

    /// Removes the records that are not taken.
    pub(super) fn take_undelivered(&mut self) -> Vec<T> {
        let waiting = self.waiting.drain(..).map(|(_, receipt)| receipt);
        self.printed.drain(..).chain(waiting).collect()
    }

    /// Prints records, and appends those that are taken to `taken`, also before an error. A record that
    /// the filter leaves out counts as taken. Blocks the thread while it waits for the reader.
    pub(super) async fn deliver(&mut self, taken: &mut Vec<T>) -> Result<Delivery, CliError> {
        let deadline = Instant::now() + TURN;
        self.printer.plan_columns(self.waiting.iter().map(|(record, _)| record)).await?;
        let mut printing = Ok(());
        loop {
            match self.write()? {
                Written::Taken => taken.append(&mut self.printed),
                Written::Waiting => return Ok(Delivery::Pending),
                Written::Abandoned => return Ok(Delivery::Closed),
            }
            printing?;
            if self.has_enough() {
                return Ok(Delivery::Enough);
            }
            if self.waiting.is_empty() {
                return Ok(Delivery::Complete);
            }
            if Instant::now() >= deadline {
                return Ok(Delivery::Pending);
            }
            printing = self.print_some().await;
        }
    }

    /// Prints one record for a channel, and otherwise all. A record that cannot be printed keeps waiting.
    async fn print_some(&mut self) -> Result<(), CliError> {
        let before = self.printer.records();
        while let Some((record, _)) = self.waiting.front() {
            self.printer.print_record(record.clone(), None).await?;
            self.printed.extend(self.waiting.pop_front().map(|(_, receipt)| receipt));
            if self.has_enough() || self.channel.is_some() && self.printer.records() > before {
                break;
            }
        }
        Ok(())
    }

    fn write(&mut self) -> Result<Written, CliError> {
        self.printer.flush()?;
        if self.printer.reader_has_closed() {
            return Ok(Written::Abandoned);
        }
        match &self.channel {
            Some(channel) if !self.printed.is_empty() => {
                channel.wait_until_taken(TURN).map_err(|error| reader::unwatchable(&error))
            }
            _ => Ok(Written::Taken),
        }
    }

    fn has_enough(&self) -> bool {
        self.limit.is_some_and(|limit| self.printer.records() >= limit)
    }
}
