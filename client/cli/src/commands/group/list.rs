//! `tidemark group list`: one line for each group.

use clap::Args;
use futures_util::StreamExt as _;
use serde::Serialize;
use tidemark_client::{Admin, GroupList};
use tidemark_protocol::messages::PartitionLag;

use super::{lag::span, or_dash};
use crate::{
    exit::{CliError, Exit},
    format::{
        output::{self, Format, Page, Report, Rows, Tone},
        quantity,
    },
    session::Session,
    watch::{self, WatchArgs},
};

/// Groups whose lag is asked for at the same time.
const LAGS_AT_ONCE: usize = 16;

/// List consumer groups and share groups, and their lag
///
/// AGE: age of the oldest unconsumed record.
#[derive(Debug, Args)]
#[command(
    visible_alias = "ls",
    after_help = "\
Examples:
  tidemark group list
  tidemark group list --watch
  tidemark group list -o name"
)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    watch: WatchArgs,
}

#[derive(Serialize)]
struct Groups {
    groups: Vec<ListedGroup>,
    /// Whether every coordinator has listed its groups.
    complete: bool,
}

#[derive(Serialize)]
struct ListedGroup {
    name: String,
    state: &'static str,
    members: u32,
    protocol: &'static str,
    /// Unread records; `null` if that is not known.
    lag_records: Option<u64>,
    /// Age of the oldest unread record.
    lag_ms: Option<u64>,
}

impl Report for Groups {
    const SCHEMA: &'static str = "tidemark/group.list/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&["GROUP", "STATE", ">MEMBERS", "?PROTOCOL", ">LAG", ">AGE"]);
        for group in &self.groups {
            let tone = if group.state == "stable" { Tone::Good } else { Tone::Plain };
            rows.push_toned(
                vec![
                    group.name.clone(),
                    group.state.to_owned(),
                    group.members.to_string(),
                    group.protocol.to_owned(),
                    or_dash(group.lag_records.map(quantity::count)),
                    span(group.lag_ms),
                ],
                tone,
            );
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.groups.iter().map(|group| group.name.clone()).collect()
    }
}

pub(super) async fn run(session: &Session, args: &ListArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    // Names are listed without asking for anything else.
    let with_lag = session.output.format != Format::Name;
    if let Some(interval) = args.watch.interval() {
        let fetch = async || Ok(fetch(&admin, with_lag).await?.0);
        return watch::repeat(session, interval, fetch).await;
    }
    let (groups, list) = fetch(&admin, with_lag).await?;
    session.output.print(&groups)?;
    let unavailable = list.unavailable.iter().map(|one| (one.partition.partition, &one.failure));
    output::report_missing("groups", "__groups", unavailable, &list.unreachable);
    Ok(if groups.complete { Exit::Success } else { Exit::Partial })
}

async fn fetch(admin: &Admin, with_lag: bool) -> Result<(Groups, GroupList), CliError> {
    let mut list = admin.list_groups().await?;
    let groups = std::mem::take(&mut list.groups).into_iter().map(async |group| {
        let lags = if with_lag { admin.group_lag(&group.group).await.ok() } else { None };
        let known: Option<Vec<_>> =
            lags.and_then(|lags| lags.into_iter().map(|it| it.lag.ok()).collect());
        let age = |lags: &Vec<PartitionLag>| lags.iter().map(|it| it.age_ms).max().unwrap_or(0);
        // A listing does not tell share groups and Streams groups from consumer groups.
        let is_unsure = with_lag && !group.is_classic;
        let described =
            if is_unsure { admin.describe_group(&group.group).await.ok() } else { None };
        let listed = if group.is_classic { "classic" } else { "consumer" };
        let protocol = described.as_ref().map_or(listed, super::protocol);
        ListedGroup {
            lag_records: known.as_ref().map(|lags| lags.iter().map(|it| it.records).sum()),
            lag_ms: known.as_ref().map(age),
            name: group.group,
            state: super::state(group.state, protocol),
            members: group.members,
            protocol,
        }
    });
    let groups = futures_util::stream::iter(groups).buffered(LAGS_AT_ONCE).collect().await;
    let complete = list.unavailable.is_empty() && list.unreachable.is_empty();
    Ok((Groups { groups, complete }, list))
}
