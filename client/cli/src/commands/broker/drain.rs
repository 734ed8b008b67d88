//! `tidemark broker drain` and `undrain`: move all replicas off a broker, or make it eligible for
//! replicas again.

use std::collections::BTreeSet;

use clap::Args;
use serde::Serialize;
use tidemark_client::{Admin, Reassignment};
use tidemark_protocol::{
    BrokerId, TopicPartition, is_internal_topic,
    messages::{BrokerChange, MetadataResponse, PlanGoal, PlanMovesRequest},
};

use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Tone},
        quantity,
    },
    moves::{self, Pace, Plan, Status, watch},
    placement::{self, Partition},
    session::Session,
};

/// Decommission a broker: reassign all its replicas so that it can be removed
///
/// Shows the plan, asks for confirmation, and reports progress until all replicas have moved. The
/// broker receives no new replicas until `undrain`. Run the command again during a drain to see its
/// progress.
#[derive(Debug, Args)]
#[command(
    visible_alias = "decommission",
    after_help = "\
Examples:
  tidemark broker drain 3 --dry-run
  tidemark broker drain 3 --throttle 50MiB --yes
  tidemark broker drain 3 --no-wait --yes"
)]
pub(crate) struct DrainArgs {
    /// Broker ID
    #[arg(value_name = "BROKER")]
    id: BrokerId,

    #[command(flatten)]
    pace: Pace,

    #[command(flatten)]
    consent: Consent,
}

/// End a drain, so that the broker can receive replicas again
///
/// Replicas that have already moved stay where they are; `tidemark partition balance` moves some
/// back.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark broker undrain 3")]
pub(crate) struct UndrainArgs {
    /// Broker ID
    #[arg(value_name = "BROKER")]
    id: BrokerId,
}

#[derive(Serialize)]
struct Changed {
    id: BrokerId,
    draining: bool,
    /// Replicas on the broker at the time of the request.
    replicas: u32,
    /// Replicas among these that are still moving away.
    leaving: u64,
}

impl Report for Changed {
    const SCHEMA: &'static str = "tidemark/broker.undrain/1";

    fn page(&self, page: &mut Page) {
        let held = quantity::counted(self.replicas.into(), "replica");
        page.line(
            &format!("broker {} can receive replicas again; it holds {held}", self.id),
            Tone::Plain,
        );
        if self.leaving > 0 {
            let leaving = quantity::counted(self.leaving, "replica");
            page.line(
                &format!("{leaving} still moving away; `tidemark partition move --cancel` keeps them here"),
                Tone::Plain,
            );
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.id.to_string()]
    }
}

pub(super) async fn run(session: &Session, args: DrainArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let metadata = admin.whole_cluster().await?;
    let is_draining = super::find(&metadata, args.id)?.draining;
    let mut plan = plan(&admin, args.id, &metadata, args.consent.dry_run).await?;
    if args.consent.dry_run {
        admin.change_broker(args.id, BrokerChange::Drain, true).await?;
        session.output.print(&plan)?;
        return Ok(Exit::Success);
    }
    if is_draining {
        output::note(format_args!("broker {} is already draining", args.id));
    } else {
        let summary = plan.summary(&format!("This drains broker {}:", args.id));
        args.consent.obtain(&Question::new(session, &admin, "Drain?").after(summary))?;
    }
    if let Some(throttle) = args.pace.throttle {
        let throttle_bytes_per_second = Some(throttle);
        let request = Reassignment { throttle_bytes_per_second, ..Reassignment::default() };
        admin.reassign_partitions(request).await?;
    }
    // On a broker that is draining already, this starts moves that could not start before.
    admin.change_broker(args.id, BrokerChange::Drain, false).await?;
    plan.set_moving();
    if args.pace.no_wait {
        session.output.print(&plan)?;
        return Ok(Exit::Success);
    }
    let is_held = |it: &Partition| it.metadata.replicas.contains(&args.id);
    let metadata = watch::while_going(&admin, |metadata, it| {
        let is_draining = super::find(metadata, args.id).is_ok_and(|broker| broker.draining);
        it.metadata.removing.contains(&args.id) || (is_draining && is_held(it))
    })
    .await?;
    plan.end(&metadata.topics, |_, now| !is_held(now));
    session.output.print(&plan)?;
    match placement::partitions(&metadata.topics).iter().filter(|it| is_held(it)).count() {
        0 => Ok(Exit::Success),
        left => {
            let left = quantity::counted(left as u64, "replica");
            let message = format!(
                "the drain of broker {} was cancelled by `undrain`; {left} left on it",
                args.id
            );
            Err(CliError::new(Exit::Partial, message))
        }
    }
}

/// The moves off the broker: planned ones and those under way. Fails if a replica has no other
/// broker to go to.
async fn plan(
    admin: &Admin,
    id: BrokerId,
    metadata: &MetadataResponse,
    dry_run: bool,
) -> Result<Plan, CliError> {
    let request = PlanMovesRequest {
        goal: PlanGoal::Evacuate,
        topics: Vec::new(),
        partitions: Vec::new(),
        brokers: vec![id],
        replication_factor: None,
    };
    let planned = admin.plan_moves(&request).await?;
    if !planned.stuck.is_empty() {
        return Err(no_target(id, metadata, &planned.stuck));
    }
    // Plans leave the audit topic to the controller, which needs one broker for it.
    if metadata.brokers.iter().all(|other| other.id == id || other.draining)
        && let Some(audit) = admin.audit_placement().await?
    {
        let stuck = [TopicPartition { topic_id: audit.id, partition: 0 }];
        let metadata = MetadataResponse { topics: vec![audit], ..metadata.clone() };
        return Err(no_target(id, &metadata, &stuck));
    }
    let mut held = placement::partitions(&metadata.topics);
    held.retain(|it| it.metadata.replicas.contains(&id));
    let sizes = moves::progress(admin, &held).await?;
    let mut moves = moves::planned(planned.moves, &sizes);
    let leaving = held.iter().filter(|it| it.metadata.removing.contains(&id));
    for it in leaving {
        if moves.iter().all(|planned| planned.id != it.id()) {
            let size = sizes.get(&it.id());
            let under_way = moves::Move::new(it, it.origin(), it.target(), size);
            moves.push(moves::Move { status: Status::Moving, ..under_way });
        }
    }
    Ok(Plan::new(moves, dry_run))
}

fn no_target(id: BrokerId, metadata: &MetadataResponse, stuck: &[TopicPartition]) -> CliError {
    const TOPICS_NAMED_MAX: usize = 5;
    let all = placement::partitions(&metadata.topics);
    let ids: BTreeSet<_> = stuck.iter().copied().collect();
    let mut named: Vec<_> = all.iter().filter(|it| ids.contains(&it.id())).collect();
    // Name the user's topics before internal ones.
    named.sort_by_key(|it| is_internal_topic(&it.topic));
    let message = format!(
        "cannot drain broker {id}: no other broker can take its replicas of {}: {}",
        quantity::counted(stuck.len() as u64, "partition"),
        placement::named(&named)
    );
    let mut topics: Vec<_> = named.iter().map(|it| it.topic.as_str()).collect();
    topics.dedup();
    let is_unnamed = topics.len() > TOPICS_NAMED_MAX || named.iter().any(|it| it.is_hidden());
    let topics = if is_unnamed { "TOPIC".into() } else { topics.join(" ") };
    let others = metadata.brokers.iter().filter(|it| it.id != id);
    let mut hint = match others.filter(|it| super::state(it) == "active").count() {
        0 => "start another broker first".to_owned(),
        others => format!(
            "{} can take replicas: add another broker, or lower the replication factor with \
             `tidemark partition move {topics} --replication-factor {others}`",
            quantity::counted(others as u64, "other broker")
        ),
    };
    if super::find(metadata, id).is_ok_and(|it| it.draining) {
        hint = format!("{hint}; `tidemark broker undrain {id}` cancels the drain in progress");
    }
    CliError::new(Exit::Conflict, message).with_hint(hint)
}

pub(super) async fn undrain(session: &Session, args: UndrainArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    super::find(&admin.metadata(Some(Vec::new())).await?, args.id)?;
    let answer = admin.change_broker(args.id, BrokerChange::Undrain, false).await?;
    let partitions = placement::partitions(&admin.newest_whole_cluster().await?.topics);
    let leaving = partitions.iter().filter(|it| it.metadata.removing.contains(&args.id)).count();
    session.output.print(&Changed {
        id: args.id,
        draining: false,
        replicas: answer.replicas,
        leaving: leaving as u64,
    })?;
    Ok(Exit::Success)
}
