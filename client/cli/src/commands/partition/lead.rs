//! `tidemark partition transfer-leader` and `elect`: choose a leader from the ISR or, as a last
//! resort, from outside it (unclean election).

mod unclean;

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{BrokerId, Failure, PartitionIndex, TopicPartition, messages::Election};

use self::unclean::ComparedReplica;
use crate::{
    confirm::Consent,
    exit::{CliError, Exit},
    format::output::{Page, Report, Rows, Tone},
    placement::{Partition, Selection},
    session::Session,
};

/// Transfer partition leadership to another in-sync replica
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark partition transfer-leader orders/0 --to 2
  tidemark partition transfer-leader orders/0-5 --to 3 --dry-run")]
pub(crate) struct TransferArgs {
    /// Partitions, as TOPIC, TOPIC/2, TOPIC/0,3 or TOPIC/0-5
    #[arg(required = true, value_name = "PARTITION")]
    partitions: Vec<Selection>,

    /// Broker ID of the new leader
    #[arg(long, value_name = "BROKER")]
    to: BrokerId,

    /// Show what would happen, but change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Run a preferred leader election, or an unclean election with --unclean
///
/// The preferred leader is the first replica; it is elected if it is in the ISR. With --unclean, an
/// offline partition gets the most complete live replica as its leader: acknowledged records may be
/// lost. The replicas are shown first.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark partition elect
  tidemark partition elect orders
  tidemark partition elect orders/3 --unclean --dry-run
  tidemark partition elect orders/3 --unclean
  tidemark partition elect orders/3 --unclean --to 2")]
pub(crate) struct ElectArgs {
    /// Partitions, as TOPIC, TOPIC/2, TOPIC/0,3 or TOPIC/0-5
    #[arg(value_name = "PARTITION")]
    partitions: Vec<Selection>,

    /// For partitions without a usable leader, elect a replica outside the ISR; may lose
    /// acknowledged records
    #[arg(long, requires = "partitions")]
    unclean: bool,

    /// With --unclean, elect this broker; also for a partition whose follower refuses to truncate
    /// committed records
    #[arg(long, value_name = "BROKER", requires = "unclean")]
    to: Option<BrokerId>,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Elected {
    dry_run: bool,
    partitions: Vec<Outcome>,
}

#[derive(Serialize)]
struct Outcome {
    topic: String,
    partition: PartitionIndex,
    leader_before: Option<BrokerId>,
    /// `null` if no replica could be elected.
    leader: Option<BrokerId>,
    error: Option<String>,
    /// Only for an unclean election.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<ComparedReplica>,
}

impl Report for Elected {
    const SCHEMA: &'static str = "tidemark/partition.elect/1";

    fn page(&self, page: &mut Page) {
        if self.partitions.is_empty() {
            page.line("no partition needs an election", Tone::Plain);
            return;
        }
        let is_unchanged = self.dry_run || self.partitions.iter().all(|it| it.error.is_some());
        if let Some(replicas) = unclean::table(&self.partitions).filter(|_| is_unchanged) {
            page.table(&replicas);
            page.line("", Tone::Plain);
        }
        let after = if self.dry_run { ">WOULD BECOME" } else { ">LEADER NOW" };
        let mut rows = Rows::new(&["PARTITION", ">LEADER BEFORE", after, "ERROR"]);
        let id = |id: Option<BrokerId>| id.map_or("-".to_owned(), |id| id.to_string());
        for it in &self.partitions {
            let error = it.error.clone().unwrap_or_else(|| "-".to_owned());
            rows.push_toned(
                vec![
                    format!("{}/{}", it.topic, it.partition),
                    id(it.leader_before),
                    id(it.leader),
                    error,
                ],
                if it.error.is_some() { Tone::Bad } else { Tone::Plain },
            );
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.partitions.iter().map(|it| format!("{}/{}", it.topic, it.partition)).collect()
    }
}

impl Elected {
    fn exit(&self) -> Exit {
        let failed = self.partitions.iter().filter(|it| it.error.is_some()).count();
        match failed {
            0 => Exit::Success,
            _ if failed < self.partitions.len() => Exit::Partial,
            _ => Exit::Error,
        }
    }
}

pub(super) async fn transfer(session: &Session, args: TransferArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let mut chosen = super::selected_for_change(&admin, &args.partitions).await?;
    chosen.retain(|it| it.metadata.leader != Some(args.to));
    if args.dry_run {
        let predicted = |it: &Partition| {
            let error = (!it.metadata.isr.contains(&args.to))
                .then(|| format!("broker {} is not in sync", args.to));
            Outcome::of(it, error.is_none().then_some(args.to), error)
        };
        let partitions = chosen.iter().map(predicted).collect();
        return print(session, &Elected { dry_run: true, partitions });
    }
    let outcomes = elected(&admin, Election::Transfer, &chosen, Some(args.to)).await?;
    print(session, &Elected { dry_run: false, partitions: outcomes })
}

pub(super) async fn elect(session: &Session, args: ElectArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let mut chosen = super::selected_for_change(&admin, &args.partitions).await?;
    if args.unclean {
        return unclean::elect(session, &admin, chosen, &args).await;
    }
    chosen.retain(Partition::is_led_by_another);
    if args.consent.dry_run {
        let partitions = chosen.iter().map(|it| Outcome::of(it, it.preferred(), None)).collect();
        return print(session, &Elected { dry_run: true, partitions });
    }
    let outcomes = elected(&admin, Election::Preferred, &chosen, None).await?;
    print(session, &Elected { dry_run: false, partitions: outcomes })
}

fn print(session: &Session, report: &Elected) -> Result<Exit, CliError> {
    session.output.print(report)?;
    Ok(report.exit())
}

/// Sends no request for an empty list: to the controller that would mean all partitions.
async fn elected(
    admin: &Admin,
    election: Election,
    chosen: &[Partition],
    to: Option<BrokerId>,
) -> Result<Vec<Outcome>, CliError> {
    if chosen.is_empty() {
        return Ok(Vec::new());
    }
    let ids = chosen.iter().map(Partition::id).collect();
    let answers = admin.elect_leaders(election, ids, to).await?;
    Ok(outcomes(chosen, answers.into_iter().collect()))
}

fn outcomes(
    chosen: &[Partition],
    mut answers: BTreeMap<TopicPartition, Result<BrokerId, Failure>>,
) -> Vec<Outcome> {
    let outcome = |it: &Partition| match answers.remove(&it.id()) {
        Some(Ok(leader)) => Outcome::of(it, Some(leader), None),
        Some(Err(failure)) => Outcome::of(it, it.metadata.leader, Some(failure.message)),
        None => Outcome::of(
            it,
            it.metadata.leader,
            Some("the controller's response omits this partition".to_owned()),
        ),
    };
    chosen.iter().map(outcome).collect()
}

impl Outcome {
    fn of(partition: &Partition, leader: Option<BrokerId>, error: Option<String>) -> Self {
        Self {
            topic: partition.topic.clone(),
            partition: partition.index,
            leader_before: partition.metadata.leader,
            leader,
            error,
            replicas: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::ErrorCode;

    use super::*;
    use crate::placement::{partitions_of, tests::topic};

    #[test]
    fn each_partition_has_its_outcome_and_the_exit_code_is_that_of_all() {
        let topic = topic(&[(Some(2), &[1, 2], &[1, 2]), (Some(2), &[1, 2], &[2])], "1");
        let chosen = partitions_of(&topic);
        let failure = Failure::new(ErrorCode::IneligibleReplica, "broker 1 is not in sync");
        let answers = [(chosen[0].id(), Ok(1)), (chosen[1].id(), Err(failure))];
        let mut elected = Elected { dry_run: false, partitions: outcomes(&chosen, answers.into()) };
        assert_eq!(
            (elected.partitions[0].leader_before, elected.partitions[0].leader),
            (Some(2), Some(1))
        );
        assert_eq!(elected.partitions[1].error.as_deref(), Some("broker 1 is not in sync"));
        assert_eq!(elected.exit(), Exit::Partial);
        elected.partitions.remove(0);
        assert_eq!(elected.exit(), Exit::Error);
        assert_eq!(
            outcomes(&chosen, BTreeMap::new())[0].error.as_deref(),
            Some("the controller's response omits this partition")
        );
    }
}
