//! The broker, restricted to one caller's permissions.
//!
//! Request handlers receive it in place of the broker. Looking up a partition requires the intended
//! operation, so that no handler can forget the authorization check.

use std::{
    future::pending,
    net::IpAddr,
    ops::Deref,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use foldhash::HashSet;
use tidemark_controller::{Access, Answer, Command, Image, Topic, settings::MIN_INSYNC_REPLICAS};
use tidemark_node::Node;
use tidemark_partitions::view::PartitionView;
use tidemark_protocol::{
    ErrorCode, Failure, TopicId, TopicPartition,
    messages::{AuditActor, AuditEvent, AuditOutcome, Operation, ResourceKind, TopicSettings},
};
use tidemark_security::{
    access::{CLUSTER, Caller, Identity, Resource, not_authorized},
    audit::{self, Action},
};

use crate::{
    activity::Activity,
    audit::{access, cluster::CLUSTER_NAME, groups::CommitSeries},
    broker::Broker,
    topic as named,
};

/// Stands for each topic that the caller may not know of. What is asked of it is refused alike, whether there is such a
/// topic or not.
pub const HIDDEN: TopicId = TopicId([0xff; 16]);

/// Most decisions that a connection remembers.
const REMEMBERED_MAX: usize = 10_000;

/// See the module. The requests of a connection share it, so a clone touches nothing that other connections use.
#[derive(Clone, Debug)]
pub struct Guarded(Arc<CallerContext>);

/// The caller of a connection's requests, and its cached authorization decisions.
#[derive(Debug)]
struct CallerContext {
    broker: Arc<Broker>,
    caller: Caller,
    /// Whether an anonymous caller gets the code of the denied resource instead of `NotAuthenticated`.
    names_resource: bool,
    remembered: Mutex<Allowed>,
    origin: Origin,
    /// The administrative request that this is for.
    purpose: Option<Purpose>,
    commits: Mutex<CommitSeries>,
}

/// The connection through which the caller came.
#[derive(Clone, Debug)]
struct Origin {
    protocol: &'static str,
    /// The client of a gateway, a console or a relay.
    declared: Option<Arc<AuditActor>>,
    activity: Arc<Activity>,
}

#[derive(Debug)]
struct Purpose {
    action: Action,
    resource: String,
    was_denied: AtomicBool,
}

/// What the caller may do to topics, so that produce and fetch do not ask the rules for each request.
#[derive(Debug, Default)]
struct Allowed {
    /// The rules that this is true for.
    by: Option<Arc<Access>>,
    topics: HashSet<(TopicId, Operation)>,
}

impl Deref for Guarded {
    type Target = Arc<Broker>;

    fn deref(&self) -> &Arc<Broker> {
        &self.0.broker
    }
}

impl Guarded {
    pub fn new(broker: Arc<Broker>, caller: Caller) -> Self {
        Self::over("native", broker, caller)
    }

    /// For a protocol with this name in the audit log.
    pub fn over(protocol: &'static str, broker: Arc<Broker>, caller: Caller) -> Self {
        Self::with(
            broker,
            caller,
            false,
            Origin { protocol, declared: None, activity: Arc::default() },
            None,
        )
    }

    /// For Kafka's protocol, in which an anonymous client is denied like any user. Its clients
    /// understand an authentication error only during a SASL exchange.
    pub fn naming_resources(broker: Arc<Broker>, caller: Caller) -> Self {
        Self::with(
            broker,
            caller,
            true,
            Origin { protocol: "kafka", declared: None, activity: Arc::default() },
            None,
        )
    }

    fn with(
        broker: Arc<Broker>,
        caller: Caller,
        names_resource: bool,
        origin: Origin,
        purpose: Option<Purpose>,
    ) -> Self {
        let (remembered, commits) = Default::default();
        Self(Arc::new(CallerContext {
            broker,
            caller,
            names_resource,
            remembered,
            origin,
            purpose,
            commits,
        }))
    }

    fn derive(&self, caller: Caller, origin: Origin, purpose: Option<Purpose>) -> Self {
        Self::with(Arc::clone(&self.0.broker), caller, self.0.names_resource, origin, purpose)
    }

    pub fn caller(&self) -> &Caller {
        &self.0.caller
    }

    pub fn activity(&self) -> &Arc<Activity> {
        &self.0.origin.activity
    }

    /// Changes the caller's identity. Earlier clones keep the old one.
    pub fn log_in(&mut self, identity: Identity) {
        let origin = Origin { declared: None, ..self.0.origin.clone() };
        *self = self.derive(Caller { identity, ..self.0.caller }, origin, None);
    }

    /// Like [`Guarded::log_in`], for a user that connects from `peer_ip` through a gateway.
    pub fn act_for(&mut self, identity: Identity, peer_ip: IpAddr) {
        let caller = Caller { peer_ip, identity, ..self.0.caller };
        *self = self.derive(caller, self.0.origin.clone(), None);
    }

    /// Has the audit log name this actor instead of the caller.
    pub fn declare_actor(&mut self, actor: AuditActor) {
        let origin = Origin { declared: Some(Arc::new(actor)), ..self.0.origin.clone() };
        *self = self.derive(self.0.caller.clone(), origin, None);
    }

    /// The sender of the request, as the audit log names it.
    pub fn actor(&self) -> AuditActor {
        let Origin { protocol, declared, .. } = &self.0.origin;
        declared.as_deref().cloned().unwrap_or_else(|| audit::actor(self.caller(), protocol))
    }

    /// The same caller, whose denials are recorded under this action and resource.
    #[must_use]
    pub fn attempting(&self, action: Action, resource: &str) -> Self {
        let purpose = Purpose { action, resource: resource.to_owned(), was_denied: false.into() };
        self.derive(self.0.caller.clone(), self.0.origin.clone(), Some(purpose))
    }

    /// Whether a denial has been recorded for the attempt.
    pub(super) fn was_denied(&self) -> bool {
        self.0.purpose.as_ref().is_some_and(|purpose| purpose.was_denied.load(Ordering::Relaxed))
    }

    /// Counts a commit from outside the group. Returns whether it is among the first of a series.
    pub(super) fn begins_series_of_commits(&self, group: &str) -> bool {
        let mut commits = self.0.commits.lock().unwrap_or_else(PoisonError::into_inner);
        commits.add(group, self.clock.monotonic_ms())
    }

    /// Records that no ACL allows the operation.
    pub fn audit_denial(&self, operation: Operation, Resource { kind, name }: Resource<'_>) {
        let (needed, name) = match kind {
            ResourceKind::Cluster => ("the cluster".to_owned(), CLUSTER_NAME),
            _ => (format!("{} {name}", kind.name()), name),
        };
        let reason = format!("no ACL allows {} on {needed}", operation.name());
        match &self.0.purpose {
            Some(Purpose { action, resource, was_denied }) => {
                was_denied.store(true, Ordering::Relaxed);
                self.record_denial(action.name(), resource, reason);
            }
            None => self.record_denial(&Action::of_denial(kind, operation), name, reason),
        }
    }

    /// Records a denial that no ACL decides, and returns it.
    pub fn deny(&self, action: Action, resource: &str, failure: Failure) -> Failure {
        self.record_denial(action.name(), resource, failure.message.clone());
        failure
    }

    fn record_denial(&self, action: &str, resource: &str, reason: String) {
        let mut event = AuditEvent::new(self.actor(), action, resource, AuditOutcome::Denied);
        event.reason = Some(reason);
        self.audit_log.record(event);
    }

    /// Refuses what no rule allows.
    pub fn require(&self, operation: Operation, resource: Resource<'_>) -> Result<(), Failure> {
        self.require_by(&self.image(), operation, resource)
    }

    /// Like [`Guarded::require`], by the rules of this metadata.
    pub fn require_by(
        &self,
        image: &Image,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), Failure> {
        let (access, resource) = (image.access(), named_in_acls(image, resource));
        if !access.is_used() || self.caller().may(access, operation, resource) {
            return Ok(());
        }
        self.note_refusal(access.enforced, operation, resource);
        if access.enforced { Err(self.denial(operation, resource)) } else { Ok(()) }
    }

    /// The error for an operation that the caller may not do.
    pub fn denial(&self, operation: Operation, resource: Resource<'_>) -> Failure {
        self.with_code_of(resource.kind, self.caller().refusal(operation, resource))
    }

    fn with_code_of(&self, resource: ResourceKind, mut denial: Failure) -> Failure {
        if self.0.names_resource {
            denial.code = not_authorized(resource);
        }
        denial
    }

    fn note_refusal(&self, enforced: bool, operation: Operation, resource: Resource<'_>) {
        let (now, now_ms) = (self.clock.now(), self.clock.wall_ms());
        self.metrics.requests().access_refused(enforced);
        if enforced {
            self.audit_denial(operation, resource);
        }
        if self.refusals.add(self.caller(), operation, resource, now, now_ms) {
            let why = self.caller().refusal_for_log(operation, resource);
            let client = self.caller().peer_ip;
            if enforced {
                tracing::info!(%client, "authorization denied: {why}");
            } else {
                tracing::info!(%client, "would be denied if ACLs were enforced: {why}");
            }
        }
    }

    /// Whether the caller may do it. For lists, which leave out what it may not see.
    pub fn may(&self, image: &Image, operation: Operation, resource: Resource<'_>) -> bool {
        let access = image.access();
        !access.enforced || self.caller().may(access, operation, named_in_acls(image, resource))
    }

    /// Refuses a request that [`Access::allows_request`] does not allow.
    pub(crate) fn require_request(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), Failure> {
        let image = self.image();
        if self.caller().may_request(image.access(), operation, resource) {
            return Ok(());
        }
        self.require_by(&image, operation, resource)
    }

    /// Like [`Guarded::may`], for a topic that the request names. Its response pretends that a hidden
    /// one does not exist, but the audit log has the denial.
    pub fn may_describe_named(&self, image: &Image, name: &str) -> bool {
        let may = self.may(image, Operation::Describe, named(name));
        if !may {
            self.audit_denial(Operation::Describe, named(name));
        }
        may
    }

    /// Whether the caller may do it to the whole cluster or, if not, to this resource.
    pub fn may_here_or_everywhere(
        &self,
        image: &Image,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        self.may(image, operation, CLUSTER) || self.may(image, operation, resource)
    }

    /// Whether there can be a resource of the kind to which the caller may do it.
    pub(crate) fn may_some(&self, operation: Operation, resource: ResourceKind) -> bool {
        let image = self.image();
        !image.access().enforced || self.caller().may_some(image.access(), operation, resource)
    }

    /// Whether the caller is a client that has not logged in, and no rule is made for such clients.
    pub fn is_unauthenticated(&self) -> bool {
        self.caller().identity == Identity::Anonymous
            && !self.may_some(Operation::Describe, ResourceKind::Topic)
    }

    /// The topic with that name. If there is none, the error suggests a similar one that the caller may see.
    pub(crate) fn require_topic<'i>(
        &self,
        image: &'i Image,
        operation: Operation,
        name: &str,
    ) -> Result<&'i Arc<Topic>, Failure> {
        self.require_by(image, operation, named(name))?;
        self.find_topic(image, name)
    }

    /// Like [`Guarded::require_topic`], after the rules have been asked.
    pub fn find_topic<'i>(&self, image: &'i Image, name: &str) -> Result<&'i Arc<Topic>, Failure> {
        image.topic(name).ok_or_else(|| self.unknown_topic(image, name))
    }

    fn unknown_topic(&self, image: &Image, name: &str) -> Failure {
        image.unknown_topic(name, |other| self.may(image, Operation::Describe, named(other)))
    }

    /// Leaves out the settings of a topic that the caller may not see. One stays, by which clients tell whether a partition
    /// has enough replicas to be written to.
    pub(crate) fn hide_settings(&self, image: &Image, name: &str, settings: &mut TopicSettings) {
        if !self.may(image, Operation::DescribeConfigs, named(name)) {
            settings.retain(|setting, _| setting == MIN_INSYNC_REPLICAS);
        }
    }

    /// Like [`Node::change_metadata`]. Changes of users, ACLs and quotas are audited here.
    pub async fn change_metadata(
        &self,
        command: Command,
        timeout_ms: u32,
    ) -> Result<Answer, Failure> {
        let node: &Node = self;
        let Command::ChangeAccess { changes } = &command else {
            return node.change_metadata(command, timeout_ms).await;
        };
        let changes = changes.clone();
        access::change(self, &changes, Box::pin(node.change_metadata(command, timeout_ms))).await
    }

    /// Has the controller change a topic. Its answer names no other topics: it does not know who asks.
    pub(crate) async fn change_topic(
        &self,
        name: &str,
        command: Command,
        timeout_ms: u32,
    ) -> Result<Answer, Failure> {
        let changed = self.change_metadata(command, timeout_ms).await;
        changed.map_err(|failure| {
            let image = self.image();
            let is_missing =
                failure.code == ErrorCode::UnknownTopicOrPartition && image.topic(name).is_none();
            if is_missing { self.unknown_topic(&image, name) } else { failure }
        })
    }

    /// Whether the caller may know of the partition. For lists.
    pub(crate) fn may_see(&self, image: &Image, id: TopicPartition) -> bool {
        self.may_by_id(image, Operation::Describe, id.topic_id)
    }

    /// Like [`Guarded::require_id`], for lists: leaving something out of one is no denial.
    pub fn may_by_id(&self, image: &Image, operation: Operation, id: TopicId) -> bool {
        match image.topic_by_id(id) {
            Some(topic) => self.may(image, operation, named(&topic.name)),
            None => id != HIDDEN || !image.access().is_used(),
        }
    }

    /// Refuses what no rule allows with a topic. One that does not exist is not refused here, unless it is [`HIDDEN`].
    pub fn require_id(
        &self,
        image: &Image,
        operation: Operation,
        id: TopicId,
    ) -> Result<(), Failure> {
        let access = image.access();
        if !access.is_used() || self.remembers(access, id, operation) {
            return Ok(());
        }
        if id == HIDDEN {
            return Err(self.with_code_of(ResourceKind::Topic, self.caller().refusal_of_hidden()));
        }
        let Some(topic) = image.topic_by_id(id) else { return Ok(()) };
        self.require_by(image, operation, named(&topic.name))?;
        self.remember(access, id, operation);
        Ok(())
    }

    /// Completes when other rules count than in this metadata.
    pub async fn rules_changed(&self, image: &Image) {
        let (mut images, known) = (self.images.clone(), image.access());
        if images.wait_for(|image| !Arc::ptr_eq(image.access(), known)).await.is_err() {
            // The broker is stopping.
            pending::<()>().await;
        }
    }

    /// Finds a partition of this broker, or says why it is not here, or not for the caller.
    pub fn find_partition(
        &self,
        image: &Image,
        operation: Operation,
        id: TopicPartition,
    ) -> Result<Arc<PartitionView>, Failure> {
        self.require_id(image, operation, id.topic_id)?;
        self.0.broker.find_partition(id)
    }

    /// Takes out of `asked` what the caller may not do.
    pub(crate) fn sort_out<T>(
        &self,
        operation: Operation,
        asked: &mut Vec<T>,
        partition: impl Fn(&T) -> TopicPartition,
    ) -> Refused {
        let image = self.image();
        let (mut refused, mut next) = (Vec::new(), 0);
        asked.retain(|one| {
            let (place, partition) = (next, partition(one));
            next += 1;
            let outcome = self.require_id(&image, operation, partition.topic_id);
            refused.extend(outcome.clone().err().map(|failure| (place, partition, failure)));
            outcome.is_ok()
        });
        Refused(refused)
    }

    fn remembers(&self, access: &Arc<Access>, id: TopicId, operation: Operation) -> bool {
        let mut allowed = self.0.remembered.lock().unwrap_or_else(PoisonError::into_inner);
        if !allowed.is_by(access) || allowed.topics.len() >= REMEMBERED_MAX {
            allowed.by = Some(Arc::clone(access));
            allowed.topics.clear();
        }
        allowed.topics.contains(&(id, operation))
    }

    fn remember(&self, access: &Arc<Access>, id: TopicId, operation: Operation) {
        let mut allowed = self.0.remembered.lock().unwrap_or_else(PoisonError::into_inner);
        // Another request may have come with newer rules meanwhile.
        if allowed.is_by(access) {
            allowed.topics.insert((id, operation));
        }
    }
}

/// The audit topic has the same ACLs under both of its names.
pub(super) fn named_in_acls<'a>(
    image: &Image,
    Resource { kind, name }: Resource<'a>,
) -> Resource<'a> {
    Resource::new(kind, if kind == ResourceKind::Topic { image.real_name(name) } else { name })
}

impl Allowed {
    fn is_by(&self, access: &Arc<Access>) -> bool {
        self.by.as_ref().is_some_and(|by| Arc::ptr_eq(by, access))
    }
}

/// The partitions of a request that are not for the caller, at their places in it.
#[derive(Debug)]
pub(crate) struct Refused(Vec<(usize, TopicPartition, Failure)>);

impl Refused {
    /// The answers for all partitions in the order of the request: `answers` for those that were left.
    pub(crate) fn among<T>(
        self,
        answers: impl IntoIterator<Item = T>,
        refusal: impl Fn(TopicPartition, Failure) -> T,
    ) -> Vec<T> {
        let (mut answers, mut all) = (answers.into_iter(), Vec::new());
        for (place, partition, failure) in self.0 {
            all.extend(answers.by_ref().take(place - all.len()));
            all.push(refusal(partition, failure));
        }
        all.extend(answers);
        all
    }
}
