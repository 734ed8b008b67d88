//! `tidemark consume --last`: the newest records across all partitions, in timestamp order.

use std::{sync::Arc, time::Duration};

use tidemark_client::{Client, ConsumedRecord, Consumer, Position};
use tidemark_formats::newest::{Newest, Windows};
use tidemark_protocol::PartitionIndex;

use super::{ConsumeArgs, POLL_WAIT, omissions::Stall, print::Printer, slices::Slices};
use crate::exit::CliError;

/// Most records that can be asked for: they are sorted in memory.
pub(super) const LAST_MAX: u64 = 1_000_000;

type Partition = (Arc<str>, PartitionIndex);

/// Prints the last `count` records of these partitions that pass the printer's filter.
pub(super) async fn print(
    client: &Client,
    args: &ConsumeArgs,
    slices: &Slices,
    count: u64,
    timeout: Option<Duration>,
    printer: &mut Printer,
) -> Result<(), CliError> {
    let ranges = slices.extents().into_iter().map(|(at, (start, end))| (at, start..end));
    let mut newest = Newest::all(ranges.collect(), count.try_into().unwrap_or(usize::MAX));
    while let Some(windows) = newest.wanted() {
        let consumer = args.consumer(client);
        read(consumer, slices, windows.clone(), timeout, &mut newest, printer).await?;
        newest.loaded(&windows);
    }
    for record in newest.into_items().into_iter().rev() {
        printer.print_record(record, None).await?;
    }
    printer.finish()
}

/// Reads these windows into `newest`.
async fn read(
    mut consumer: Consumer,
    slices: &Slices,
    mut unread: Windows<Partition>,
    timeout: Option<Duration>,
    newest: &mut Newest<Partition, ConsumedRecord>,
    printer: &mut Printer,
) -> Result<(), CliError> {
    let mut unknown_starts = slices.unknown_starts.clone();
    let starts =
        unread.iter().map(|((topic, at), it)| (topic.clone(), *at, Position::Offset(it.start)));
    consumer.assign(starts.collect::<Vec<_>>()).await?;
    let mut stall = Stall::new(timeout);
    loop {
        let finished = unread.extract_if(.., |(topic, at), window| {
            consumer.position(topic, *at).is_none_or(|position| position >= window.end)
        });
        let finished: Vec<_> = finished.map(|(partition, _)| partition).collect();
        consumer.remove(finished);
        if unread.is_empty() {
            return Ok(());
        }
        let next = |(topic, at): &Partition| consumer.position(topic, *at).unwrap_or(0);
        let left = unread.iter().map(|(partition, window)| window.end - next(partition)).sum();
        stall.check(left, unread.keys().map(|it| (&*it.0, it.1, next(it))))?;
        let records = match consumer.poll(POLL_WAIT).await {
            Ok(records) => records,
            Err(error) => {
                unknown_starts.recover(&mut consumer, error).await?;
                continue;
            }
        };
        for record in records {
            let ConsumedRecord { offset, timestamp_ms, .. } = record;
            let partition = (record.topic.clone(), record.partition);
            if unread.get(&partition).is_some_and(|window| window.contains(&offset)) {
                let matched = printer.wants(&record).await?.then_some((0, record));
                newest.add(&partition, offset, timestamp_ms, matched);
            }
        }
    }
}
