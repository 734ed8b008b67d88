//! `tidemark produce`: write records from standard input or files into a topic.
//!
//! Input is sent unchanged: nothing is trimmed, decoded or added. Reading stops at the first
//! failure; the records accepted before are still delivered and reported.

pub mod delay;
mod encode;
mod obstacle;
mod send;
mod source;

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::Serialize;
use tidemark_client::{Acks, Client, Compression, Durability, ProducerConfig, ProducerRecord};
use tidemark_protocol::{
    Offset, PartitionIndex, TimestampMs, batch::RecordHeader, limits::BATCH_BYTES_MAX,
    messages::SettingValue, queue::DELIVER_AT_HEADER,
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
use send::Tally;
use source::Source;

/// Time limit to deliver a record when `--timeout` is not given.
const DELIVERY_TIMEOUT: Duration = Duration::from_mins(2);

/// Produce records to a topic from standard input or files
///
/// By default each line is one record, without its newline; an empty line is a record with an empty
/// value. With -K, each line is split into key and value, and blank lines are skipped.
///
/// With --json, each object is one record, as printed by `tidemark consume -o json`, `kcat -J` or
/// `rpk`: `{"key":…,"value":…,"headers":[{"key":…,"value":…}],"timestamp_ms":…}`. Use `key_base64`
/// and `value_base64` for binary data.
///
/// With --csv, each row becomes a JSON object. The apostrophe that escapes a spreadsheet formula,
/// as in '=1+1, is removed. Lines that start with `#` above the header are skipped; unnamed and
/// duplicate columns become `column_1` and `name_2`. Cells are strings, unless --schema gives their
/// fields another type; an empty cell is then null, or else the field's default.
///
/// The command stops at the first invalid record. Correct it, then resume with --skip.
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

    /// Validate the input without sending anything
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

    /// Send each record to the `partition` that its JSON object names
    #[arg(long, requires = "json", conflicts_with = "partition")]
    keep_partitions: bool,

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
            Shape::Delimited(only(&self.delimiter).unwrap_or_else(|| b"\n".to_vec()))
        };
        let is_chosen = self.null || !self.delimiter.is_empty();
        InputOptions {
            shape,
            verbatim: is_chosen && key_delimiter.is_none(),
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
#[derive(Debug)]
struct RecordTemplate {
    blank: ProducerRecord,
    keep_partitions: bool,
    now: bool,
    delay: Option<Duration>,
}

impl RecordTemplate {
    fn new(args: &ProduceArgs) -> Self {
        let mut blank = ProducerRecord::to(args.topic.as_str());
        blank.partition = args.record.partition;
        blank.key = args.record.key.clone().map(Bytes::from);
        blank.headers.clone_from(&args.record.headers);
        let RecordArgs { keep_partitions, now, delay, .. } = args.record;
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
    if args.check {
        return check(session, &args, source).await;
    }
    let client = session.client().await?;
    let target = Target::find(&client, &args).await?;
    if let Some(delay) = args.record.delay {
        Box::pin(delay::warn(&client.admin(), &args.topic, delay)).await;
    }
    if source.reads_terminal() && !args.quiet {
        output::note("type the records, one per line; Ctrl-D ends the input");
    }
    let producer = client.producer(args.tuning.producer_config(session));
    let mut tally = Tally::new(target.oldest_ms);
    let mut template = RecordTemplate::new(&args);
    source.encoders.encode_key(&mut template.blank.key).map_err(CliError::usage)?;
    let options = args.input.options();
    let stopped = send::send_all(producer, &template, source, options, args.quiet, &mut tally);
    let stopped = stopped.await?;
    let warnings = target.warnings(&args, &tally);
    let summary = tally.summary(&args.topic);
    if !matches!(session.output.format, Format::Table | Format::Name) {
        session.output.print(&summary)?;
    } else if !args.quiet {
        summary.describe(args.verbose);
    }
    for warning in warnings {
        output::note(format_args!("warning: {warning}"));
    }
    match (tally.error, stopped) {
        (Some(error), _) if summary.records > 0 => Err(CliError { exit: Exit::Partial, ..error }),
        (Some(error), _) => Err(error),
        (None, Some(exit)) => Ok(exit),
        (None, None) => Ok(Exit::Success),
    }
}

/// Reads the input to its end or to the first record that is wrong.
async fn check(session: &Session, args: &ProduceArgs, source: Source) -> Result<Exit, CliError> {
    let mut chunks = source.start(args.input.options());
    let mut records = 0;
    while let Some(chunk) = chunks.recv().await {
        let chunk = chunk?;
        records += chunk.records.len() as u64;
        for remark in chunk.remarks.iter().filter(|_| !args.quiet) {
            output::note(format_args!("note: {remark}"));
        }
    }
    if !args.quiet && session.output.format == Format::Table {
        output::note(format_args!(
            "{}, all valid; nothing was sent",
            quantity::counted(records, "record")
        ));
    }
    Ok(Exit::Success)
}

/// The topic, as far as it decides what becomes of the records.
#[derive(Debug)]
struct Target {
    partitions: usize,
    retention: Option<Duration>,
    /// Records with an earlier timestamp are older than the topic's retention.
    oldest_ms: Option<TimestampMs>,
}

impl Target {
    /// Fails early if the topic or partition does not exist, before anything is read.
    async fn find(client: &Client, args: &ProduceArgs) -> Result<Self, CliError> {
        let admin = client.admin();
        let topic = session::topic(&admin, &args.topic).await?;
        let partitions = topic.partitions.len();
        if let Some(partition) = args.record.partition.filter(|it| *it as usize >= partitions) {
            return Err(CliError::new(
                Exit::NotFound,
                format!("{} has no partition {partition}: it has {partitions}", args.topic),
            ));
        }
        client.check_advertised().await?;
        // Only records of JSON bring their own time.
        let retention = if args.input.json && !args.record.now {
            retention(&admin.describe_topic(&args.topic).await?.settings)
        } else {
            None
        };
        let age_ms = retention.and_then(|age| TimestampMs::try_from(age.as_millis()).ok());
        let oldest_ms = age_ms.map(|age_ms| session::now_ms() - age_ms);
        Ok(Self { partitions, retention, oldest_ms })
    }

    /// What the user may not expect of the records that were sent.
    fn warnings(&self, args: &ProduceArgs, tally: &Tally) -> Vec<String> {
        let mut warnings = Vec::new();
        if let (Some(retention), 1..) = (self.retention, tally.expired) {
            let (they, are) = if tally.expired == 1 { ("it", "is") } else { ("they", "are") };
            warnings.push(format!(
                "{} {are} older than the {} that {} keeps, so {they} may be deleted within seconds\n  \
                 hint: --now gives records the current time; `tidemark topic alter {} --set \
                 retention_ms=unlimited` keeps them",
                quantity::counted(tally.expired, "record"),
                quantity::period(retention),
                args.topic,
                args.topic,
            ));
        }
        let places = args.record.keep_partitions || args.record.partition.is_some();
        if tally.displaced > 0 && !places && self.partitions > 1 {
            warnings.push(
                "the partitions in the input were ignored\n  hint: --keep-partitions sends each \
                 record to its original partition"
                    .to_owned(),
            );
        }
        warnings
    }
}

/// The age at which a topic's records are deleted; `None`: never.
pub fn retention(settings: &[SettingValue]) -> Option<Duration> {
    let value = |name| Some(&*settings.iter().find(|it| it.name == name)?.value);
    if value("cleanup_policy").is_some_and(|policy| !policy.contains("delete")) {
        return None;
    }
    value("retention_ms")?.parse().ok().map(Duration::from_millis)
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
