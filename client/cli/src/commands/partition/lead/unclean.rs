//! `tidemark partition elect --unclean`: compares the replicas' logs, shows them, and then elects.

use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, LeaderEpoch, Offset,
    messages::{Election, ElectionPlan, ReplicaLog},
};

use super::{ElectArgs, Elected, Outcome, elected, print};
use crate::{
    confirm::Question,
    exit::{CliError, Exit},
    format::output::{self, Rows},
    placement::{self, Partition},
    session::Session,
};

/// Most partitions whose replicas are shown before the confirmation.
const SHOWN_MAX: usize = 20;

/// One replica of a partition that needs an unclean election.
#[derive(Serialize)]
pub(super) struct ComparedReplica {
    broker: BrokerId,
    /// It had every committed record, according to the metadata.
    candidate: bool,
    last_epoch: Option<LeaderEpoch>,
    /// `null` if the broker has not described its log.
    log_end_offset: Option<Offset>,
    condition: String,
}

pub(super) async fn elect(
    session: &Session,
    admin: &Admin,
    selected: Vec<Partition>,
    args: &ElectArgs,
) -> Result<Exit, CliError> {
    let brokers = admin.metadata(None).await?.brokers;
    let (mut chosen, mut outcomes) = (Vec::new(), Vec::new());
    let plans = plans(admin, &selected).await?;
    for (partition, plan) in selected.into_iter().zip(plans) {
        let is_offline = partition.is_leaderless() || partition.is_read_only(&brokers);
        if is_offline || plan.as_ref().is_some_and(|plan| refusing(plan).is_some()) {
            outcomes.push(predicted(&partition, plan.as_ref(), is_offline, args.to));
            chosen.push(partition);
        }
    }
    let is_possible = |outcome: &Outcome| outcome.error.is_none();
    if args.consent.dry_run || !outcomes.iter().any(is_possible) {
        return print(session, &Elected { dry_run: args.consent.dry_run, partitions: outcomes });
    }
    let mut possible = outcomes.iter().map(is_possible);
    chosen.retain(|_| possible.next() == Some(true));
    outcomes.iter().filter(|it| is_possible(it)).take(SHOWN_MAX).for_each(show);
    output::note(format_args!(
        "An unclean election may permanently lose acknowledged records of {}. To avoid data loss, \
         start the candidates that are down instead.",
        placement::named(&chosen.iter().collect::<Vec<_>>())
    ));
    args.consent.obtain(&Question::new(session, admin, "Elect anyway?"))?;
    let results = elected(admin, Election::Unclean, &chosen, args.to).await?;
    for (outcome, result) in outcomes.iter_mut().filter(|it| is_possible(it)).zip(results) {
        (outcome.leader, outcome.error) = (result.leader, result.error);
    }
    print(session, &Elected { dry_run: false, partitions: outcomes })
}

/// `None` for a partition that was deleted meanwhile, or if the user may not see the logs.
async fn plans(
    admin: &Admin,
    selected: &[Partition],
) -> Result<Vec<Option<ElectionPlan>>, CliError> {
    let ids: Vec<_> = selected.iter().map(Partition::id).collect();
    match admin.plan_elections(&ids).await {
        Ok(plans) => Ok(plans.into_iter().map(Result::ok).collect()),
        // The right to elect does not always include that to describe the cluster.
        Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => {
            output::note(format_args!("The replicas cannot be shown: {error}"));
            Ok(vec![None; ids.len()])
        }
        Err(error) => Err(error.into()),
    }
}

/// A follower that has committed records which its leader lacks.
fn refusing(plan: &ElectionPlan) -> Option<BrokerId> {
    let refuses =
        |log: &Result<ReplicaLog, Failure>| log.as_ref().is_ok_and(|it| it.refuses_truncation);
    plan.replicas.iter().find(|(_, log)| refuses(log)).map(|(broker, _)| *broker)
}

fn predicted(
    partition: &Partition,
    plan: Option<&ElectionPlan>,
    is_offline: bool,
    to: Option<BrokerId>,
) -> Outcome {
    let Some(plan) = plan else { return Outcome::of(partition, to, None) };
    let leader = match (to, refusing(plan).filter(|_| !is_offline)) {
        (Some(to), _) => match plan.replicas.iter().find(|(broker, _)| *broker == to) {
            Some((_, Err(failure))) => {
                Err(format!("broker {to} cannot be elected: {}", failure.message))
            }
            Some(_) => Ok(to),
            None => Err(format!("broker {to} has no replica; choose one from the table")),
        },
        (None, Some(follower)) => Err(format!(
            "broker {follower} has committed records that the leader lacks; name the replica whose \
             log is to be kept with --to"
        )),
        (None, None) => plan.unclean.clone().map_err(|failure| failure.message),
    };
    let replicas = plan.replicas.iter().map(|(broker, log)| ComparedReplica {
        broker: *broker,
        candidate: plan.candidates.contains(broker),
        last_epoch: log.as_ref().ok().and_then(|log| log.last_epoch),
        log_end_offset: log.as_ref().ok().map(|log| log.log_end_offset),
        condition: condition(log),
    });
    let outcome = Outcome::of(partition, leader.as_ref().ok().copied(), leader.err());
    Outcome { replicas: replicas.collect(), ..outcome }
}

fn condition(log: &Result<ReplicaLog, Failure>) -> String {
    match log {
        Err(failure) => format!("unknown: {}", failure.message),
        Ok(log) => match log.corrupt {
            Some((start, end)) if start < end => {
                format!("corrupt within offsets {start} to {}", end - 1)
            }
            Some(_) => "may lack its newest records".to_owned(),
            None if log.refuses_truncation => {
                format!("committed up to {}; refuses to truncate", log.committed_offset)
            }
            None => "no known damage".to_owned(),
        },
    }
}

/// Shows a partition's replicas on standard error, before the confirmation.
fn show(outcome: &Outcome) {
    let Outcome { topic, partition, leader, .. } = outcome;
    for replica in &outcome.replicas {
        let [broker, candidate, epoch, end, condition] = replica.cells();
        let chosen = if *leader == Some(replica.broker) { "; would be elected" } else { "" };
        output::note(format_args!(
            "{topic}/{partition} on broker {broker}: candidate {candidate}, last epoch {epoch}, log end \
             {end}, {condition}{chosen}"
        ));
    }
}

/// The replicas of all partitions. `None` if no logs were compared.
pub(super) fn table(outcomes: &[Outcome]) -> Option<Rows> {
    let head = ["PARTITION", ">BROKER", "CANDIDATE", ">LAST EPOCH", ">LOG END", "CONDITION"];
    let mut rows = Rows::new(&head);
    for outcome in outcomes {
        for replica in &outcome.replicas {
            let name = format!("{}/{}", outcome.topic, outcome.partition);
            rows.push(std::iter::once(name).chain(replica.cells()).collect());
        }
    }
    outcomes.iter().any(|outcome| !outcome.replicas.is_empty()).then_some(rows)
}

impl ComparedReplica {
    fn cells(&self) -> [String; 5] {
        let number = |value: Option<u64>| value.map_or("-".to_owned(), |value| value.to_string());
        [
            self.broker.to_string(),
            if self.candidate { "yes" } else { "no" }.to_owned(),
            number(self.last_epoch.map(u64::from)),
            number(self.log_end_offset),
            self.condition.clone(),
        ]
    }
}
