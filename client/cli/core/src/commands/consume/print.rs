//! Prints records to standard output, in large writes.

use std::{
    io::{
        self,
        ErrorKind::{BrokenPipe, ConnectionReset},
        IsTerminal as _, StdoutLock, Write as _,
    },
    sync::Arc,
};

use serde::Serialize;
use tidemark_client::{ConsumedBatch, ConsumedRecord, ErrorCode};
use tidemark_formats::json::OutputRecord;
use tidemark_protocol::{
    Offset, PartitionIndex, TimestampMs,
    batch::{BatchError, Record},
};

use super::{
    decode::{Decoding, Shown},
    filter::Filter,
    reader,
    rows::Rows,
    slices::Slice,
};
use crate::{
    exit::{CliError, Exit},
    format::{
        escape,
        template::{RecordView, Rendering, Template},
    },
};

/// Bytes that are buffered before they are written.
const BUFFER_BYTES: usize = 256 << 10;

/// The format of a record.
#[derive(Debug)]
pub(super) enum Style {
    Template(Template),
    /// One JSON object per line: schema `tidemark/record/1`.
    Json,
    /// Like [`Self::Json`], with the sizes of key, value and headers instead of their contents.
    JsonMetadata,
    Csv(Box<Rows>),
}

/// Whether more records are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Printed {
    More,
    /// The requested number of records is printed, or the reader has closed standard output.
    Enough,
}

/// Standard output with its buffer.
#[derive(Debug)]
pub(super) struct Printer {
    stdout: StdoutLock<'static>,
    style: Style,
    filter: Filter,
    decoding: Option<Decoding>,
    buffer: Vec<u8>,
    terminal: bool,
    reader_has_closed: bool,
    /// Why records are lost on their way out. No later flush may succeed.
    failure: Option<CliError>,
    records: u64,
    bytes: u64,
}

impl Printer {
    /// With `null`, missing keys and values are printed as such.
    pub(super) fn new(mut style: Style, filter: Filter, null: bool) -> Self {
        let stdout = io::stdout().lock();
        let terminal = stdout.is_terminal();
        if let Style::Template(template) = &mut style {
            template.set_rendering(Rendering { terminal, null });
        }
        Self {
            terminal,
            stdout,
            style,
            filter,
            decoding: None,
            buffer: Vec::with_capacity(BUFFER_BYTES),
            reader_has_closed: false,
            failure: reader::check_stdout().err().map(|error| unwritable(&error)),
            records: 0,
            bytes: 0,
        }
    }

    pub(super) fn decode_with(&mut self, decoding: Option<Decoding>) {
        self.decoding = decoding;
    }

    pub(super) fn is_terminal(&self) -> bool {
        self.terminal
    }

    /// Whether the reader of standard output has closed it, as `head` does.
    pub(super) fn reader_has_closed(&self) -> bool {
        self.reader_has_closed
    }

    pub(super) fn records(&self) -> u64 {
        self.records
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Prints the records of `batch` that are in `slice`, and moves the slice past the batch.
    pub(super) async fn print(
        &mut self,
        batch: &ConsumedBatch,
        slice: &mut Slice,
        limit: Option<u64>,
    ) -> Result<Printed, CliError> {
        let first = slice.from.max(slice.next).max(batch.position);
        let header = &batch.batch.header;
        if !header.is_control() && header.next_offset() > first {
            let damaged = |error: BatchError| damaged(batch, &error);
            for record in batch.batch.iter_records().map_err(damaged)? {
                let record = record.map_err(damaged)?;
                if record.offset < first {
                    continue;
                }
                if slice.to.is_some_and(|to| record.offset >= to) {
                    break;
                }
                let shown = self.shown(&batch.topic, batch.partition, record).await?;
                if !self.filter.passes(&shown.record) {
                    continue;
                }
                self.records += 1;
                self.render(&batch.topic, batch.partition, &shown)?;
                if self.buffer.len() >= BUFFER_BYTES {
                    self.flush()?;
                }
                if Some(self.records) == limit || self.reader_has_closed {
                    return Ok(Printed::Enough);
                }
            }
        }
        slice.next = slice.next.max(header.next_offset());
        Ok(Printed::More)
    }

    /// Whether the record passes the filter.
    pub(super) async fn wants(&mut self, record: &ConsumedRecord) -> Result<bool, CliError> {
        if self.filter.passes_all() {
            return Ok(true);
        }
        let shown = self.shown(&record.topic, record.partition, contents(record.clone())).await?;
        Ok(self.filter.passes(&shown.record))
    }

    /// Settles the columns of CSV with those of these records, unless they are settled already.
    pub(super) async fn plan_columns(
        &mut self,
        records: impl Iterator<Item = &ConsumedRecord>,
    ) -> Result<(), CliError> {
        if !matches!(&self.style, Style::Csv(rows) if !rows.is_settled()) {
            return Ok(());
        }
        for record in records {
            let shown =
                self.shown(&record.topic, record.partition, contents(record.clone())).await?;
            if let Style::Csv(rows) = &mut self.style
                && self.filter.passes(&shown.record)
            {
                rows.plan(&shown.record);
            }
        }
        self.settle_columns()
    }

    /// Prints the header of CSV, and the rows that were held back for it.
    pub(super) fn settle_columns(&mut self) -> Result<(), CliError> {
        let Style::Csv(rows) = &mut self.style else { return Ok(()) };
        let mut begin = self.buffer.len();
        let Some(mut released) = rows.settle(&mut self.buffer)? else { return Ok(()) };
        loop {
            self.escape_rows(begin);
            if self.buffer.len() >= BUFFER_BYTES {
                self.flush()?;
            }
            begin = self.buffer.len();
            if self.reader_has_closed || !released.push_next(&mut self.buffer)? {
                return Ok(());
            }
        }
    }

    /// Writes everything that is held back or buffered.
    pub(super) fn finish(&mut self) -> Result<(), CliError> {
        self.settle_columns()?;
        self.flush()
    }

    /// On a terminal, makes the control characters visible that the buffer has from `begin` on.
    fn escape_rows(&mut self, begin: usize) {
        if self.terminal {
            let rows = self.buffer.split_off(begin);
            escape::visible_bytes(&rows, &mut self.buffer);
        }
    }

    async fn shown(
        &mut self,
        topic: &Arc<str>,
        partition: PartitionIndex,
        record: Record,
    ) -> Result<Shown, CliError> {
        let Some(decoding) = &mut self.decoding else { return Ok(record.into()) };
        let shown = Box::pin(decoding.decode(topic, partition, record)).await?;
        if let Style::Csv(rows) = &mut self.style
            && rows.awaits_fields(topic)
            && let Some(fields) = Box::pin(decoding.fields_beside(topic, &shown)).await
        {
            rows.expect(topic, fields);
        }
        Ok(shown)
    }

    /// Prints a record if it passes the filter.
    pub(super) async fn print_record(
        &mut self,
        record: ConsumedRecord,
        limit: Option<u64>,
    ) -> Result<Printed, CliError> {
        let topic = Arc::clone(&record.topic);
        let partition = record.partition;
        let shown = self.shown(&topic, partition, contents(record)).await?;
        if self.filter.passes(&shown.record) {
            self.records += 1;
            self.render(&topic, partition, &shown)?;
            if self.buffer.len() >= BUFFER_BYTES {
                self.flush()?;
            }
        }
        let is_enough = Some(self.records) == limit || self.reader_has_closed;
        Ok(if is_enough { Printed::Enough } else { Printed::More })
    }

    fn render(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        shown: &Shown,
    ) -> Result<(), CliError> {
        let begin = self.buffer.len();
        if let Style::Csv(rows) = &mut self.style {
            rows.push(topic, partition, &shown.record, &mut self.buffer)?;
            self.escape_rows(begin);
            return Ok(());
        }
        render(&self.style, topic, partition, shown, self.records, &mut self.buffer);
        if self.terminal && !matches!(self.style, Style::Template(_)) {
            let line = escape::visible_json(self.buffer.split_off(begin));
            self.buffer.extend_from_slice(&line);
        }
        Ok(())
    }

    /// Writes the buffer. If the reader has closed standard output, remembers that; it is no error.
    pub(super) fn flush(&mut self) -> Result<(), CliError> {
        if self.failure.is_none() && !self.buffer.is_empty() {
            self.write_buffer();
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn write_buffer(&mut self) {
        let written = self.stdout.write_all(&self.buffer).and_then(|()| self.stdout.flush());
        self.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        match written {
            // A socket reports a reset if its reader closes it during the write.
            Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) => {
                self.reader_has_closed = true;
            }
            Err(error) => self.failure = Some(unwritable(&error)),
            Ok(()) => {}
        }
    }
}

pub(super) fn unwritable(error: &io::Error) -> CliError {
    CliError::error(format!("cannot write to standard output: {error}"))
}

fn contents(record: ConsumedRecord) -> Record {
    let ConsumedRecord { offset, timestamp_ms, key, value, headers, .. } = record;
    Record { offset, timestamp_ms, key, value, headers }
}

fn damaged(batch: &ConsumedBatch, error: &BatchError) -> CliError {
    let next = batch.batch.header.next_offset();
    CliError::new(
        Exit::Error,
        format!(
            "{}/{}: the batch at offset {} is corrupt: {error} ({})",
            batch.topic,
            batch.partition,
            batch.batch.header.base_offset,
            ErrorCode::CorruptData.name(),
        ),
    )
    .with_hint(format!("continue after it with --offset {next}"))
}

pub(super) fn render(
    style: &Style,
    topic: &str,
    partition: PartitionIndex,
    shown: &Shown,
    number: u64,
    out: &mut Vec<u8>,
) {
    let record = &shown.record;
    if let Style::Template(template) = style {
        let view = RecordView {
            topic,
            partition,
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &record.headers,
        };
        template.render(&view, number, out);
        return;
    }
    let Record { offset, timestamp_ms, ref headers, .. } = *record;
    let written = if matches!(style, Style::Json) {
        let [key, value] = shown.contents();
        let record = OutputRecord { topic, partition, offset, timestamp_ms, key, value, headers };
        serde_json::to_writer(&mut *out, &record)
    } else {
        let place = Place { topic, partition, offset, timestamp_ms };
        serde_json::to_writer(&mut *out, &JsonMetadata::new(place, record))
    };
    written.expect("writing into memory cannot fail");
    out.push(b'\n');
}

#[derive(Serialize)]
struct Place<'a> {
    topic: &'a str,
    partition: PartitionIndex,
    offset: Offset,
    timestamp_ms: TimestampMs,
}

#[derive(Serialize)]
struct JsonMetadata<'a> {
    #[serde(flatten)]
    place: Place<'a>,
    key_bytes: Option<usize>,
    value_bytes: Option<usize>,
    header_count: usize,
}

impl<'a> JsonMetadata<'a> {
    fn new(place: Place<'a>, record: &Record) -> Self {
        Self {
            place,
            key_bytes: record.key.as_ref().map(bytes::Bytes::len),
            value_bytes: record.value.as_ref().map(bytes::Bytes::len),
            header_count: record.headers.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt as _;
    use tidemark_protocol::batch::{Batch, BatchBuilder, Compression, RecordHeader, stamp};

    use super::*;
    use crate::format::input::{InputOptions, InputRecord, Shape, read_records};

    /// Offsets 10 to 13.
    fn batch() -> ConsumedBatch {
        let mut builder = BatchBuilder::new(Compression::None);
        let header = RecordHeader { key: "h".to_owned(), value: Some(Bytes::from_static(b"\xff")) };
        builder.push(5, Some(b"k"), Some(b"plain"), &[]);
        builder.push(6, None, None, &[]);
        builder.push(7, Some(b"\xff\x00"), Some(b"\x80"), &[header]);
        builder.push(8, Some(b"k"), Some(b""), &[]);
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, 10, 1);
        ConsumedBatch {
            topic: "t".into(),
            partition: 2,
            batch: Batch::parse(&mut Bytes::from(bytes)).unwrap(),
            position: 10,
            high_watermark: 14,
        }
    }

    fn lines(style: &Style) -> String {
        let batch = batch();
        let mut out = Vec::new();
        for record in batch.batch.records().unwrap() {
            render(style, &batch.topic, batch.partition, &record.into(), 1, &mut out);
        }
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn produce_reads_the_json_that_consume_prints() {
        let printed = lines(&Style::Json);
        assert!(printed.starts_with(
            r#"{"topic":"t","partition":2,"offset":10,"timestamp_ms":5,"key":"k","value":"plain","headers":[]}"#
        ), "{printed}");
        let options = InputOptions {
            shape: Shape::JsonRecords,
            key_delimiter: None,
            empty_is_tombstone: false,
            record_bytes_max: 1 << 20,
            literal: tidemark_formats::json::Literal::default(),
        };
        let mut read: Vec<InputRecord> = Vec::new();
        read_records(printed.as_bytes(), &options, |chunk| {
            read.extend(chunk.records);
            true
        })
        .unwrap();
        let expected: Vec<InputRecord> = batch()
            .batch
            .records()
            .unwrap()
            .into_iter()
            .map(|Record { timestamp_ms, key, value, headers, .. }| InputRecord {
                key,
                value,
                headers,
                timestamp_ms: Some(timestamp_ms),
                partition: Some(2),
            })
            .collect();
        assert_eq!(read, expected);
    }

    #[test]
    fn metadata_has_sizes_and_no_contents() {
        let printed = lines(&Style::JsonMetadata);
        let second = printed.lines().nth(1).unwrap();
        assert_eq!(
            second,
            r#"{"topic":"t","partition":2,"offset":11,"timestamp_ms":6,"key_bytes":null,"value_bytes":null,"header_count":0}"#
        );
        assert!(!printed.contains("plain"));
    }

    /// Prints to the buffer only.
    fn printed(slice: &mut Slice, limit: Option<u64>) -> (String, Printed) {
        let style = Style::Template("%o ".parse().unwrap());
        let mut printer = Printer::new(style, Filter::default(), false);
        let outcome = printer.print(&batch(), slice, limit).now_or_never().unwrap().unwrap();
        (String::from_utf8(std::mem::take(&mut printer.buffer)).unwrap(), outcome)
    }

    fn slice(from: Offset, to: Option<Offset>) -> Slice {
        Slice { from, to, next: from }
    }

    #[test]
    fn only_the_slice_is_printed_and_reading_moves_past_the_batch() {
        let mut middle = slice(11, Some(13));
        assert_eq!(printed(&mut middle, None).0, "11 12 ");
        assert_eq!(middle.next, 14);
        assert!(middle.is_done());
        assert_eq!(printed(&mut slice(50, None), None).0, "");
        let (text, outcome) = printed(&mut slice(0, None), Some(2));
        assert_eq!((text.as_str(), outcome), ("10 11 ", Printed::Enough));
    }
}
