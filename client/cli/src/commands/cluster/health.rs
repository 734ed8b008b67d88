//! `tidemark cluster health`: report whether the cluster is healthy, and list any problems.

use std::time::{Duration, Instant};

use clap::Args;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::{MetadataResponse, Verdict};

use crate::{
    commands::topic,
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Tone},
        quantity,
    },
    session::Session,
};

/// Interval between checks with `--wait`.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Topics that `--deep` describes at the same time.
const TOPICS_IN_FLIGHT: usize = 16;

/// Check cluster health and list any problems
///
/// Exits with 0 if the cluster is healthy, and with 6 if it is degraded or a node gives no evidence,
/// which makes the verdict unknown. It is degraded if a broker is fenced, not ready or cut off from
/// another, a disk is full, stalled or has failed, a partition is offline, under-replicated or does not
/// commit, a coordinator does not load, a replica has damage that is not repaired yet, a controller is
/// unreachable, or the backup fails, is damaged or is far behind. Reassignments, draining brokers and a
/// wrong clock are listed but do not count as problems.
///
/// In a rolling upgrade or restart, run this with --wait before you stop the next broker.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark cluster health
  tidemark cluster health --wait 30s
  tidemark cluster health --deep -o json")]
pub(crate) struct HealthArgs {
    /// Wait up to this long for the cluster to become healthy; also waits for a broker to start
    #[arg(long, value_name = "DURATION", value_parser = quantity::parse_duration)]
    wait: Option<Duration>,

    /// Also describe every partition's log, and name each one that is damaged
    #[arg(long)]
    deep: bool,
}

#[derive(Debug, Serialize)]
struct Health {
    healthy: bool,
    verdict: &'static str,
    problems: Vec<String>,
    /// Moves, drains and advice: no problems.
    notes: Vec<String>,
    brokers: usize,
    topics: usize,
    partitions: usize,
}

impl Report for Health {
    const SCHEMA: &'static str = "tidemark/cluster.health/1";

    fn page(&self, page: &mut Page) {
        page.line(self.verdict, if self.healthy { Tone::Good } else { Tone::Bad });
        for problem in &self.problems {
            page.line(&format!("  {problem}"), Tone::Bad);
        }
        for note in &self.notes {
            page.line(&format!("  {note}"), Tone::Plain);
        }
        page.fields(&[
            ("brokers", self.brokers.to_string()),
            ("topics", quantity::count(self.topics as u64)),
            ("partitions", quantity::count(self.partitions as u64)),
        ]);
    }

    fn names(&self) -> Vec<String> {
        vec![self.verdict.to_owned()]
    }
}

pub(super) async fn run(session: &Session, args: &HealthArgs) -> Result<Exit, CliError> {
    let deadline = args.wait.map(|wait| Instant::now() + wait);
    loop {
        let outcome = check(session, args.deep).await;
        let well = matches!(&outcome, Ok(health) if health.healthy);
        let waiting = deadline.is_some_and(|deadline| Instant::now() < deadline);
        let hopeless = matches!(&outcome, Err(error) if error.exit == Exit::Usage);
        if well || hopeless || !waiting {
            let health = outcome?;
            session.output.print(&health)?;
            return Ok(if well { Exit::Success } else { Exit::Degraded });
        }
        // Polls, because no event tells when the cluster changes.
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn check(session: &Session, deep: bool) -> Result<Health, CliError> {
    let admin = session.admin().await?;
    let mut health = admin.health().await?;
    if deep {
        let metadata = admin.metadata(None).await?;
        for problem in log_problems(&admin, &metadata).await {
            health.verdict = Verdict::Bad;
            health.problems.push(problem);
        }
    }
    Ok(Health {
        healthy: health.verdict == Verdict::Good,
        verdict: health.verdict.name(),
        problems: health.problems,
        notes: health.notes,
        brokers: health.brokers,
        topics: health.topics,
        partitions: health.partitions,
    })
}

async fn log_problems(admin: &Admin, metadata: &MetadataResponse) -> Vec<String> {
    let found: Vec<Vec<String>> = stream::iter(&metadata.topics)
        .map(|it| topic::troubles(admin, it))
        .buffered(TOPICS_IN_FLIGHT)
        .collect()
        .await;
    found.concat()
}
