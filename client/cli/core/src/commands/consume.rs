//! `tidemark consume`: read records from topics and print them as raw values, in a custom format,
//! or as JSON lines.

mod bucket;
mod decode;
mod filter;
mod group;
mod idle;
mod last;
mod omissions;
mod outages;
mod outbox;
mod print;
mod queue;
mod reader;
mod rows;
mod slices;
mod starts;

use std::{
    io::{self, IsTerminal as _},
    pin::pin,
    time::{Duration, Instant},
};

use clap::Args;
use tidemark_client::{Client, Consumer, ConsumerConfig, Isolation, Position};
use tidemark_formats::csv::{Column, Columns};
use tidemark_protocol::PartitionIndex;

use crate::{
    commands::Running,
    exit::{CliError, Exit},
    format::{
        output::{self, Format},
        progress::Progress,
        quantity,
        template::{LANGUAGE, Template},
    },
    pattern,
    position::{POSITIONS, Point, RANGES, Range},
    session::{self, Session},
    stop::Stop,
};
use decode::DecodeArgs;
pub use filter::{Filter, FilterArgs};
use last::LAST_MAX;
use omissions::Stall;
use print::{Printed, Printer};
pub use reader::{check_stdout, closed as reader_closed};
use rows::Rows;
pub use slices::extents;
pub(crate) use slices::{Ends, Slices};

/// Time limit of one poll; only the progress bar depends on it.
const POLL_WAIT: Duration = Duration::from_millis(500);
/// The value and a line end.
const VALUES: &str = "%v\\n";
/// The format of `--meta-only`.
const METADATA: &str = "%t %p %o %d %K %V\\n";

const EXAMPLES: &str = "\
Examples:
  tidemark consume orders
  tidemark consume orders -e > orders.txt
  tidemark consume orders --last 10
  tidemark consume 'orders*' --grep 'refund|return' -E -i
  tidemark consume orders --offset -10 -e -f '%p/%o %d %k=%v\\n'
  tidemark consume orders --offset @-1h:@-5m -o json
  tidemark consume orders -e -o csv > orders.csv
  tidemark consume orders -e -o csv --columns @time,@key,id,coupon
  tidemark consume orders -p 3 --offset 100:+5 --meta-only
  tidemark consume orders -e --decode | jq .total
  tidemark consume orders --group billing
  tidemark consume emails --queue mailer --exec ./send.sh --jobs 8
  tidemark consume orders --from s3://acme/tidemark";

/// Consume records from topics
///
/// Starts at the earliest record and follows the topic until Ctrl-C. Stops at the end of the topic
/// with -e, after a number of records with -n, and at the end of a range such as 100:200 (or of the
/// topic, if that comes first). Prints each value unchanged, followed by a newline.
///
/// Records of aborted transactions are skipped, and those behind an open transaction wait for its end;
/// -e stops before an open transaction, and says so. A read with an end names the partitions that it
/// could not read, and exits with 7.
///
/// With --group or --queue, a record counts as done once it has left standard output. A pipe or a
/// Unix socket gets one record at a time, and closing it is an error. A network socket, and any socket
/// on macOS, is refused. Records that were deleted before the group read them are named, and the exit
/// code is 7.
///
/// On a terminal, with -o csv or with --decode, keys and values that name a schema in the registry are printed and
/// searched as JSON.
///
/// With -o json, values are printed as strings, so that `tidemark produce --json` reproduces the
/// same bytes. To embed JSON values for jq, use a format: `-f
/// '{"at":"%d","key":%k{json},"value":%v}\n'`.
///
/// With -o csv, each value that is a JSON object becomes a row, in the form that `tidemark produce
/// --csv` reads. Other values are printed after their keys. A read with an end prints all rows at that
/// end, with a column for every field. Otherwise, and with --group, --queue or --rate, the header names
/// the fields of the first records and of their subject's schemas, and another field ends the read with an error.
/// With --columns, rows are printed at once, and other fields are left out. Text that starts with =, +, -
/// or @ and is no number is prefixed with an apostrophe, so that spreadsheets do not evaluate it.
#[derive(Debug, Args)]
#[command(
    after_help = EXAMPLES,
    after_long_help = format!("{EXAMPLES}\n\nPositions:\n{POSITIONS}\n{RANGES}\n\nFormats:\n{LANGUAGE}"),
)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct ConsumeArgs {
    /// Topic names; `*` is a wildcard
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,

    /// Where to start and stop: an offset, a time, or a range; see --help
    #[arg(long, value_name = "POSITION", default_value = "start", allow_hyphen_values = true)]
    offset: String,

    /// Only the last COUNT records across all partitions, in timestamp order
    #[arg(long, value_name = "COUNT", value_parser = parse_last)]
    #[arg(conflicts_with_all = ["offset", "group", "num"])]
    last: Option<u64>,

    /// Stop at the current end of the topic instead of waiting for more records
    #[arg(short, long)]
    exit_at_end: bool,

    /// Wait for new records even if a range sets an end; the default without a range
    #[arg(long, conflicts_with = "exit_at_end")]
    follow: bool,

    /// Stop after this many records
    #[arg(short, long, value_name = "COUNT", value_parser = quantity::parse_count)]
    num: Option<u64>,

    /// Limit the output to about this many records per second
    #[arg(long, value_name = "COUNT", value_parser = parse_rate)]
    rate: Option<u64>,

    /// Join this consumer group, which assigns partitions and stores committed offsets
    #[arg(short, long, value_name = "GROUP")]
    group: Option<String>,

    /// Static member ID (`group.instance.id`): keeps the member's partitions across a short restart
    #[arg(long, value_name = "NAME", requires = "group")]
    instance: Option<String>,

    /// Only these partitions, separated by commas [default: all]
    #[arg(short, long, value_name = "PARTITIONS", value_delimiter = ',')]
    partition: Vec<PartitionIndex>,

    /// Format for each record; see --help [default: '%v\n']
    #[arg(short, long, conflicts_with = "meta_only")]
    format: Option<Template>,

    /// The columns of -o csv: fields of the value, and @topic, @partition, @offset, @time, @key or @value
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    columns: Vec<Column>,

    /// Print topic, partition, offset, time, key size and value size instead of the contents
    #[arg(long)]
    meta_only: bool,

    /// Print null keys and values as NULL, and their size as -1
    #[arg(short = 'Z', long)]
    null: bool,

    /// Also print the records of open and aborted transactions (`isolation.level=read_uncommitted`)
    #[arg(long, conflicts_with = "read_committed")]
    read_uncommitted: bool,

    /// Print only committed records, which is the default
    #[arg(long, hide = true)]
    read_committed: bool,

    /// Read from replicas in this rack or availability zone, where there are any (`client.rack`)
    #[arg(long, value_name = "RACK")]
    rack: Option<String>,

    /// Read the backup in this bucket, without a broker, and stop at its end; append `/CLUSTER_ID` if it
    /// has several clusters
    #[arg(long, value_name = "URL", conflicts_with_all = ["group", "last", "follow", "rack", "decode"])]
    from: Option<String>,

    #[command(flatten)]
    decode: DecodeArgs,

    #[command(flatten)]
    queue: queue::QueueArgs,

    #[command(flatten)]
    filter: FilterArgs,
}

fn parse_last(text: &str) -> Result<u64, String> {
    match quantity::parse_count(text)? {
        count @ 1..=LAST_MAX => Ok(count),
        _ => Err(format!("between 1 and {} records can be sorted", quantity::count(LAST_MAX))),
    }
}

fn parse_rate(text: &str) -> Result<u64, String> {
    let rate = quantity::parse_count(text)?;
    if rate > 0 {
        Ok(rate)
    } else {
        Err("the rate must be at least 1 record per second".to_owned())
    }
}

/// Limits how fast records are printed.
#[derive(Clone, Copy, Debug)]
struct Pace {
    began: Instant,
    rate: Option<u64>,
}

impl Pace {
    fn new(rate: Option<u64>) -> Self {
        Self { began: Instant::now(), rate }
    }

    /// Waits until `printed` records may have been printed.
    async fn wait(self, printed: u64) {
        let Some(rate) = self.rate else { return };
        #[expect(clippy::cast_precision_loss, reason = "a pace for people")]
        let due = Duration::from_secs_f64(printed as f64 / rate as f64);
        tokio::time::sleep(due.saturating_sub(self.began.elapsed())).await;
    }
}

impl ConsumeArgs {
    fn isolation(&self) -> Isolation {
        if self.read_uncommitted { Isolation::ReadUncommitted } else { Isolation::ReadCommitted }
    }

    fn consumer(&self, client: &Client) -> Consumer {
        let config = ConsumerConfig { isolation: self.isolation(), ..ConsumerConfig::default() };
        client.consumer(config).with_rack(self.rack.as_deref().unwrap_or_default())
    }
}

pub fn run(session: &Session, args: ConsumeArgs) -> Running<'_> {
    Box::pin(consume(session, args))
}

async fn consume(session: &Session, mut args: ConsumeArgs) -> Result<Exit, CliError> {
    let mut range = Range::parse(&args.offset, session::now_ms())?;
    let has_group = args.group.is_some() || args.queue.group.is_some();
    if args.exit_at_end && range.to.is_none() && !has_group || args.last.is_some() {
        range.to = Some(Point::End);
    }
    let mut printer = printer(session, &args)?;
    if let Some(url) = &args.from {
        let outcome = Box::pin(bucket::run(url, &args, range, &mut printer)).await;
        return printer.finish().and(outcome);
    }
    let client = session.client().await?;
    if !args.meta_only {
        let is_for_people = printer.is_terminal() || session.output.format == Format::Csv;
        printer.decode_with(args.decode.decoding(&client, is_for_people));
    }
    if let Some(group) = &args.group {
        return Box::pin(group::run(session, &client, &args, group, range, printer)).await;
    }
    if let Some(group) = &args.queue.group {
        return Box::pin(queue::run(session, &client, &args, group, range, printer)).await;
    }
    let admin = client.admin().with_isolation(args.isolation());
    args.topics = pattern::expand(&admin, &args.topics).await?;
    let ends = if args.follow { Ends::Eventually } else { Ends::Now };
    let may_lack_starts = args.last.is_some() || !starts::counts_from_start(range);
    let mut slices =
        Slices::look_up(&admin, &args.topics, &args.partition, range, ends, may_lack_starts)
            .await?;
    if let Some(count) = args.last {
        let printed =
            last::print(&client, &args, &slices, count, session.timeout, &mut printer).await;
        conclude(printed, &slices)?;
        if !args.follow {
            return Ok(Exit::Success);
        }
        slices.follow();
    }
    let outcome = read(&client, &mut slices, &args, session.timeout, &mut printer).await;
    conclude(printer.finish().and(outcome), &slices)
}

/// Reports what a read has left out, in addition to its own error.
fn conclude<T>(outcome: Result<T, CliError>, slices: &Slices) -> Result<T, CliError> {
    let omitted = slices.omissions.conclude();
    if let (Err(_), Err(omitted)) = (&outcome, &omitted) {
        omitted.report();
    }
    outcome.and_then(|value| omitted.map(|()| value))
}

/// Prints the records of the slices as they come.
async fn read(
    client: &Client,
    slices: &mut Slices,
    args: &ConsumeArgs,
    timeout: Option<Duration>,
    printer: &mut Printer,
) -> Result<Exit, CliError> {
    if slices.is_done() || args.num == Some(0) {
        return Ok(Exit::Success);
    }
    client.check_advertised().await?;
    let mut consumer = assigned(args.consumer(client), slices).await?;
    let has_end = slices.record_count().is_some();
    let is_bounded = has_end || args.num.is_some();
    let mut stall = (has_end && !args.follow).then(|| Stall::new(timeout));
    let pace = Pace::new(args.rate);
    let mut progress = Progress::new(args.num.or_else(|| slices.record_count()));
    let mut stop = Stop::new()?;
    let mut reader_closed = pin!(reader::closed());
    let mut is_silent = printer.is_terminal() && io::stderr().is_terminal();
    loop {
        let polled = tokio::select! {
            polled = async {
                pace.wait(printer.records()).await;
                consumer.poll_batches(POLL_WAIT).await
            } => polled,
            () = &mut reader_closed => return Ok(Exit::Success),
            exit = stop.next() => {
                // A signal is the normal end of following a topic, but interrupts a bounded read.
                return Ok(if is_bounded { exit } else { Exit::Success });
            }
        };
        let batches = match polled {
            Ok(batches) => batches,
            Err(error @ tidemark_client::ConsumeError::Unreachable { .. }) => {
                output::note(format_args!("warning: {error}"));
                continue;
            }
            Err(error) => {
                slices.unknown_starts.recover(&mut consumer, error).await?;
                continue;
            }
        };
        if std::mem::take(&mut is_silent) && batches.is_empty() {
            let partitions = quantity::counted(consumer.assignment().len() as u64, "partition");
            output::note(format_args!("at the end of {partitions}, waiting for new records"));
        }
        for batch in batches {
            slices.unknown_starts.settle(&batch.topic, batch.partition);
            let Some(slice) = slices.slice(&batch.topic, batch.partition) else { continue };
            if slice.is_done() {
                // Pause only when there are records past the range: a pause makes the consumer read
                // the other partitions again.
                consumer.pause(&batch.topic, batch.partition)?;
                continue;
            }
            if printer.print(&batch, slice, args.num).await? == Printed::Enough {
                return Ok(Exit::Success);
            }
        }
        if !is_bounded || args.rate.is_some() {
            printer.settle_columns()?;
        }
        printer.flush()?;
        // Also moves past markers and aborted records, for which no batch is returned.
        slices.advance(|topic, partition| consumer.position(topic, partition));
        if slices.is_done() || printer.reader_has_closed() {
            return Ok(Exit::Success);
        }
        if let Some(stall) = &mut stall {
            stall.check(slices.passed(), slices.open())?;
        }
        if !printer.is_terminal() {
            let position = if args.num.is_some() { printer.records() } else { slices.passed() };
            progress.update(position, printer.records(), printer.bytes());
        }
    }
}

fn printer(session: &Session, args: &ConsumeArgs) -> Result<Printer, CliError> {
    let template = |text: &str| text.parse::<Template>().expect("the format is a constant");
    let chosen = (!args.columns.is_empty()).then(|| Columns::new(args.columns.clone()));
    if chosen.is_some() && session.output.format != Format::Csv {
        return Err(CliError::usage("--columns needs -o csv"));
    }
    let style = match (session.output.format, &args.format) {
        (Format::Json | Format::Csv, Some(_)) => {
            return Err(CliError::usage("-f and -o cannot be used together: choose one format"));
        }
        (Format::Csv, None) if args.meta_only => {
            return Err(CliError::usage("--meta-only cannot be printed as CSV").with_hint(
                "use --columns @topic,@partition,@offset,@time, or -f '%t,%p,%o,%d,%K,%V\\n'",
            ));
        }
        (Format::Csv, None) => print::Style::Csv(Rows::new(session.output.headers, chosen).into()),
        (Format::Json, None) if args.meta_only => print::Style::JsonMetadata,
        (Format::Json, None) => print::Style::Json,
        (Format::Table | Format::Wide, Some(template)) => print::Style::Template(template.clone()),
        (Format::Table | Format::Wide, None) if args.meta_only => {
            print::Style::Template(template(METADATA))
        }
        (Format::Table | Format::Wide, None) => print::Style::Template(template(VALUES)),
        (Format::Yaml | Format::Name, _) => {
            return Err(CliError::usage("records cannot be printed as YAML or as names")
                .with_hint("use -o json for JSON lines, -o csv, or -f for any other format"));
        }
    };
    Ok(Printer::new(style, Filter::new(&args.filter)?, args.null))
}

async fn assigned(mut consumer: Consumer, slices: &Slices) -> Result<Consumer, CliError> {
    let partitions = slices
        .open()
        .map(|(topic, partition, offset)| (topic, partition, Position::Offset(offset)));
    consumer.assign(partitions).await?;
    Ok(consumer)
}
