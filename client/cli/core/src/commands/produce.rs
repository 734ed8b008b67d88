//! `tidemark produce`: write records from standard input or files into a topic.
//!
//! Files are checked whole before their first record is sent. A stream stops at the first failure;
//! the records accepted before are still delivered and reported.

mod check;
pub mod delay;
mod encode;
mod obstacle;
mod placement;
mod rules;
mod send;
mod source;

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::Serialize;
use tidemark_client::{Acks, Admin, Compression, Durability, ProducerConfig, ProducerRecord};
use tidemark_protocol::{
    Offset, PartitionIndex, TimestampMs, batch::RecordHeader, limits::BATCH_BYTES_MAX,
    queue::DELIVER_AT_HEADER,
};

use crate::{
    commands::Running,
    exit::{CliError, Exit},
    format::{
        escape,
        input::{CsvOptions, InputOptions, InputRecord, Literal, Shape},
        output::{self, Format, Page, Report, Tone},
        quantity,
    },
    session::{self, Session},
};
use encode::SchemaArgs;
use placement::Placement;
use rules::Rules;
pub use rules::retention;
use send::Tally;
use source::{Checks, Source};

/// Time limit to deliver a record when `--timeout` is not given.
const DELIVERY_TIMEOUT: Duration = Duration::from_mins(2);

/// Produce records to a topic from standard input or files
///
/// By default each line is one record, without its newline; an empty line is a record with an empty
/// value. With -K, each line is split into key and value, and blank lines are skipped. With -K or
/// -Z, lines may also end with `\r\n`.
///
/// With --json, each object is one record, as printed by `tidemark consume -o json`, `kcat -J` or
/// `rpk`: `{"key":…,"value":…,"headers":[{"key":…,"value":…}],"timestamp_ms":…}`. Use `key_base64`
/// and `value_base64` for binary data. Records keep their timestamps and partitions. The command
/// refuses records that the topic's retention would delete at once, and a dump of a topic with
/// another number of partitions.
///
/// With --csv, each row becomes a JSON object. The apostrophe that escapes a spreadsheet formula,
/// as in '=1+1, is removed. Lines that start with `#` above the header are skipped; unnamed and
/// duplicate columns become `column_1` and `name_2`. Cells are strings, unless --schema gives their
/// fields another type; an empty cell is then null, or else the field's default. If the first row
/// could be data, as in a table of only words, confirm it with --header-line 1.
///
/// Text is UTF-8, or UTF-16 with a byte-order mark. Files are checked first: if a record is invalid,
/// nothing is sent. From a pipe, the command stops at the first invalid record; correct it, then
/// resume with --skip.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  seq 1000 | tidemark produce orders
  tidemark produce orders --value 'two teas' --key 42
  tidemark produce orders -K : access.log
  tidemark produce orders --json --compression zstd dump.jsonl
  tidemark produce orders --key-field id events.json
  tidemark produce orders --schema latest --key-field id orders.jsonl
  tidemark produce orders --csv --key-field id orders.csv
  tidemark produce orders -D '\\n\\n' --durability disk -v
  tidemark produce pictures --whole --key cat cat.png")]
pub struct ProduceArgs {
    /// Name of the topic
    topic: String,

    /// Files to read, in order; `-` is standard input [default: standard input]
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,

    #[command(flatten)]
    input: InputArgs,

    #[command(flatten)]
    record: RecordArgs,

    #[command(flatten)]
    schemas: SchemaArgs,

    #[command(flatten)]
    tuning: Tuning,

    /// Skip this many records at the start of the input, for example to resume an interrupted run
    #[arg(long, value_name = "COUNT", value_parser = quantity::parse_count, default_value = "0")]
    #[arg(hide_default_value = true)]
    skip: u64,

    /// Check the input against the topic's settings and schemas without sending anything
    #[arg(long)]
    check: bool,

    /// Also show the offsets in each partition
    #[arg(short, long)]
    verbose: bool,

    /// Print nothing on success, except for warnings
    #[arg(short, long, conflicts_with = "verbose")]
    quiet: bool,
}

/// How to split the input into records.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
struct InputArgs {
    /// Send this value instead of reading input; may be repeated
    #[arg(
        long = "value",
        value_name = "TEXT",
        conflicts_with = "files",
        allow_hyphen_values = true
    )]
    values: Vec<String>,

    /// Delimiter after each record, with escapes \n \t \r \0 \\ \xNN [default: \n]
    #[arg(short = 'D', long, value_parser = parse_delimiter)]
    delimiter: Vec<Bytes>,

    /// Records are NUL-terminated, as from `find -print0`
    #[arg(short = '0', long, conflicts_with_all = ["delimiter", "json", "whole"])]
    null: bool,

    /// The input is JSON: an object for each record, one per line or in an array; see --help
    #[arg(short, long, conflicts_with_all = ["delimiter", "whole", "key_delimiter"])]
    json: bool,

    /// The input is CSV with a header row; each row becomes a JSON object
    #[arg(long, conflicts_with_all = ["delimiter", "null", "json", "whole", "key_delimiter"])]
    csv: bool,

    /// Column separator for --csv, such as ';' or '\t' [default: detected from the first line]
    #[arg(long, value_name = "CHARACTER", requires = "csv", value_parser = parse_separator)]
    separator: Option<u8>,

    /// Line number of the --csv header; earlier lines are skipped [default: the first line that is
    /// not a comment]
    #[arg(long, value_name = "NUMBER", requires = "csv", value_parser = clap::value_parser!(u64).range(1..))]
    header_line: Option<u64>,

    /// Treat quotation marks in --csv as ordinary characters, as in many tab-separated files
    #[arg(long, requires = "csv")]
    no_quoting: bool,

    /// Field or column to use as the key; without --csv, the input is JSON objects, which are sent
    /// as values
    #[arg(long, value_name = "NAME")]
    #[arg(conflicts_with_all = ["delimiter", "null", "whole", "key_delimiter", "key"])]
    key_field: Option<String>,

    /// Each file is one record
    #[arg(short, long, conflicts_with = "delimiter")]
    whole: bool,

    /// Delimiter between key and value, with the same escapes; every record must have it
    #[arg(short = 'K', long, value_parser = parse_delimiter)]
    key_delimiter: Vec<Bytes>,

    /// Send records with an empty value as tombstones, which delete their key in compacted topics
    #[arg(short = 'Z', long)]
    tombstones: bool,
}

/// What the records get besides their value.
#[derive(Debug, Args)]
struct RecordArgs {
    /// Key for all records
    #[arg(short, long, conflicts_with_all = ["key_delimiter", "json"])]
    key: Option<String>,

    /// Header for all records, name=value; may be repeated
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    headers: Vec<RecordHeader>,

    /// Partition for all records [default: by key hash; without a key, round-robin per batch]
    #[arg(short, long)]
    partition: Option<PartitionIndex>,

    /// Send each record to the `partition` that its JSON object names, even if the input seems to
    /// come from a topic with fewer partitions
    #[arg(long, requires = "json", conflicts_with = "partition")]
    keep_partitions: bool,

    /// Ignore the partitions in the JSON input, and choose them by key hash
    #[arg(long, requires = "json", conflicts_with_all = ["partition", "keep_partitions"])]
    repartition: bool,

    /// Use the current time instead of the timestamps in the JSON input
    #[arg(long, requires = "json")]
    now: bool,

    /// Have queues hold each record back for this long; their groups need `group alter --delay-header`
    #[arg(long, value_name = "DURATION", value_parser = quantity::parse_duration)]
    delay: Option<Duration>,
}

/// Acknowledgements and batching.
#[derive(Clone, Debug, Args)]
pub(crate) struct Tuning {
    /// Replicas that must have a record before it is acknowledged: 0 (none), 1 (the leader) or all
    /// (the ISR)
    #[arg(long, value_enum, default_value_t = AcksArg::All, hide_possible_values = true)]
    #[arg(value_name = "0|1|all")]
    pub acks: AcksArg,

    /// When a replica acknowledges a record: as the topic is configured, once in memory, or after
    /// fsync to disk
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    #[arg(value_name = "topic|memory|disk")]
    pub durability: DurabilityArg,

    /// Compress batches: none, gzip, snappy, lz4 or zstd
    #[arg(short = 'z', long, value_name = "CODEC", default_value = "none")]
    pub compression: Compression,

    /// Size at which a batch is sent, before compression
    #[arg(long, value_name = "SIZE", default_value = "256KiB", value_parser = quantity::parse_bytes)]
    pub batch_bytes: u64,

    /// How long an incomplete batch waits for more records
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = quantity::parse_duration)]
    pub linger: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum AcksArg {
    #[value(name = "0", alias = "none")]
    None,
    #[value(name = "1", alias = "leader")]
    Leader,
    #[value(name = "all", alias = "-1")]
    All,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum DurabilityArg {
    #[default]
    Topic,
    Memory,
    Disk,
}

impl Tuning {
    pub(crate) fn producer_config(&self, session: &Session) -> ProducerConfig {
        ProducerConfig {
            acks: match self.acks {
                AcksArg::None => Acks::None,
                AcksArg::Leader => Acks::Leader,
                AcksArg::All => Acks::All,
            },
            durability: match self.durability {
                DurabilityArg::Topic => Durability::Topic,
                DurabilityArg::Memory => Durability::Memory,
                DurabilityArg::Disk => Durability::Disk,
            },
            compression: self.compression,
            batch_bytes: usize::try_from(self.batch_bytes)
                .unwrap_or(usize::MAX)
                .min(BATCH_BYTES_MAX),
            linger: self.linger,
            delivery_timeout: session.timeout.unwrap_or(DELIVERY_TIMEOUT),
            ..ProducerConfig::default()
        }
    }
}

impl InputArgs {
    fn options(&self) -> InputOptions {
        let only = |bytes: &[Bytes]| bytes.first().map(|bytes| bytes.to_vec());
        let key_delimiter = only(&self.key_delimiter);
        let shape = if self.csv {
            Shape::Csv(CsvOptions {
                separator: self.separator,
                header_line: self.header_line,
                has_quoting: !self.no_quoting,
                key_field: self.key_field.clone(),
            })
        } else if let Some(field) = &self.key_field {
            Shape::JsonValues(field.clone())
        } else if self.json {
            Shape::JsonRecords
        } else if self.whole {
            Shape::Whole
        } else if self.null {
            Shape::Delimited(vec![0])
        } else {
            only(&self.delimiter).map_or(Shape::Lines, Shape::Delimited)
        };
        InputOptions {
            shape,
            key_delimiter,
            empty_is_tombstone: self.tombstones,
            record_bytes_max: BATCH_BYTES_MAX,
            literal: Literal::default(),
        }
    }
}

fn parse_separator(text: &str) -> Result<u8, String> {
    match escape::unescape(text)?[..] {
        [byte] if byte != b'"' && byte != b'\n' => Ok(byte),
        _ => Err("the separator must be one character, such as ; or \\t".to_owned()),
    }
}

fn parse_delimiter(text: &str) -> Result<Bytes, String> {
    match escape::unescape(text)? {
        bytes if bytes.is_empty() => Err("a delimiter needs at least one byte".to_owned()),
        bytes => Ok(bytes.into()),
    }
}

fn parse_header(text: &str) -> Result<RecordHeader, String> {
    match text.split_once('=') {
        Some((key, value)) => {
            Ok(RecordHeader { key: key.to_owned(), value: Some(Bytes::from(value.to_owned())) })
        }
        None => Err(format!("`{text}` is not a header; expected name=value, such as trace=abc")),
    }
}

/// What all records have in common.
#[derive(Clone, Debug)]
struct RecordTemplate {
    blank: ProducerRecord,
    keep_partitions: bool,
    now: bool,
    delay: Option<Duration>,
}

impl RecordTemplate {
    fn new(args: &ProduceArgs, partitions: u32) -> Self {
        let mut blank = ProducerRecord::to(args.topic.as_str());
        blank.partition = args.record.partition;
        blank.key = args.record.key.clone().map(Bytes::from);
        blank.headers.clone_from(&args.record.headers);
        let RecordArgs { partition, keep_partitions, repartition, now, delay, .. } = args.record;
        let has_choice = partitions > 1 && partition.is_none();
        let keep_partitions = keep_partitions || (args.input.json && has_choice && !repartition);
        Self { blank, keep_partitions, now, delay }
    }

    fn record(&self, input: InputRecord) -> ProducerRecord {
        let InputRecord { key, value, headers, timestamp_ms, partition } = input;
        let mut record = self.blank.clone();
        record.key = key.or(record.key);
        record.value = value;
        record.headers.extend(headers);
        record.timestamp_ms = timestamp_ms.filter(|_| !self.now);
        if self.keep_partitions {
            record.partition = partition;
        }
        if let Some(delay) = self.delay {
            let delay_ms = i64::try_from(delay.as_millis()).unwrap_or(i64::MAX);
            let due_ms = session::now_ms().saturating_add(delay_ms);
            record = record.header(DELIVER_AT_HEADER, due_ms.to_string());
        }
        record
    }
}

pub fn run(session: &Session, args: ProduceArgs) -> Running<'_> {
    Box::pin(produce(session, args))
}

async fn produce(session: &Session, args: ProduceArgs) -> Result<Exit, CliError> {
    let mut source = Source::open(&args.files, &args.input.values, args.skip)?;
    let input = match (args.input.csv, args.input.json) {
        (true, _) => encode::Input::Csv,
        (_, true) => encode::Input::Json,
        _ => encode::Input::Plain,
    };
    source.encoders = args.schemas.encoders(session, &args.topic, input).await?;
    let client = session.client().await?;
    let checks = checks(&client.admin(), &args, &source).await?;
    client.check_advertised().await?;
    if let Some(delay) = args.record.delay {
        Box::pin(delay::check(&client.admin(), &args.topic, delay)).await?;
    }
    if args.check {
        return Box::pin(check::run(session, &args, source, checks)).await;
    }
    if source.reads_terminal() && !args.quiet {
        output::note("type the records, one per line; Ctrl-D ends the input");
    }
    let mut config = args.tuning.producer_config(session);
    // Half of the limit leaves room for what compression can add.
    config.batch_bytes = config.batch_bytes.min(checks.rules.batch_bytes_max() / 2);
    let producer = client.producer(config);
    let mut tally = Tally::new();
    let options = args.input.options();
    let stopped = send::send_all(producer, source, options, checks, args.quiet, &mut tally).await?;
    let summary = tally.summary(&args.topic);
    if !matches!(session.output.format, Format::Table | Format::Name) {
        session.output.print(&summary)?;
    } else if !args.quiet {
        summary.describe(args.verbose);
    }
    match (tally.error, stopped) {
        (Some(error), _) if summary.records > 0 => Err(CliError { exit: Exit::Partial, ..error }),
        (Some(error), _) => Err(error),
        (None, Some(exit)) => Ok(exit),
        (None, None) => Ok(Exit::Success),
    }
}

/// What the topic requires of the records. Fails if the topic or partition does not exist.
async fn checks(admin: &Admin, args: &ProduceArgs, source: &Source) -> Result<Checks, CliError> {
    let partitions = session::topic(admin, &args.topic).await?.partitions.len();
    let partitions = u32::try_from(partitions).expect("a partition's index has 32 bits");
    if let Some(partition) = args.record.partition.filter(|it| *it >= partitions) {
        return Err(CliError::new(
            Exit::NotFound,
            format!("{} has no partition {partition}: it has {partitions}", args.topic),
        ));
    }
    let mut template = RecordTemplate::new(args, partitions);
    source.encoders.encode_key(&mut template.blank.key).map_err(CliError::usage)?;
    let placement = template
        .keep_partitions
        .then(|| Placement::new(&args.topic, partitions, args.record.keep_partitions));
    let settings = admin.describe_topic(&args.topic).await?.settings;
    let rules = Rules::new(&settings, template, args.tuning.compression, session::now_ms());
    Ok(Checks { rules, placement })
}

/// The result, for standard error or as a report.
#[derive(Serialize)]
struct Summary {
    topic: String,
    records: u64,
    /// Bytes of keys and values, before compression.
    bytes: u64,
    failed_records: u64,
    elapsed_seconds: f64,
    partitions: Vec<PartitionSummary>,
}

/// The records written to one partition.
#[derive(Debug, Serialize)]
struct PartitionSummary {
    partition: PartitionIndex,
    records: u64,
    /// `null` with --acks 0.
    first_offset: Option<Offset>,
    last_offset: Option<Offset>,
    max_timestamp_ms: TimestampMs,
    /// The weakest durability among the acknowledgements; `null` with --acks 0.
    durability: Option<&'static str>,
}

impl Summary {
    fn describe(&self, verbose: bool) {
        let elapsed = Duration::from_secs_f64(self.elapsed_seconds);
        let failed = match self.failed_records {
            0 => String::new(),
            failed => format!("; {} failed", quantity::counted(failed, "record")),
        };
        output::note(format_args!(
            "produced {} ({}) to {} in {}, {} records/s{failed}",
            quantity::counted(self.records, "record"),
            quantity::bytes(self.bytes),
            self.topic,
            quantity::duration(elapsed),
            quantity::rate(quantity::per_second(self.records, elapsed)),
        ));
        for it in self.partitions.iter().filter(|_| verbose) {
            let offsets = match (it.first_offset, it.last_offset) {
                (Some(first), Some(last)) => format!("offsets {first} to {last}"),
                _ => "offsets unknown".to_owned(),
            };
            output::note(format_args!(
                "  partition {}: {}, {offsets}, {}",
                it.partition,
                quantity::counted(it.records, "record"),
                match it.durability {
                    Some("disk") => "acknowledged on disk",
                    Some(_) => "acknowledged in memory",
                    None => "not acknowledged",
                },
            ));
        }
    }
}

impl Report for Summary {
    const SCHEMA: &'static str = "tidemark/produce/1";

    fn page(&self, page: &mut Page) {
        page.line(&self.topic, Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        vec![self.topic.clone()]
    }
}

#[cfg(test)]
mod tests;
