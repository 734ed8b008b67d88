//! `tidemark group list`: one line for each group.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use tidemark_client::{Admin, GroupList};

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
    let (mut list, summaries) = if with_lag {
        admin.summarize_groups(None).await?
    } else {
        (admin.list_groups().await?, BTreeMap::new())
    };
    let groups = std::mem::take(&mut list.groups).into_iter().map(|group| {
        let summary = summaries.get(&group.group);
        let protocol =
            super::protocol(group.is_classic, summary.and_then(|it| it.protocol.as_deref()));
        let known = summary.filter(|it| !it.is_partial);
        ListedGroup {
            lag_records: known.map(|it| it.records),
            lag_ms: known.map(|it| it.age_ms),
            name: group.group,
            state: super::state(group.state, protocol, group.members > 0),
            members: group.members,
            protocol,
        }
    });
    let groups = groups.collect();
    let complete = list.unavailable.is_empty() && list.unreachable.is_empty();
    Ok((Groups { groups, complete }, list))
}
