//! `tidemark partition move` and `balance`: show a reassignment plan, ask for confirmation, then
//! start and watch it.
//!
//! If reassignments are already in progress, both commands show their progress.

use std::collections::BTreeMap;

use clap::Args;
use tidemark_client::{Admin, Reassignment};
use tidemark_protocol::{
    BrokerId,
    messages::{ExplainedMove, PlanGoal, PlanMovesRequest},
};

use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::output,
    moves::{self, Move, Pace, Plan, Status},
    placement::{Partition, Selection, partitions_of},
    session::Session,
};

/// Reassign partitions to other brokers, or change their replication factor
///
/// Shows the plan, asks for confirmation, and reports progress. The reassignment continues if this
/// command exits: run it again, with the same arguments or none, to see the progress.
#[derive(Debug, Args)]
#[command(
    visible_alias = "reassign",
    after_help = "\
Examples:
  tidemark partition move orders/0 --to 1,2,3
  tidemark partition move --topic orders --on 4,5,6 --replication-factor 3 --dry-run
  tidemark partition move orders --replication-factor 3 --throttle 50MiB --yes
  tidemark partition move
  tidemark partition move --cancel"
)]
pub(crate) struct MoveArgs {
    /// Partitions, as TOPIC, TOPIC/2, TOPIC/0,3 or TOPIC/0-5
    #[arg(value_name = "PARTITION")]
    partitions: Vec<Selection>,

    /// All partitions of this topic; may be repeated
    #[arg(long, value_name = "TOPIC")]
    topic: Vec<Selection>,

    /// New replica list for each partition, preferred leader first
    #[arg(long, value_name = "BROKERS", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["on", "replication_factor", "cancel"])]
    to: Vec<BrokerId>,

    /// Brokers to spread the replicas over
    #[arg(long, value_name = "BROKERS", value_delimiter = ',', conflicts_with = "cancel")]
    on: Vec<BrokerId>,

    /// Number of replicas per partition [default: unchanged]
    #[arg(long, value_name = "COUNT", conflicts_with = "cancel")]
    replication_factor: Option<u16>,

    /// Cancel the reassignments in progress
    #[arg(long, conflicts_with_all = ["throttle", "no_wait"])]
    cancel: bool,

    #[command(flatten)]
    pace: Pace,

    #[command(flatten)]
    consent: Consent,
}

/// Rebalance replicas and leaders across the brokers, with as few moves as possible
///
/// It relieves nearly full disks, honours `leader_racks`, and evens out disk use, traffic, and the
/// numbers of replicas and leaders, in that order. Shows the plan with a reason for each move, asks for
/// confirmation, and reports progress. `tidemark cluster balancer --on` does this continuously.
#[derive(Debug, Args)]
#[command(
    visible_alias = "rebalance",
    after_help = "\
Examples:
  tidemark partition balance --dry-run
  tidemark partition balance orders payments --throttle 50MiB --yes"
)]
pub(crate) struct BalanceArgs {
    /// Only these topics [default: all]
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,

    #[command(flatten)]
    pace: Pace,

    #[command(flatten)]
    consent: Consent,
}

/// Where to move the replicas.
#[derive(Debug, PartialEq, Eq)]
enum Destination {
    To(Vec<BrokerId>),
    Spread {
        brokers: Vec<BrokerId>,
        replication_factor: Option<u16>,
    },
    /// No change: show the moves under way.
    None,
}

impl MoveArgs {
    fn selections(&self) -> Vec<Selection> {
        self.partitions.iter().chain(&self.topic).cloned().collect()
    }

    fn destination(&self) -> Result<Destination, CliError> {
        let destination = if !self.to.is_empty() {
            Destination::To(self.to.clone())
        } else if !self.on.is_empty() || self.replication_factor.is_some() {
            let (brokers, replication_factor) = (self.on.clone(), self.replication_factor);
            Destination::Spread { brokers, replication_factor }
        } else {
            Destination::None
        };
        if destination != Destination::None && self.partitions.is_empty() && self.topic.is_empty() {
            let error = CliError::usage("no partitions given");
            return Err(
                error.with_hint("name topics or partitions to move, such as orders or orders/0")
            );
        }
        Ok(destination)
    }
}

pub(super) async fn run(session: &Session, args: MoveArgs) -> Result<Exit, CliError> {
    let destination = args.destination()?;
    let admin = session.admin().await?;
    let selections = args.selections();
    let chosen = super::selected_for_change(&admin, &selections).await?;
    if args.cancel {
        return cancel(session, &admin, &chosen, args.consent).await;
    }
    let sizes = match destination {
        Destination::None => Sizes::new(),
        _ => moves::progress(&admin, &chosen).await?,
    };
    let planned = match destination {
        Destination::None => Vec::new(),
        Destination::To(to) => moves::explicit(&chosen, &to, &sizes),
        Destination::Spread { brokers, replication_factor } => {
            let request = PlanMovesRequest {
                goal: PlanGoal::Place,
                topics: Vec::new(),
                partitions: chosen.iter().map(Partition::id).collect(),
                brokers,
                replication_factor,
            };
            moves::planned(admin.plan_moves(&request).await?.moves, &sizes)
        }
    };
    let plan = Plan::new(planned, args.consent.dry_run);
    carry_out(session, &admin, plan, &chosen, args.pace, args.consent).await
}

pub(super) async fn balance(session: &Session, args: BalanceArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let selections: Result<Vec<Selection>, _> =
        args.topics.iter().map(|name| name.parse::<Selection>()).collect();
    let selections = selections.map_err(CliError::usage)?;
    let mut chosen = super::selected_for_change(&admin, &selections).await?;
    let balanced = admin.plan_balance(args.topics).await?;
    if selections.is_empty()
        && let Some(audit) = admin.audit_topic().await?
        && balanced.moves.iter().any(|planned| planned.partition.topic_id == audit.id)
    {
        // The list of all topics omits it.
        chosen.extend(partitions_of(&audit));
    }
    let sizes = moves::progress(&admin, &chosen).await?;
    balanced.notes.iter().for_each(output::note);
    let planned = explained(balanced.moves, &chosen, &sizes);
    let plan = Plan::new(planned, args.consent.dry_run);
    carry_out(session, &admin, plan, &chosen, args.pace, args.consent).await
}

/// Converts a plan. It leaves out topics that the user may not describe, and those that are newer than
/// `chosen`.
fn explained(planned: Vec<ExplainedMove>, chosen: &[Partition], sizes: &Sizes) -> Vec<Move> {
    let chosen: BTreeMap<_, _> = chosen.iter().map(|it| (it.id(), it)).collect();
    let convert = |it: ExplainedMove| {
        let plain = Move::new(chosen.get(&it.partition)?, it.from, it.to, sizes.get(&it.partition));
        Some(Move { reasons: it.reasons, ..plain })
    };
    planned.into_iter().filter_map(convert).collect()
}

/// Starts the planned moves and watches them. If there are none, watches those of `chosen` that are
/// under way.
async fn carry_out(
    session: &Session,
    admin: &Admin,
    mut plan: Plan,
    chosen: &[Partition],
    pace: Pace,
    consent: Consent,
) -> Result<Exit, CliError> {
    if plan.is_empty() {
        return show_under_way(session, admin, chosen, pace, consent).await;
    }
    if plan.is_dry_run() {
        plan.begin(admin, None).await?;
        session.output.print(&plan)?;
        return Ok(plan.exit());
    }
    let question =
        Question::new(session, admin, "Start these moves?").after(plan.summary("This moves:"));
    consent.obtain(&question)?;
    plan.begin(admin, pace.throttle).await?;
    if !pace.no_wait {
        plan.watch(admin).await?;
    }
    session.output.print(&plan)?;
    Ok(plan.exit())
}

async fn show_under_way(
    session: &Session,
    admin: &Admin,
    chosen: &[Partition],
    pace: Pace,
    consent: Consent,
) -> Result<Exit, CliError> {
    if let (Some(throttle), false) = (pace.throttle, consent.dry_run) {
        let throttle_bytes_per_second = Some(throttle);
        let request = Reassignment { throttle_bytes_per_second, ..Reassignment::default() };
        admin.reassign_partitions(request).await?;
    }
    let moving: Vec<Partition> = chosen.iter().filter(|it| it.is_moving()).cloned().collect();
    let sizes = moves::progress(admin, &moving).await?;
    let mut plan = Plan::new(under_way(&moving, &sizes), consent.dry_run);
    if !pace.no_wait && !consent.dry_run && !plan.is_empty() {
        output::note(format_args!("{} already moving", plan.counted()));
        plan.watch(admin).await?;
    }
    session.output.print(&plan)?;
    Ok(plan.exit())
}

type Sizes =
    BTreeMap<tidemark_protocol::TopicPartition, tidemark_protocol::messages::PartitionReplicas>;

/// The moves that are under way, as a plan.
fn under_way(partitions: &[Partition], sizes: &Sizes) -> Vec<Move> {
    let moving = partitions.iter().filter(|it| it.is_moving());
    let of = |it: &Partition| Move {
        status: Status::Moving,
        ..Move::new(it, it.origin(), it.target(), sizes.get(&it.id()))
    };
    moving.map(of).collect()
}

async fn cancel(
    session: &Session,
    admin: &Admin,
    chosen: &[Partition],
    consent: Consent,
) -> Result<Exit, CliError> {
    let brokers = admin.newest_metadata(Some(Vec::new())).await?.brokers;
    let is_left = |id: &BrokerId| chosen.iter().any(|it| it.metadata.removing.contains(id));
    if let Some(drained) = brokers.iter().find(|it| it.draining && is_left(&it.id)) {
        let id = drained.id;
        let message = format!("broker {id} is being drained, so cancelled moves would restart");
        return Err(CliError::new(Exit::Conflict, message)
            .with_hint(format!("end the drain first, with `tidemark broker undrain {id}`")));
    }
    let mut plan = Plan::new(under_way(chosen, &Sizes::new()), consent.dry_run);
    if !plan.is_empty() {
        if !consent.dry_run {
            let question = Question::new(session, admin, "Cancel these moves?")
                .after(plan.summary("This cancels:"));
            consent.obtain(&question)?;
        }
        plan.cancel(admin).await?;
    }
    session.output.print(&plan)?;
    Ok(plan.exit())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::placement::tests::topic;

    #[derive(Debug, clap::Parser)]
    struct Alone {
        #[command(flatten)]
        args: MoveArgs,
    }

    fn parsed(line: &str) -> Result<MoveArgs, clap::Error> {
        Alone::try_parse_from(line.split_whitespace()).map(|alone| alone.args)
    }

    #[test]
    fn the_destination_is_a_list_of_brokers_or_a_spread() {
        let to = parsed("move orders/0 --to 3,1,2").unwrap();
        assert_eq!(to.destination(), Ok(Destination::To(vec![3, 1, 2])));
        let spread = parsed("move --topic orders --on 4,5,6 --replication-factor 3").unwrap();
        let (brokers, replication_factor) = (vec![4, 5, 6], Some(3));
        assert_eq!(spread.destination(), Ok(Destination::Spread { brokers, replication_factor }));
        assert_eq!(spread.selections().len(), 1);
        assert_eq!(parsed("move").unwrap().destination(), Ok(Destination::None));
        for wrong in [
            "move orders --to 1 --on 2",
            "move orders --to 1 --replication-factor 2",
            "move orders --to 1 --cancel",
            "move orders --cancel --no-wait",
            "move orders/0-x --to 1",
            "move orders --to one",
            "move orders --to 1 --dry-run --yes",
        ] {
            assert!(parsed(wrong).is_err(), "{wrong} was accepted");
        }
    }

    #[test]
    fn a_move_needs_partitions() {
        let everything = parsed("move --replication-factor 1").unwrap().destination().unwrap_err();
        assert_eq!(everything.exit, Exit::Usage);
    }

    #[test]
    fn moves_under_way_are_shown_as_a_plan() {
        let mut topic =
            topic(&[(Some(1), &[1, 2, 3, 4], &[1, 2]), (Some(1), &[1, 2], &[1, 2])], "1");
        topic.partitions[0].adding = vec![3, 4];
        topic.partitions[0].removing = vec![1, 2];
        let moves = under_way(&partitions_of(&topic), &Sizes::new());
        assert_eq!(moves.len(), 1);
        assert_eq!((&moves[0].from[..], &moves[0].to[..]), (&[1, 2][..], &[3, 4][..]));
        assert_eq!(moves[0].status, Status::Moving);
    }
}
