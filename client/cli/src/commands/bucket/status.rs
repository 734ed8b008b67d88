//! `tidemark bucket status`: the recovery point of a running cluster.

use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use tidemark_protocol::TimestampMs;

use crate::{
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Tone},
        progress, quantity,
    },
    session::{self, Session},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const SYNC_TIMEOUT: Duration = Duration::from_mins(10);

/// Show the recovery point: up to when the bucket has everything
///
/// Also shows the consistent cut, which `cluster restore` gives, and the result of the continuous
/// verification. Exits with 6 if copying fails, or if objects are missing or corrupt.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark bucket status
  tidemark bucket status --sync --timeout 1m")]
pub(crate) struct StatusArgs {
    /// Copy everything now, check that all objects exist, take a consistent cut, and wait for that: --timeout, or 10 minutes
    #[arg(long)]
    sync: bool,
}

#[derive(Serialize)]
struct Status {
    url: String,
    /// `None` while some partitions are unprotected.
    recovery_point_ms: Option<TimestampMs>,
    lag_ms: i64,
    target_lag_ms: i64,
    partitions: u64,
    unprotected: u64,
    size_bytes: u64,
    problems: Vec<String>,
    /// The same as the next two.
    cut_ms: Option<TimestampMs>,
    cut_lag_ms: Option<i64>,
    /// A consistent restore has everything up to this time.
    consistent_cut_ms: Option<TimestampMs>,
    consistent_cut_lag_ms: Option<i64>,
    /// Every object was uploaded or read back within this time.
    verified_age_ms: Option<i64>,
    damaged_objects: u64,
    warnings: Vec<String>,
}

impl Status {
    fn is_degraded(&self) -> bool {
        !self.problems.is_empty() || self.damaged_objects > 0
    }

    fn verification(&self) -> String {
        let age = self.verified_age_ms.map(|ms| {
            let age = quantity::duration(span(ms));
            format!("every object was uploaded or read back within the last {age}")
        });
        match (self.damaged_objects, age) {
            (0, None) => "unknown".to_owned(),
            (0, Some(age)) => format!("no damage found; {age}"),
            (count, age) => {
                let age = age.map_or(String::new(), |age| format!("; {age}"));
                format!("{} missing or corrupt{age}", quantity::counted(count, "object"))
            }
        }
    }
}

fn span(ms: i64) -> Duration {
    Duration::from_millis(ms.unsigned_abs())
}

impl Report for Status {
    const SCHEMA: &'static str = "tidemark/bucket.status/1";

    fn page(&self, page: &mut Page) {
        let lag = quantity::duration(span(self.lag_ms));
        let point = match self.recovery_point_ms {
            Some(ms) => format!("{} ({lag} ago)", quantity::timestamp(ms)),
            None => format!("unknown for {}", quantity::counted(self.unprotected, "partition")),
        };
        let time = |ms: Option<TimestampMs>, lag_ms| {
            ms.zip(lag_ms).map_or("unknown".to_owned(), |(ms, lag_ms)| {
                format!("{} ({} ago)", quantity::timestamp(ms), quantity::duration(span(lag_ms)))
            })
        };
        page.title(&format!("Backup in {}", self.url));
        page.fields(&[
            ("recovery point", point),
            ("bucket_lag", quantity::period(span(self.target_lag_ms))),
            ("partitions", quantity::count(self.partitions)),
            ("size", quantity::bytes(self.size_bytes)),
            ("consistent cut", time(self.consistent_cut_ms, self.consistent_cut_lag_ms)),
            ("verification", self.verification()),
        ]);
        self.problems.iter().for_each(|problem| page.line(&format!("  {problem}"), Tone::Bad));
        self.warnings.iter().for_each(|it| page.line(&format!("  warning: {it}"), Tone::Plain));
    }

    fn names(&self) -> Vec<String> {
        vec![self.url.clone()]
    }
}

pub(super) async fn run(session: &Session, args: &StatusArgs) -> Result<Exit, CliError> {
    let (admin, waiting) = (session.admin().await?, progress::Status::new());
    let (began_ms, began) = (session::now_ms(), Instant::now());
    let deadline = began + session.timeout.unwrap_or(SYNC_TIMEOUT);
    let millis = |span: Duration| i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
    loop {
        let asked_ms = session::now_ms();
        let backup = if args.sync {
            admin.sync_backup(began).await?
        } else {
            admin.describe_backup(false).await?
        };
        let Some(url) = backup.url else {
            let problems = backup.problems.iter().fold(String::new(), |all, it| all + "; " + it);
            return Err(CliError::error(format!("the cluster has no bucket{problems}"))
                .with_hint("start all nodes with `bucket_url`, such as s3://BUCKET/PREFIX"));
        };
        let (lag_ms, cut_lag_ms) = (millis(backup.lag), backup.consistent_lag.map(millis));
        let cut_ms = cut_lag_ms.map(|lag_ms| asked_ms.saturating_sub(lag_ms));
        let status = Status {
            url,
            recovery_point_ms: (backup.unprotected == 0).then(|| asked_ms.saturating_sub(lag_ms)),
            lag_ms,
            target_lag_ms: millis(backup.target_lag),
            partitions: backup.partitions,
            unprotected: backup.unprotected,
            size_bytes: backup.size_bytes,
            problems: backup.problems,
            cut_ms,
            cut_lag_ms,
            consistent_cut_ms: cut_ms,
            consistent_cut_lag_ms: cut_lag_ms,
            verified_age_ms: backup.verified_age.map(millis),
            damaged_objects: backup.damaged_objects,
            warnings: backup.warnings,
        };
        let is_synced = status.recovery_point_ms >= Some(began_ms) && !status.is_degraded();
        if !args.sync || is_synced || Instant::now() >= deadline {
            drop(waiting);
            session.output.print(&status)?;
            return match (status.is_degraded(), args.sync && !is_synced) {
                (true, _) => Ok(Exit::Degraded),
                (false, false) => Ok(Exit::Success),
                (false, true) => {
                    Err(CliError::new(Exit::Timeout, "the bucket has not caught up yet").with_hint(
                        "an open transaction or a partition without a leader can hold it back; see \
                         `tidemark txn list` and `tidemark cluster health`",
                    ))
                }
            };
        }
        let behind = quantity::duration(backup.lag);
        waiting
            .show(status.problems.first().cloned().unwrap_or(format!("copying: {behind} behind")));
        // Polls, because no event tells when the bucket has caught up.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
