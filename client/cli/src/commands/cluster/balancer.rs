//! `tidemark cluster balancer`: switch continuous balancing on and off, and show what it does.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tidemark_protocol::{
    ErrorCode,
    messages::{BalancerRequest, BalancerResponse},
    quantity::millis,
};

use crate::{
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Rows, Tone},
        quantity,
    },
    session::Session,
};

/// The finished moves that are shown without `--all`.
const RECENT_MOVES: usize = 20;

/// Show or configure continuous balancing
///
/// The balancer evens out disk use and traffic, fills new brokers and relieves nearly full ones, with
/// throttled moves. It is off by default, and pauses while the cluster is unhealthy or restarting.
/// Without options, this shows its state and why it made each recent move.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark partition balance --dry-run
  tidemark cluster balancer --on --exclude 'payments-*'
  tidemark cluster balancer
  tidemark cluster balancer --off")]
pub(crate) struct BalancerArgs {
    /// Switch it on
    #[arg(long, conflicts_with = "off")]
    on: bool,

    /// Switch it off; running moves complete, unless `tidemark partition move --cancel` ends them
    #[arg(long)]
    off: bool,

    /// Most replicas that it copies at a time [initially: 10]
    #[arg(long, value_name = "COUNT")]
    max_moves: Option<u32>,

    /// Time between two rounds; it waits for ten after a node has started [initially: 30s]
    #[arg(long, value_name = "DURATION", value_parser = quantity::parse_duration)]
    interval: Option<Duration>,

    /// Topics that it never moves, where * matches anything; replaces the list, and '' empties it
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
    exclude: Option<Vec<String>>,

    /// Show the moves of the last 24 hours, up to 1,000
    #[arg(short, long)]
    all: bool,
}

#[derive(Serialize)]
struct Described {
    #[serde(flatten)]
    balancer: BalancerResponse,
}

impl Described {
    fn broker_rows(&self) -> Rows {
        let mut rows = Rows::new(&[
            "BROKER",
            ">REPLICAS",
            ">LEADERS",
            ">LOGS",
            ">OF MEAN",
            ">DISK FULL",
            ">TRAFFIC",
            ">OF MEAN",
        ]);
        for it in &self.balancer.brokers {
            rows.push(vec![
                it.broker.to_string(),
                it.replicas.to_string(),
                it.leaders.to_string(),
                quantity::bytes(it.log_bytes),
                format!("{}%", it.disk_percent),
                format!("{}%", it.full_percent),
                format!("{}/s", quantity::bytes(it.traffic_rate)),
                format!("{}%", it.traffic_percent),
            ]);
        }
        rows
    }

    fn move_rows(&self) -> Rows {
        let mut rows =
            Rows::new(&["BEGUN", "PARTITION", "KIND", "FROM", "TO", ">SIZE", "STATUS", "REASON"]);
        for it in &self.balancer.moves {
            rows.push(vec![
                quantity::timestamp(it.time_ms),
                format!("{}/{}", it.topic, it.partition),
                it.kind.clone(),
                it.from.to_string(),
                it.to.to_string(),
                quantity::bytes(it.bytes),
                it.status.clone(),
                it.reason.clone(),
            ]);
        }
        rows
    }
}

impl Report for Described {
    const SCHEMA: &'static str = "tidemark/cluster.balancer/1";

    fn page(&self, page: &mut Page) {
        let it = &self.balancer;
        page.line(&format!("The balancer is {}: {}.", it.state, it.detail), Tone::Plain);
        let excluded = if it.exclude.is_empty() { "-".to_owned() } else { it.exclude.join(",") };
        page.fields(&[
            ("max moves", it.moves_max.to_string()),
            ("interval", quantity::period(Duration::from_millis(it.interval_ms))),
            ("excluded", excluded),
        ]);
        if !it.brokers.is_empty() {
            page.title("Brokers, after the running moves");
            page.table(&self.broker_rows());
        }
        if !it.moves.is_empty() {
            page.title("Recent moves");
            page.table(&self.move_rows());
        }
        for warning in &it.warnings {
            page.line(&format!("warning: {warning}"), Tone::Bad);
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.balancer.state.clone()]
    }
}

pub(super) async fn run(session: &Session, args: BalancerArgs) -> Result<Exit, CliError> {
    let mut changes = BalancerRequest::default();
    changes.enabled = (args.on || args.off).then_some(args.on);
    (changes.moves_max, changes.interval_ms) = (args.max_moves, args.interval.map(millis));
    changes.exclude = args.exclude.map(|all| all.into_iter().filter(|it| !it.is_empty()).collect());
    let admin = session.admin().await?;
    let outcome = if changes == BalancerRequest::default() {
        admin.balancer().await
    } else {
        admin.configure_balancer(changes).await
    };
    let mut balancer = outcome.map_err(|error| match error.code() {
        // The usual hint is about a topic's settings.
        Some(ErrorCode::InvalidConfig) => {
            CliError::from(error).with_hint("see `tidemark cluster balancer --help`")
        }
        _ => error.into(),
    })?;
    let mut count = 0;
    balancer.moves.retain(|it| {
        count += 1;
        args.all || count <= RECENT_MOVES || it.status == "moving"
    });
    session.output.print(&Described { balancer })?;
    Ok(Exit::Success)
}
