//! `tidemark group lag`: a group's lag in records, bytes and time, and its trend.

use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_formats::lag_causes::{self, Cause};
use tidemark_protocol::{
    Offset, PartitionIndex,
    messages::{DescribeGroupResponse, GroupLag, GroupState, STREAMS},
};

use super::or_dash;
use crate::{
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Rows, Tone},
        progress::Status,
        quantity,
    },
    names::Names,
    session::Session,
    watch::{self, WatchArgs},
};

/// Interval between checks with `--wait`.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Show a consumer group's lag
///
/// AGE: age of the oldest unconsumed record. EMPTY IN: time until the group catches up at its
/// current rate. DELETED IN: time until retention may delete unconsumed records. LOST: records
/// deleted before the group consumed them.
///
/// It names the causes that the brokers know: an open transaction, a quota, no member, no recent commit,
/// and a subscription to a missing topic.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark group lag billing
  tidemark group lag billing --wait 5m
  tidemark group lag billing --watch
  tidemark group lag billing -o json")]
pub(crate) struct LagArgs {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    group: String,

    /// Wait up to this long for the lag to reach zero; exits with 5 on timeout
    #[arg(long, value_name = "DURATION", value_parser = quantity::parse_duration)]
    wait: Option<Duration>,

    #[command(flatten)]
    watch: WatchArgs,
}

/// A group's lag, in total and per partition.
#[derive(Serialize)]
pub(super) struct Lag {
    group: String,
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// Age of the oldest unread record.
    pub(super) age_ms: u64,
    /// Records that were deleted before they were read.
    pub(super) lost_records: u64,
    pub(super) partitions: Vec<PartitionLag>,
    causes: Vec<Cause>,
    #[serde(skip)]
    measured: Vec<GroupLag>,
}

#[derive(Serialize)]
pub(super) struct PartitionLag {
    topic: String,
    partition: PartitionIndex,
    /// `null`: no offset is committed; the lag counts from the log start.
    committed: Option<Offset>,
    end: Option<Offset>,
    records: Option<u64>,
    bytes: Option<u64>,
    age_ms: Option<u64>,
    /// Until the group has caught up, at its current rate; `null` if the lag does not shrink or the
    /// rate is not known.
    empty_in_ms: Option<u64>,
    /// Until retention may delete unread records; `null`: never.
    deleted_in_ms: Option<u64>,
    lost_records: Option<u64>,
    member: Option<String>,
    /// Why the lag is not known.
    error: Option<String>,
}

impl Report for Lag {
    const SCHEMA: &'static str = "tidemark/group.lag/1";

    fn rows_field(&self) -> Option<&'static str> {
        Some("partitions")
    }

    fn page(&self, page: &mut Page) {
        if page.has_headers() {
            let tone = if self.lost_records > 0 { Tone::Bad } else { Tone::Plain };
            page.line(&format!("{} is behind by {}", self.group, self.summary()), tone);
            self.explain(page);
        }
        page.table(&self.rows());
    }

    fn names(&self) -> Vec<String> {
        vec![self.group.clone()]
    }
}

impl Lag {
    /// Fetches the group's lag.
    pub(super) async fn of(admin: &Admin, group: &str) -> Result<Self, CliError> {
        let lags = admin.group_lag(group).await?;
        let names = Names::of(admin, lags.iter().map(|lag| &lag.partition)).await?;
        let mut lag = Self {
            group: group.to_owned(),
            records: 0,
            bytes: 0,
            age_ms: 0,
            lost_records: 0,
            partitions: Vec::with_capacity(lags.len()),
            causes: Vec::new(),
            measured: lags.clone(),
        };
        for one in lags {
            if let Ok(known) = &one.lag {
                lag.records += known.records;
                lag.bytes += known.bytes;
                lag.age_ms = lag.age_ms.max(known.age_ms);
                lag.lost_records += known.lost_records;
            }
            lag.partitions.push(partition(one, &names));
        }
        let place = |lag: &PartitionLag| (lag.topic.clone(), lag.partition);
        lag.partitions.sort_by_key(place);
        Ok(lag)
    }

    pub(super) async fn with_causes(
        mut self,
        admin: &Admin,
        group: &DescribeGroupResponse,
    ) -> Self {
        self.causes = lag_causes::find(admin, group, &self.measured).await;
        self
    }

    /// Like [`Self::with_causes`]. The lag is reported even if the group cannot be described any more.
    async fn explained(self, admin: &Admin) -> Self {
        match admin.describe_group(&self.group).await {
            Ok(group) => self.with_causes(admin, &group).await,
            Err(_) => self,
        }
    }

    pub(super) fn explain(&self, page: &mut Page) {
        for Cause { text, help, .. } in &self.causes {
            page.line(&format!("why: {text}; {help}"), Tone::Bad);
        }
    }

    /// Whether the lag of every partition is known.
    fn is_complete(&self) -> bool {
        self.partitions.iter().all(|one| one.error.is_none())
    }

    /// Records, bytes and time that the group is behind.
    pub(super) fn summary(&self) -> String {
        let behind = format!(
            "{}{}, {}, {}",
            if self.is_complete() { "" } else { "at least " },
            quantity::counted(self.records, "record"),
            quantity::bytes(self.bytes),
            span(Some(self.age_ms)),
        );
        match self.lost_records {
            0 => behind,
            lost => format!(
                "{behind}; {} deleted before consumption",
                quantity::counted(lost, "record")
            ),
        }
    }

    pub(super) fn rows(&self) -> Rows {
        let mut rows = Rows::new(&[
            "TOPIC",
            ">PARTITION",
            "??>COMMITTED",
            "?>END",
            ">LAG",
            "???>BYTES",
            ">AGE",
            ">EMPTY IN",
            "?>DELETED IN",
            ">LOST",
            "MEMBER",
        ]);
        for one in &self.partitions {
            let member = one.error.as_ref().or(one.member.as_ref());
            let tone = if one.error.is_some() || one.lost_records.is_some_and(|lost| lost > 0) {
                Tone::Bad
            } else {
                Tone::Plain
            };
            rows.push_toned(
                vec![
                    one.topic.clone(),
                    one.partition.to_string(),
                    or_dash(one.committed),
                    or_dash(one.end),
                    or_dash(one.records.map(quantity::count)),
                    or_dash(one.bytes.map(quantity::bytes)),
                    span(one.age_ms),
                    span(one.empty_in_ms),
                    span(one.deleted_in_ms),
                    or_dash(one.lost_records.map(quantity::count)),
                    or_dash(member),
                ],
                tone,
            );
        }
        rows
    }
}

fn partition(one: GroupLag, names: &Names) -> PartitionLag {
    let (lag, error) = match one.lag {
        Ok(lag) => (Some(lag), None),
        Err(failure) => (None, Some(failure.to_string())),
    };
    PartitionLag {
        topic: names.get(one.partition),
        partition: one.partition.partition,
        committed: one.committed,
        end: lag.map(|lag| lag.high_watermark),
        records: lag.map(|lag| lag.records),
        bytes: lag.map(|lag| lag.bytes),
        age_ms: lag.map(|lag| lag.age_ms),
        empty_in_ms: one.drained_in_ms,
        deleted_in_ms: lag.and_then(|lag| lag.deleted_in_ms),
        lost_records: lag.map(|lag| lag.lost_records),
        member: one.member,
        error,
    }
}

pub(super) fn span(ms: Option<u64>) -> String {
    or_dash(ms.map(|ms| quantity::duration(Duration::from_millis(ms))))
}

/// Whether it is a Streams group whose members may not have all tasks. The lag omits a partition that has
/// neither a member nor a committed offset.
async fn lacks_tasks(admin: &Admin, group: &str) -> Result<bool, CliError> {
    let group = admin.describe_group(group).await?;
    let is_at_rest = matches!(group.state, GroupState::Stable | GroupState::Empty);
    Ok(super::protocol(group.is_classic, group.protocol.as_deref()) == STREAMS && !is_at_rest)
}

pub(super) async fn run(session: &Session, args: &LagArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    if let Some(interval) = args.watch.interval() {
        let measure = || async { Ok(Lag::of(&admin, &args.group).await?.explained(&admin).await) };
        return watch::repeat(session, interval, measure).await;
    }
    let deadline = args.wait.map(|wait| Instant::now() + wait);
    let status = Status::new();
    loop {
        // The state may change while the lag is measured, so it is checked before and after.
        let lacked_tasks = deadline.is_some() && lacks_tasks(&admin, &args.group).await?;
        let lag = Lag::of(&admin, &args.group).await?;
        let may_be_more = lacked_tasks
            || (deadline.is_some() && lag.records == 0 && lacks_tasks(&admin, &args.group).await?);
        let complete = lag.is_complete();
        let is_read = complete && lag.records == 0 && !may_be_more;
        if !is_read && deadline.is_some_and(|deadline| Instant::now() < deadline) {
            status.show(format!("{} is behind by {}", args.group, lag.summary()));
            // Polls, because no event tells when the group has caught up.
            tokio::time::sleep(CHECK_INTERVAL).await;
            continue;
        }
        drop(status);
        session.output.print(&lag.explained(&admin).await)?;
        if may_be_more {
            output::note(format_args!(
                "the lag may be higher, because the group has not assigned all its tasks; see \
                 `tidemark group describe`"
            ));
        }
        return Ok(match (complete, deadline) {
            (false, _) => Exit::Partial,
            (true, Some(_)) if !is_read => Exit::Timeout,
            (true, _) => Exit::Success,
        });
    }
}
