//! `tidemark group describe`: a group's members, partitions, lag, and members that have left.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{
    TimestampMs, TopicPartition,
    messages::{
        DescribeGroupResponse, MemberDescription, MemberRemoval, MemberState, RemovalReason,
        STREAMS,
    },
    queue::SHARE,
};

use super::{lag::Lag, queue::Queue};
use crate::{
    exit::{CliError, Exit},
    format::{
        output::{self, Format, Page, Report, Rows, Tone},
        quantity,
    },
    names::Names,
    session::{self, Session},
};

/// Describe a group: members, partitions, lag, and the causes of recent rebalances
///
/// For a share group it shows the records by state, why delivery has stopped, and the settings.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark group describe billing
  tidemark group describe billing -o json")]
pub(crate) struct DescribeArgs {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    group: String,
}

#[derive(Serialize)]
struct Described {
    name: String,
    state: &'static str,
    protocol: &'static str,
    epoch: i32,
    coordinator: u32,
    members: Vec<Member>,
    removals: Vec<Removal>,
    lag: Lag,
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<Queue>,
    /// Why a Streams group is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

#[derive(Serialize)]
struct Member {
    id: String,
    instance: Option<String>,
    client_id: String,
    host: String,
    epoch: i32,
    state: &'static str,
    /// Number of partitions assigned to it.
    count: usize,
    assigned: Vec<String>,
    /// Partitions that it has to give up and may still be reading.
    revoking: Vec<String>,
    /// Until the member is removed, unless it sends a heartbeat.
    session_left_ms: Option<u64>,
    /// Only for a Streams group.
    #[serde(skip_serializing_if = "Option::is_none")]
    tasks: Option<Tasks>,
}

#[derive(Serialize)]
struct Tasks {
    active: Vec<String>,
    standby: Vec<String>,
}

#[derive(Serialize)]
struct Removal {
    id: String,
    client_id: String,
    host: String,
    /// As scripts know it; tables show `why`.
    reason: &'static str,
    at_ms: TimestampMs,
    #[serde(skip)]
    why: &'static str,
}

impl Report for Described {
    const SCHEMA: &'static str = "tidemark/group.describe/1";

    fn page(&self, page: &mut Page) {
        page.title(&format!("Group {}", self.name));
        page.fields(&[
            ("state", self.state.to_owned()),
            ("members", self.members.len().to_string()),
            ("coordinator", format!("broker {}", self.coordinator)),
            ("protocol", self.protocol.to_owned()),
            ("epoch", self.epoch.to_string()),
            ("lag", self.lag.summary()),
        ]);
        self.lag.explain(page);
        if !self.members.is_empty() {
            page.title("Members");
            let mut rows =
                Rows::new(&["MEMBER", "??CLIENT", "?HOST", "STATE", "?>PARTITIONS", "ASSIGNED"]);
            for member in &self.members {
                rows.push(vec![
                    member.instance.clone().unwrap_or_else(|| member.id.clone()),
                    member.client_id.clone(),
                    member.host.clone(),
                    // Scripts know the JSON value "giving up".
                    if member.state == "giving up" { "revoking" } else { member.state }.to_owned(),
                    member.count.to_string(),
                    member.assigned.join(" "),
                ]);
            }
            page.table(&rows);
        }
        if self.members.iter().any(|member| member.tasks.is_some()) {
            page.title("Tasks");
            let mut rows = Rows::new(&["MEMBER", "ACTIVE", "STANDBY"]);
            let list =
                |tasks: &[String]| super::or_dash((!tasks.is_empty()).then(|| tasks.join(",")));
            for member in &self.members {
                let Some(Tasks { active, standby }) = &member.tasks else { continue };
                let name = member.instance.as_ref().unwrap_or(&member.id);
                rows.push(vec![name.clone(), list(active), list(standby)]);
            }
            page.table(&rows);
        }
        if let Some(queue) = &self.queue {
            queue.page(page);
        } else if !self.lag.partitions.is_empty() {
            page.title("Partitions");
            page.table(&self.lag.rows());
        }
        if !self.removals.is_empty() {
            page.title("Former members");
            let now_ms = session::now_ms();
            let mut rows = Rows::new(&["MEMBER", "??CLIENT", "?HOST", "WHY", "WHEN"]);
            for removal in &self.removals {
                let tone = if removal.reason == "left" { Tone::Plain } else { Tone::Bad };
                rows.push_toned(
                    vec![
                        removal.id.clone(),
                        removal.client_id.clone(),
                        removal.host.clone(),
                        removal.why.to_owned(),
                        quantity::ago(removal.at_ms, now_ms),
                    ],
                    tone,
                );
            }
            page.table(&rows);
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.name.clone()]
    }
}

pub(super) async fn run(session: &Session, args: &DescribeArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let group = match admin.describe_group(&args.group).await.map_err(CliError::from) {
        Err(error) if error.exit == Exit::NotFound => {
            return Err(with_settings(&admin, &args.group, error).await);
        }
        group => group?,
    };
    let partitions =
        group.members.iter().flat_map(|member| member.assigned.iter().chain(&member.revoking));
    let names = Names::of(&admin, partitions).await?;
    let lag = Lag::of(&admin, &args.group).await?.with_causes(&admin, &group).await;
    let mut described = described(group, &names, lag);
    if described.protocol == SHARE {
        let with_defaults = session.output.format == Format::Wide;
        described.queue = Some(Queue::of(&admin, &args.group, with_defaults).await?);
    }
    if described.protocol == STREAMS {
        add_tasks(&admin, &mut described).await?;
    }
    session.output.print(&described)?;
    if described.state == super::NOT_READY {
        let why = described.problem.as_deref().unwrap_or("see the application's log");
        output::note(format_args!(
            "the group gets no tasks until its topics exist and have matching partition counts: {why}"
        ));
    }
    Ok(Exit::Success)
}

async fn add_tasks(admin: &Admin, described: &mut Described) -> Result<(), CliError> {
    let found = admin.describe_tasks(&described.name).await?;
    described.problem = found.problem;
    let mut tasks: BTreeMap<_, _> = found
        .members
        .into_iter()
        .map(|it| (it.member, Tasks { active: it.active, standby: it.standby }))
        .collect();
    for member in &mut described.members {
        member.tasks = tasks.remove(&member.id);
    }
    Ok(())
}

/// A share group has its settings before its first worker creates it.
async fn with_settings(admin: &Admin, group: &str, error: CliError) -> CliError {
    let given = admin.visible_queue_settings(group).await.map_or_default(|it| it.given);
    if given.is_empty() {
        return error;
    }
    let lines: Vec<_> = given.iter().map(|(name, value)| format!("{name}={value}")).collect();
    error.with_hint(format!("its first worker creates it, with the settings {}", lines.join(", ")))
}

fn described(group: DescribeGroupResponse, names: &Names, lag: Lag) -> Described {
    let protocol = super::protocol(group.is_classic, group.protocol.as_deref());
    Described {
        name: group.group,
        state: super::state(group.state, protocol, !group.members.is_empty()),
        protocol,
        epoch: group.epoch,
        coordinator: group.coordinator,
        members: group.members.into_iter().map(|member| to_member(member, names)).collect(),
        removals: group.removals.into_iter().map(removal).collect(),
        lag,
        queue: None,
        problem: None,
    }
}

fn to_member(member: MemberDescription, names: &Names) -> Member {
    Member {
        id: member.member,
        instance: member.instance,
        client_id: member.client_id,
        host: member.host,
        epoch: member.epoch,
        state: match member.state {
            MemberState::Stable => "stable",
            MemberState::Revoking => "giving up",
            MemberState::Waiting => "waiting",
            MemberState::Away => "away",
        },
        count: member.assigned.len(),
        assigned: group_by_topic(&member.assigned, names),
        revoking: group_by_topic(&member.revoking, names),
        session_left_ms: member.session_left_ms,
        tasks: None,
    }
}

/// `topic/0,1,2` for each topic.
fn group_by_topic(partitions: &[TopicPartition], names: &Names) -> Vec<String> {
    let mut topics: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for id in partitions {
        topics.entry(names.get(*id)).or_default().push(id.partition.to_string());
    }
    topics.into_iter().map(|(topic, list)| format!("{topic}/{}", list.join(","))).collect()
}

fn removal(removal: MemberRemoval) -> Removal {
    let (reason, why) = match removal.reason {
        RemovalReason::Left => ("left", "left"),
        RemovalReason::MissedProcessingDeadline => {
            ("too slow with its records", "exceeded max_poll_interval")
        }
        RemovalReason::SessionTimedOut => ("not heard of", "session timed out"),
        RemovalReason::MissedRebalanceDeadline => {
            ("did not give up partitions", "did not give up its partitions in time")
        }
        RemovalReason::Kicked => ("kicked", "removed by an operator"),
        RemovalReason::Replaced => ("replaced", "replaced by a member with the same instance ID"),
    };
    Removal {
        id: removal.instance.unwrap_or(removal.member),
        client_id: removal.client_id,
        host: removal.host,
        reason,
        at_ms: removal.at_ms,
        why,
    }
}
