//! The audit events of brokers, controllers, partitions, transactions, mirrors and restores.

use std::collections::BTreeMap;

use tidemark_controller::Image;
use tidemark_protocol::{
    ErrorCode, Failure, NodeId, TopicId, TopicPartition,
    messages::{
        AuditCall, AuditStoreRequest, BrokerChange, ChangeBrokerRequest, ChangeMirrorRequest,
        ChangeMirrorResponse, ChangeQuorumRequest, ElectLeadersRequest, ElectLeadersResponse,
        MirrorAction, MirrorConfig, PromotionOptions, ReassignPartitionsRequest,
        ReassignPartitionsResponse, RestoreRequest, RestoreResponse, RestoreStep,
        WriteMarkersRequest,
    },
};
use tidemark_security::audit::Action;
use tokio::time::timeout;

use super::{Attempt, NONE, list, partition_name, topic_name, writer::FLUSH_TIMEOUT};
use crate::Guarded;

/// The resource of an event that concerns the whole cluster.
pub const CLUSTER_NAME: &str = "cluster";

pub fn change_broker(broker: &Guarded, request: &ChangeBrokerRequest) -> Attempt {
    let before = broker.image().broker(request.broker).map(|known| known.draining);
    let (action, after) = match request.change {
        BrokerChange::Drain => (Action::BrokerDrain, Some(true)),
        BrokerChange::Undrain => (Action::BrokerUndrain, Some(false)),
        BrokerChange::Unregister => (Action::BrokerRemove, None),
    };
    let attempt = broker.audit(action, &request.broker.to_string());
    attempt.with("draining", before, after).unless(request.validate_only)
}

pub fn change_quorum(broker: &Guarded, request: &ChangeQuorumRequest) -> Attempt {
    let node = request.node.to_string();
    if let Some(address) = &request.add_at {
        return broker.audit(Action::ControllerAdd, &node).with("address", NONE, Some(address));
    }
    let address = broker.control.peers().addresses().of(request.node);
    broker.audit(Action::ControllerRemove, &node).with("address", address, NONE)
}

/// Records that a node has left the cluster for good, possibly with events that it had not stored.
pub(crate) fn note_lost_node(broker: &Guarded, node: NodeId) {
    let reason = format!(
        "node {node} was removed while it was down, and may not have stored its last events"
    );
    broker.audit_log.record(broker.audit_log.gap(&reason));
}

/// Searches no longer ask a removed controller, unless it is a broker too.
pub(crate) async fn flush_removed_controller(broker: &Guarded, node: NodeId) {
    let peers = broker.control.peers();
    if node == broker.id
        || broker.image().broker(node).is_some()
        || peers.addresses().of(node).is_none()
    {
        return;
    }
    let request = AuditStoreRequest::new(AuditCall::Flush);
    let flushed = timeout(FLUSH_TIMEOUT, peers.call(node, &request, FLUSH_TIMEOUT)).await;
    if !matches!(flushed, Ok(Ok(_))) {
        note_lost_node(broker, node);
    }
}

/// The events of a request with partitions of many topics: one for each topic.
pub(crate) struct ByTopic {
    broker: Guarded,
    action: Action,
    /// Each with the places of its partitions in the request.
    attempts: BTreeMap<TopicId, (Attempt, Vec<usize>)>,
    count: usize,
}

impl ByTopic {
    fn new(broker: &Guarded, action: Action) -> Self {
        let broker = broker.attempting(action, CLUSTER_NAME);
        Self { broker, action, attempts: BTreeMap::new(), count: 0 }
    }

    fn note(
        &mut self,
        image: &Image,
        id: TopicPartition,
        old: Option<String>,
        new: Option<String>,
    ) {
        let (attempt, places) = self.attempts.entry(id.topic_id).or_insert_with(|| {
            (self.broker.audit(self.action, &topic_name(image, id.topic_id)), Vec::new())
        });
        attempt.note(&partition_name(image, id), old, new);
        places.push(self.count);
        self.count += 1;
    }

    /// `failure` tells the outcome at a place in the request.
    fn end<'a>(self, failure: impl Fn(usize) -> Option<&'a Failure>) {
        for (attempt, places) in self.attempts.into_values() {
            attempt.end_each(places.into_iter().map(&failure));
        }
    }
}

/// Audits a reassignment that the caller may request.
pub async fn reassign<F>(
    broker: &Guarded,
    request: ReassignPartitionsRequest,
    serve: impl FnOnce(ReassignPartitionsRequest) -> F,
) -> Result<ReassignPartitionsResponse, Failure>
where
    F: Future<Output = Result<ReassignPartitionsResponse, Failure>>,
{
    let (image, mut moves) = (broker.image(), ByTopic::new(broker, Action::PartitionReassign));
    for one in request.moves.iter().filter(|_| !request.validate_only) {
        let before = image.partition(one.partition).map(|it| list(it.target_replicas()));
        let after = one.replicas.as_ref().map_or("cancelled".to_owned(), list);
        moves.note(&image, one.partition, before, Some(after));
    }
    let (old, new) = (image.replication_throttle(), request.throttle_bytes_per_second);
    let throttle = broker.audit(Action::ClusterThrottle, CLUSTER_NAME);
    let throttle = throttle.with("bytes_per_second", old, new);
    let throttle = throttle.unless(new.is_none() || request.validate_only);
    let outcome = serve(request).await;
    throttle.end(outcome.as_ref().err());
    moves.end(|at| match &outcome {
        Ok(response) => response.moves.get(at)?.as_ref().err(),
        Err(failure) => Some(failure),
    });
    outcome
}

/// Audits an election. Partitions that keep their leader have no event.
pub(crate) async fn elect<F>(
    broker: &Guarded,
    request: ElectLeadersRequest,
    serve: impl FnOnce(Guarded, ElectLeadersRequest) -> F,
) -> Result<ElectLeadersResponse, Failure>
where
    F: Future<Output = Result<ElectLeadersResponse, Failure>>,
{
    let (before, kind) = (broker.image(), format!("{:?}", request.election).to_lowercase());
    let named = request.partitions.iter().map(|id| partition_name(&before, *id));
    let named = Some(list(named)).filter(|named| !named.is_empty());
    let attempt = broker.audit(Action::PartitionElect, CLUSTER_NAME);
    let attempt = attempt.with("election", NONE, Some(&kind));
    let attempt = attempt.with("partitions", NONE, Some(named.as_deref().unwrap_or("all")));
    let complete = |attempt: &mut Attempt, response: &ElectLeadersResponse| {
        let (mut elected, mut failures) =
            (ByTopic::new(broker, Action::PartitionElect), Vec::new());
        for (id, outcome) in &response.partitions {
            let old = before.partition(*id).and_then(|partition| partition.leader);
            let new = outcome.as_ref().ok().copied();
            if new.is_none() || new != old {
                let new = new.map(|leader| format!("{leader} ({kind})"));
                elected.note(&before, *id, old.map(|leader| leader.to_string()), new);
                failures.push(outcome.as_ref().err());
            }
        }
        if !failures.is_empty() {
            attempt.discard();
        }
        elected.end(|at| failures[at]);
    };
    attempt.run_and(|broker| serve(broker, request), complete).await
}

/// Ends a transaction without its coordinator.
pub fn write_markers(broker: &Guarded, request: &WriteMarkersRequest) -> Attempt {
    let (action, end) = if request.commit {
        (Action::TransactionCommit, "committed")
    } else {
        (Action::TransactionAbort, "aborted")
    };
    let producer = format!("producer {}", request.producer.producer_id);
    let (image, mut attempt) = (broker.image(), broker.audit(action, &producer));
    for id in &request.partitions {
        attempt.note(&partition_name(&image, *id), Some("open"), Some(end));
    }
    attempt
}

/// Audits a change of a mirror. Checks change nothing, and have no event.
pub async fn change_mirror<F>(
    broker: &Guarded,
    request: ChangeMirrorRequest,
    serve: impl FnOnce(Guarded, ChangeMirrorRequest) -> F,
) -> Result<ChangeMirrorResponse, Failure>
where
    F: Future<Output = Result<ChangeMirrorResponse, Failure>>,
{
    let (image, name) = (broker.image(), &request.name);
    let before = image.mirror(name).map(|mirror| &mirror.config);
    let (mut has_credentials, mut adoption) = (false, None);
    let patterns =
        |topics: &[String]| if topics.is_empty() { "*".to_owned() } else { list(topics) };
    let mut attempt = match &request.action {
        MirrorAction::Start { config, adopt } => {
            has_credentials = config.source.contains('@');
            adoption = adopt.then_some("adopt");
            let attempt = configure(broker.audit(Action::MirrorStart, name), before, Some(config));
            attempt.with("adopt", NONE, Some(adopt))
        }
        MirrorAction::FailBack { config, dry_run: false, .. } => {
            has_credentials = config.source.contains('@');
            // A fail-back may turn it on, and never off.
            let mut config = config.clone();
            config.copies_access |= before.is_some_and(|it| it.copies_access);
            adoption = Some("fail_back");
            let attempt = configure(broker.audit(Action::MirrorStart, name), before, Some(&config));
            attempt.with("fail_back", NONE, Some(true))
        }
        MirrorAction::Promote { topics, force }
        | MirrorAction::PromoteWith(PromotionOptions { topics, force, dry_run: false, .. }) => {
            let attempt = broker.audit(Action::MirrorPromote, name);
            attempt.with("topics", NONE, Some(patterns(topics))).with("force", NONE, Some(force))
        }
        MirrorAction::Accept { topics } => {
            broker.audit(Action::MirrorAccept, name).with("topics", NONE, Some(patterns(topics)))
        }
        action @ (MirrorAction::Delete | MirrorAction::DeleteWithAccess) => {
            let attempt = configure(broker.audit(Action::MirrorDelete, name), before, None);
            attempt.with("remove_access", NONE, Some(*action != MirrorAction::Delete))
        }
        _ => return serve(broker.clone(), request).await,
    };
    let (mirror, is_promotion) = (name.clone(), request.action.promotion().is_some());
    let is_deletion =
        matches!(request.action, MirrorAction::Delete | MirrorAction::DeleteWithAccess);
    let outcome = Box::pin(serve(attempt.broker(), request)).await;
    let mut failure = match &outcome {
        Ok(response) if response.blockers.is_empty() => {
            // An adoption inherits options from the source.
            if let Some((stored, field)) = broker.image().mirror(&mirror).zip(adoption) {
                attempt.clear();
                attempt = configure(attempt, before, Some(&stored.config));
                attempt.note(field, NONE, Some(true));
            }
            if !response.topics.is_empty() {
                let topics = list(response.topics.iter().map(|topic| &topic.name));
                attempt.note("matched_topics", NONE, Some(topics));
            }
            None
        }
        // The client repeats it several times a second until the source is quiet.
        Ok(response) if is_promotion && !response.needs_operator => {
            attempt.discard();
            None
        }
        Ok(response) => Some(Failure::new(ErrorCode::InvalidRequest, response.blockers.join("; "))),
        Err(failure) => Some(failure.clone()),
    };
    if let Some(failure) = failure.as_mut().filter(|_| has_credentials) {
        failure.code.name().clone_into(&mut failure.message);
    }
    attempt.end(failure.as_ref());
    if is_deletion {
        deleted_copies(broker, &image, &mirror);
    }
    outcome
}

/// Audits the deletion of the copies that a mirror had in `before`.
fn deleted_copies(broker: &Guarded, before: &Image, mirror: &str) {
    let (after, topics) = (broker.image(), before.topics_of_mirror(mirror));
    for (topic, _) in topics.filter(|(topic, _)| after.topic_by_id(topic.id).is_none()) {
        let attempt = broker.audit(Action::TopicDelete, &topic.name);
        attempt.with("id", Some(topic.id), NONE).with("mirror", Some(mirror), NONE).end(None);
    }
}

fn configure(
    mut attempt: Attempt,
    old: Option<&MirrorConfig>,
    new: Option<&MirrorConfig>,
) -> Attempt {
    let mut note = |name, value: fn(&MirrorConfig) -> String| {
        let value = |config: Option<&MirrorConfig>| config.map(value).filter(|it| !it.is_empty());
        if value(old) != value(new) {
            attempt.note(name, value(old), value(new));
        }
    };
    // A source is the name of a file, but someone may try a URL with a password.
    note("source", |it| it.source.rsplit('@').next().unwrap_or_default().to_owned());
    note("topics", |it| list(&it.topics));
    note("exclude", |it| list(&it.exclude));
    note("groups", |it| list(&it.groups.include));
    note("exclude_groups", |it| list(&it.groups.exclude));
    note("throttle", |it| list(it.throttle));
    note("copies_access", |it| it.copies_access.to_string());
    attempt
}

/// One step of a restore. Plans and surveys change nothing.
pub fn restore(broker: &Guarded, request: &RestoreRequest) -> Attempt {
    let step = |name: &str| broker.audit(Action::BucketRestore, name);
    let attempt = match &request.step {
        RestoreStep::Topics { topics } => {
            let name = if let [(_, name)] = &topics[..] { name } else { "topics" };
            let attempt = step(name);
            topics.iter().fold(attempt, |it, (id, name)| it.with(name, NONE, Some(id)))
        }
        RestoreStep::Access => step("access"),
        RestoreStep::Schemas => step("schemas"),
        RestoreStep::Groups { partition, .. } => {
            step("groups").with("partition", NONE, Some(partition))
        }
        _ => step(CLUSTER_NAME).unless(true),
    };
    match request.at_ms {
        Some(at_ms) => attempt.with("at_ms", NONE, Some(at_ms)),
        None => attempt,
    }
}

pub fn restored(attempt: &mut Attempt, response: &RestoreResponse) {
    attempt.note("source_cluster", NONE, Some(&response.cluster_id));
    if response.topics.is_empty() {
        let count = response.restored + response.queue_partitions + response.users;
        attempt.note("restored", NONE, Some(count));
    }
    for shortfall in &response.shortfalls {
        attempt.note("shortfall", NONE, Some(shortfall));
    }
}
