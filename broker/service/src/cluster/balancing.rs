//! Plans a balance by the brokers' current load, and configures and describes the continuous balancer.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tidemark_controller::{
    Image, Topic,
    balancing::{ChangeBalancing, Move, Pause, State},
    plan::{self, Load, Plan},
};
use tidemark_node::balancer::{reports, submit};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    ids::AUDIT_TOPIC,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        BalancerMove, BalancerRequest, BalancerResponse, BrokerUsage, ExplainedMove, Operation,
        PlanBalanceRequest, PlanBalanceResponse,
    },
};
use tidemark_runtime::long_scan::long_scan;
use tidemark_security::{access::CLUSTER, audit::Action};

use super::{moves::partitions_of, topic_defaults::latest_image};
use crate::{
    Guarded,
    audit::{Attempt, cluster::CLUSTER_NAME},
    timeout, topic as named,
};

/// Most moves that a description lists.
const MOVES_LISTED_MAX: usize = 1_000;
/// Most reasons for one partition, so that the largest plan fits into a response.
const REASONS_MAX: usize = 4;
/// Longest wait for the state of the active controller's balancer.
const STATE_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn plan_balance(
    broker: Guarded,
    request: PlanBalanceRequest,
) -> Result<PlanBalanceResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    let (image, mut response) = (broker.image(), PlanBalanceResponse::default());
    let mut selected = partitions_of(&broker, &image, &request.topics)?;
    if request.topics.is_empty() {
        // It is not listed, but has to span the racks like any topic.
        selected.extend(image.topic(AUDIT_TOPIC).map(|topic| TopicPartition::from((topic.id, 0))));
        let (settings, count) = (image.balancing().settings(), selected.len());
        let excluded = image.topics().filter(|topic| settings.excludes(&topic.name));
        let excluded: BTreeSet<_> = excluded.map(|topic| topic.id).collect();
        selected.retain(|id| !excluded.contains(&id.topic_id));
        if selected.len() < count {
            let note =
                "topics that `cluster balancer --exclude` matches stay; name them to move them";
            response.notes.push(note.to_owned());
        }
    }
    let (reports, failures) = reports::collect_current(&broker, &image).await;
    let unmeasured = reports.iter().find(|(_, report)| report.capacity_bytes == 0);
    let missing = match failures.first_key_value() {
        Some((id, it)) => Some(format!("broker {id} has not reported its load ({})", it.message)),
        None => unmeasured.map(|(id, _)| format!("broker {id} does not know its disk space")),
    };
    response.notes.extend(missing.as_ref().map(|why| {
        format!("the plan only counts replicas and leaders, and ignores disks and traffic: {why}")
    }));
    let planned = Arc::clone(&image);
    let planning = broker.tasks.blocking().run("plan", move || {
        let load = if missing.is_none() { Load::of(&planned, &reports) } else { Load::default() };
        plan::balance_by_load(&planned, &load, &selected, REQUEST_PARTITIONS_MAX)
    });
    let failed = || Failure::new(ErrorCode::Internal, "planning failed; see the broker's log");
    let plan = planning.await.ok_or_else(failed)?;
    if plan.moves.has_more {
        response.notes.push("more moves are due after these; run the command again".to_owned());
    } else if let Some(imbalance) = &plan.remaining {
        response.notes.push(format!("no further move would help, although {imbalance}"));
    }
    response.moves = explained(&image, plan);
    Ok(response)
}

fn explained(image: &Image, plan: Plan) -> Vec<ExplainedMove> {
    let mut reasons: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for step in &plan.steps {
        reasons.entry(step.partition).or_default().push(step.to_string());
    }
    let moves = plan.moves.changes.into_iter().filter_map(|change| {
        let from = image.partition(change.partition)?.replicas.clone();
        let mut one = ExplainedMove::new(change.partition, from, change.replicas?);
        one.reasons = reasons.remove(&change.partition)?;
        one.reasons.truncate(REASONS_MAX);
        Some(one)
    });
    moves.collect()
}

/// Serves [`BalancerRequest`]. Only a client's request `is_forwarded` to the active controller for its
/// state: a node sends it to the controller that it believes to be active.
pub async fn balancer(
    broker: Guarded,
    request: BalancerRequest,
    is_forwarded: bool,
) -> Result<BalancerResponse, Failure> {
    let BalancerRequest { enabled, moves_max, interval_ms, exclude, .. } = &request;
    if enabled.is_some() || moves_max.is_some() || interval_ms.is_some() || exclude.is_some() {
        let mut attempt = broker.audit(Action::ClusterBalancer, CLUSTER_NAME);
        let outcome = configure(attempt.broker(), request, &mut attempt).await;
        attempt.end(outcome.as_ref().err());
        outcome?;
    } else {
        broker.require(Operation::Describe, CLUSTER)?;
    }
    let image = broker.image();
    let mut response = long_scan(image.partition_count() as usize, || describe(&broker, &image));
    (response.state, response.detail, response.brokers) = if response.enabled {
        state(&broker, is_forwarded).await
    } else {
        (State::Off.name().to_owned(), State::Off.to_string(), Vec::new())
    };
    Ok(response)
}

async fn configure(
    broker: Guarded,
    request: BalancerRequest,
    attempt: &mut Attempt,
) -> Result<(), Failure> {
    broker.require(Operation::Alter, CLUSTER)?;
    let (image, wait) =
        (latest_image(&broker, request.timeout_ms).await?, timeout(request.timeout_ms));
    let old = image.balancing().settings();
    let text = |number: Option<u64>| number.map(|it| it.to_string());
    let values = [
        ("enabled", old.is_enabled.to_string(), request.enabled.map(|it| it.to_string())),
        ("moves_max", old.moves_max.to_string(), text(request.moves_max.map(u64::from))),
        ("interval_ms", old.interval_ms.to_string(), text(request.interval_ms)),
        ("exclude", old.exclude.join(","), request.exclude.as_ref().map(|it| it.join(","))),
    ];
    for (name, old, new) in values.into_iter().filter(|(.., new)| new.is_some()) {
        attempt.note(name, Some(old), new);
    }
    submit(&broker, ChangeBalancing::Configure(request), wait).await
}

/// The name of the state, its reason, and the brokers' load, for a balancer that is switched on.
async fn state(broker: &Guarded, is_forwarded: bool) -> (String, String, Vec<BrokerUsage>) {
    let paused =
        |why: String| (State::Paused(Pause::StaleReports).name().to_owned(), why, Vec::new());
    match (broker.balancer.latest(), broker.control.leader()) {
        (Some((State::Off, _)), _) => paused("it is starting".to_owned()),
        (Some((state, brokers)), _) => (state.name().to_owned(), state.to_string(), brokers),
        (None, Some(leader)) if is_forwarded && leader != broker.id => {
            let request = BalancerRequest::default();
            match broker.control.peers().call(leader, &request, STATE_TIMEOUT).await {
                Ok(there) if there.enabled => (there.state, there.detail, there.brokers),
                Ok(_) => paused("it is starting".to_owned()),
                Err(failure) => {
                    paused(format!("the active controller does not respond: {}", failure.message))
                }
            }
        }
        (None, _) => paused("it waits for an active controller".to_owned()),
    }
}

/// The part of the response that the metadata has.
fn describe(broker: &Guarded, image: &Image) -> BalancerResponse {
    let (mut response, settings) = (BalancerResponse::default(), image.balancing().settings());
    (response.enabled, response.moves_max) = (settings.is_enabled, settings.moves_max);
    (response.interval_ms, response.exclude) = (settings.interval_ms, settings.exclude.clone());
    // A change replaces the whole list, so a user who may make one sees all of it.
    if !broker.may(image, Operation::Alter, CLUSTER) {
        response.exclude.retain(|pattern| broker.may(image, Operation::Describe, named(pattern)));
    }
    let may_see = |topic: &Topic| broker.may(image, Operation::Describe, named(&topic.name));
    let mut moves: Vec<_> = image.balancing().moves().collect();
    moves.sort_by_key(|one| Reverse(one.begun_ms));
    let visible = moves.into_iter().filter_map(|one| {
        let topic = image.topic_by_id(one.step.partition.topic_id)?;
        may_see(topic).then(|| describe_move(image, topic, one))
    });
    response.moves = visible.take(MOVES_LISTED_MAX).collect();
    response.warnings = image.topic_rack_warnings(may_see);
    response
}

fn describe_move(image: &Image, topic: &Topic, one: &Move) -> BalancerMove {
    let (mut shown, step) = (BalancerMove::default(), &one.step);
    (shown.topic, shown.partition) = (topic.name.to_string(), step.partition.partition);
    (shown.time_ms, shown.from, shown.to, shown.bytes) =
        (one.begun_ms, step.from, step.to, step.bytes);
    (shown.kind, shown.goal) = (step.kind.name().to_owned(), step.goal.name().to_owned());
    (shown.reason, shown.status) = (one.to_string(), image.status_of_move(one).to_owned());
    shown
}
