//! The controller state machine. It owns the quorum and two images: the committed image, which
//! every node publishes, and one that also includes uncommitted decisions, which only the active
//! controller has. Commands are evaluated in order against the second image. A response is sent
//! once all earlier decisions are committed.
//!
//! A node becomes the active controller when it applies an entry of the term that it leads, because
//! it may not know all committed entries before then. Time, messages and requests are passed as
//! arguments. The only I/O is the quorum's disk access.
//!
//! Reading order: [`event`], `pending`, this file, `sessions`, `heartbeat`, `failures`, `levels`,
//! `founding`, `upgrade`, `maintenance`, `healing`, [`refusal`].

mod audit;
pub mod event;
mod failures;
mod founding;
mod healing;
mod heartbeat;
mod levels;
mod maintenance;
mod pending;
pub mod refusal;
mod sessions;
mod upgrade;

use std::{collections::BTreeSet, fmt, sync::Arc};

use tidemark_protocol::{ErrorCode, Failure, NodeId};

pub use self::levels::{LevelPolicy, NodeSupport};
use self::{
    audit::unclean_elections,
    event::{CommittedAnswer, ControllerConfig, ControllerEffect, ControllerEvent, Token},
    healing::Healing,
    levels::ControllerReports,
    maintenance::Maintenance,
    pending::{Pending, PendingAnswer},
    refusal::{abandoned, below_minimum, not_controller, not_proposed},
    sessions::Sessions,
    upgrade::UpgradeTimer,
};
use crate::{
    command::{Answer, Command},
    feature_level::FeatureLevel,
    image::Image,
    quorum::{Committed, EntryId, Quorum, QuorumAction, QuorumEvent},
    record::{LogEntry, Record},
};

/// Most commands and heartbeats that wait for a commit; further ones are refused as overloaded.
pub const WAITING_MAX: usize = 8_192;

/// Driven by [`ControllerMachine::step`]; see the module's documentation.
pub struct ControllerMachine<Q> {
    quorum: Q,
    config: ControllerConfig,
    levels: LevelPolicy,
    /// `None`: replicas stay on dead brokers.
    dead_broker_timeout_ms: Option<u64>,
    committed: Arc<Image>,
    term: u64,
    leader: Option<NodeId>,
    /// Whether this node leads the quorum. It may not be the active controller yet.
    leads: bool,
    active: Option<Active>,
    /// Controllers whose connection closed and that have sent nothing since.
    lost_peers: BTreeSet<NodeId>,
    /// The lost peer that led the quorum when its connection closed, until it has a successor.
    lost_leader: Option<NodeId>,
    /// Why this controller has stopped deciding. Final until a restart.
    failure: Option<Failure>,
    wants_flush: bool,
    /// The cluster has just risen to the minimum level. A snapshot ends the replay of older formats.
    has_left_old_formats: bool,
    last_step_ms: u64,
    actions: Vec<QuorumAction>,
}

/// State that only the active controller has.
struct Active {
    /// The metadata with all decisions, committed or not.
    image: Image,
    pending: Pending,
    sessions: Sessions,
    reports: ControllerReports,
    upgrade: UpgradeTimer,
    maintenance: Maintenance,
    healing: Healing,
}

/// Commits of one step that are not published yet. Images are published before the answers that
/// depend on them.
struct Unpublished {
    entries: Vec<Committed>,
    answers: Vec<ControllerEffect>,
    /// The last image that was published.
    last_image: Arc<Image>,
}

impl<Q: Quorum> ControllerMachine<Q> {
    /// Creates a controller. `image` is the state that the quorum recovered.
    pub fn new(quorum: Q, image: Image, config: ControllerConfig) -> Self {
        Self {
            quorum,
            config,
            levels: LevelPolicy::default(),
            dead_broker_timeout_ms: None,
            committed: Arc::new(image),
            term: 0,
            leader: None,
            leads: false,
            active: None,
            lost_peers: BTreeSet::new(),
            lost_leader: None,
            failure: None,
            wants_flush: false,
            has_left_old_formats: false,
            last_step_ms: 0,
            actions: Vec::new(),
        }
    }

    #[must_use]
    pub fn with_levels(self, levels: LevelPolicy) -> Self {
        assert!(levels.initial >= FeatureLevel::MINIMUM, "no cluster starts below the minimum");
        Self { levels, ..self }
    }

    /// Moves the replicas of a broker to others once it has been fenced for this long.
    #[must_use]
    pub fn with_dead_broker_timeout_ms(self, timeout_ms: Option<u64>) -> Self {
        Self { dead_broker_timeout_ms: timeout_ms, ..self }
    }

    /// The committed image.
    pub fn image(&self) -> &Arc<Image> {
        &self.committed
    }

    /// For requests about committed entries, snapshots and the state of the quorum.
    pub fn quorum(&self) -> &Q {
        &self.quorum
    }

    /// The leader of the quorum, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    pub fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Whether a decision or an election since the last [`QuorumEvent::Flush`] has to be flushed.
    pub fn wants_flush(&self) -> bool {
        self.wants_flush
    }

    /// Handles one event and appends the effects that it requires, in order. The event counts as
    /// coming from a node of this build.
    pub fn step(
        &mut self,
        now_ms: u64,
        event: ControllerEvent,
        effects: &mut Vec<ControllerEffect>,
    ) {
        self.step_from(now_ms, self.levels.supported, event, effects);
    }

    /// Like [`Self::step`], for an event from a node that supports feature levels up to `sender`.
    pub fn step_from(
        &mut self,
        now_ms: u64,
        sender: FeatureLevel,
        event: ControllerEvent,
        effects: &mut Vec<ControllerEffect>,
    ) {
        self.extend_sessions_after_stall(now_ms);
        if let ControllerEvent::Quorum(QuorumEvent::Received { from, .. }) = event
            && !self.admit_controller(now_ms, from, sender)
        {
            return;
        }
        match event {
            ControllerEvent::Quorum(event) => self.step_quorum(now_ms, event, effects),
            ControllerEvent::Command { token, command } => {
                self.take_command(now_ms, token, &command, sender, effects);
            }
            ControllerEvent::Heartbeat { token, connection, request } => {
                let has_decided = self.process_heartbeat(now_ms, connection, &request, sender);
                self.answer_heartbeat(token, request.broker_id, has_decided, effects);
            }
            ControllerEvent::ConnectionClosed { connection } => {
                if let Some(active) = &mut self.active {
                    active.sessions.close(connection);
                }
                self.fence_expired(now_ms);
            }
            ControllerEvent::Tick => {
                self.step_quorum(now_ms, QuorumEvent::Tick, effects);
                if self.failure.is_some() && self.leads {
                    // Another node may still be able to write.
                    let event = QuorumEvent::TransferLeadership { to: None };
                    self.step_quorum(now_ms, event, effects);
                }
                self.run_maintenance(now_ms, effects);
            }
        }
        self.advance_level(now_ms);
    }

    /// Extends all sessions by the time in which this controller could not receive heartbeats.
    fn extend_sessions_after_stall(&mut self, now_ms: u64) {
        let stall_ms = now_ms.saturating_sub(std::mem::replace(&mut self.last_step_ms, now_ms));
        if let Some(active) = &mut self.active
            && stall_ms >= self.config.broker_session_timeout_ms / 2
        {
            active.sessions.extend_all(stall_ms);
        }
    }

    fn take_command(
        &mut self,
        now_ms: u64,
        token: Token,
        command: &Command,
        sender: FeatureLevel,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let outcome = self.check_command(now_ms, command, sender).and_then(|()| match command {
            Command::RegisterBroker(run) => self.register(now_ms, run, sender),
            _ => self.decide(command),
        });
        if let (Command::RegisterBroker(run), Ok(Answer::BrokerRegistered { broker_epoch })) =
            (command, &outcome)
            && let Some(active) = &mut self.active
        {
            let session = active.sessions.renew(run.broker_id, *broker_epoch, now_ms);
            session.supported_level = Some(sender);
        }
        self.answer_when_committed(PendingAnswer::Command { token, outcome }, effects);
    }

    /// Checks that need more than the image.
    fn check_command(
        &self,
        now_ms: u64,
        command: &Command,
        sender: FeatureLevel,
    ) -> Result<(), Failure> {
        let active = self.require_level(now_ms)?;
        if command.is_internal() {
            let message = "brokers are fenced and unfenced by their heartbeats";
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        if active.pending.waiting >= WAITING_MAX {
            let message = format!(
                "the controller is overloaded: {WAITING_MAX} requests are waiting; retry later"
            );
            return Err(Failure::new(ErrorCode::Overloaded, message));
        }
        if let Command::RegisterBroker(command) = command {
            levels::admit_broker(active, command.broker_id, sender)?;
            failures::check_other_run(active, now_ms, command)?;
        }
        Ok(())
    }

    fn require_active(&self) -> Result<&Active, Failure> {
        match (&self.failure, &self.active) {
            (Some(failure), _) => Err(failure.clone()),
            (None, Some(active)) => Ok(active),
            (None, None) => Err(not_controller(self.leader)),
        }
    }

    /// Proposes the records of `decide`, if there are any.
    pub(crate) fn propose_decided(
        &mut self,
        now_ms: u64,
        decide: impl FnOnce(&Image) -> Result<Vec<Record>, Failure>,
    ) -> Result<(), Failure> {
        self.extend_sessions_after_stall(now_ms);
        let records = decide(&self.require_level(now_ms)?.image)?;
        if !records.is_empty() {
            self.propose(records)?;
        }
        Ok(())
    }

    /// Decides a command on all earlier decisions, and proposes the records to the quorum.
    fn decide(&mut self, command: &Command) -> Result<Answer, Failure> {
        let image = &self.require_active()?.image;
        let (records, answer) = image.decide(command)?;
        let lowerable = image.lowerable_by(command);
        self.propose_decision(records, answer).inspect(|_| self.lower_minimums(lowerable))
    }

    fn propose_decision(
        &mut self,
        records: Vec<Record>,
        mut answer: Answer,
    ) -> Result<Answer, Failure> {
        if records.is_empty() {
            return Ok(answer);
        }
        let id = self.propose(records)?;
        if let Answer::BrokerRegistered { broker_epoch } = &mut answer {
            *broker_epoch = id.index;
        }
        Ok(answer)
    }

    /// Proposes records that were decided on the active controller's image, and applies them to it.
    fn propose(&mut self, records: Vec<Record>) -> Result<EntryId, Failure> {
        let active = self.active.as_mut().expect("only the active controller decides");
        let raised = records.iter().find_map(Record::raised_level);
        if raised.unwrap_or(active.image.feature_level()) < FeatureLevel::MINIMUM {
            return Err(below_minimum());
        }
        let entry = LogEntry::new(active.image.feature_level(), records);
        let proposed = self.quorum.propose(&entry);
        let id = proposed.map_err(|error| not_proposed(&error, self.leader))?;
        assert_eq!(id.term, self.term, "a deposed leader has left the active state");
        // The quorum may have added entries of its own, such as changes of voters.
        while active.image.metadata_index() < id.index {
            let index = active.image.metadata_index();
            active.image.apply(index, &[]).expect("an entry without records always applies");
        }
        active
            .image
            .apply(id.index, &entry.records)
            .expect("a decision applies to the image it was made on");
        if let Some(level) = raised {
            tracing::info!(%level, "raising the feature level; nodes below it can no longer join");
        }
        active.pending.push(id);
        self.wants_flush = true;
        Ok(id)
    }

    /// Decides a command of the controller itself. If that fails, the next tick tries again.
    fn decide_internal(&mut self, command: &Command) -> Option<Answer> {
        let decided = self.decide(command);
        decided
            .inspect_err(
                |error| tracing::warn!(%error, ?command, "an internal command failed; retrying"),
            )
            .ok()
    }

    /// Answers once all decisions made so far are committed.
    fn answer_when_committed(
        &mut self,
        waiting: PendingAnswer,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let now = match &mut self.active {
            Some(active) => active.pending.wait(waiting),
            None => Some(waiting),
        };
        if let Some(waiting) = now {
            effects.push(self.answer(waiting));
        }
    }

    /// The answer, according to the committed image.
    fn answer(&self, waiting: PendingAnswer) -> ControllerEffect {
        match waiting {
            PendingAnswer::Command { token, outcome } => {
                let metadata_index = self.committed.metadata_index();
                let outcome = outcome.map(|answer| CommittedAnswer { answer, metadata_index });
                ControllerEffect::Answer { token, outcome }
            }
            PendingAnswer::Heartbeat { token, broker_id } => {
                let outcome = self.heartbeat_outcome(broker_id);
                ControllerEffect::HeartbeatAnswer { token, outcome }
            }
        }
    }

    fn step_quorum(
        &mut self,
        now_ms: u64,
        event: QuorumEvent,
        effects: &mut Vec<ControllerEffect>,
    ) {
        self.track_peers(now_ms, &event);
        let mut actions = std::mem::take(&mut self.actions);
        self.quorum.step(now_ms, event, &mut actions);
        let entries = Vec::new();
        let answers = Vec::new();
        let last_image = Arc::clone(&self.committed);
        let mut unpublished = Unpublished { entries, answers, last_image };
        for action in actions.drain(..) {
            match action {
                QuorumAction::Send { to, message, is_sign_of_life } => {
                    effects.push(ControllerEffect::Send { to, message, is_sign_of_life });
                }
                QuorumAction::Committed(entry) => {
                    self.commit(now_ms, entry, &mut unpublished, effects);
                }
                QuorumAction::Restored { image } => {
                    self.publish(&mut unpublished, effects);
                    self.committed = Arc::new(image);
                    unpublished.last_image = Arc::clone(&self.committed);
                    let image = Arc::clone(&self.committed);
                    let entries = Vec::new();
                    effects.push(ControllerEffect::Published { image, entries });
                }
                QuorumAction::Role { term, leader, is_leader } => {
                    self.publish(&mut unpublished, effects);
                    self.change_role(term, leader, is_leader, effects);
                }
                QuorumAction::Failed { error } => {
                    self.publish(&mut unpublished, effects);
                    self.fail(&error.to_string(), effects);
                }
            }
        }
        self.actions = actions;
        self.publish(&mut unpublished, effects);
        if self.committed.feature_level() < FeatureLevel::MINIMUM {
            self.advance_level(now_ms);
        }
        self.fence_lost_leader(now_ms);
        let is_due = std::mem::take(&mut self.has_left_old_formats) || self.quorum.wants_snapshot();
        if is_due
            && self.failure.is_none()
            && self.committed.feature_level() >= FeatureLevel::MINIMUM
            && let Err(error) = self.quorum.snapshot(&self.committed)
        {
            tracing::warn!(%error, "cannot take a snapshot of the metadata; its log keeps growing");
        }
    }

    /// The former leader's broker sent its heartbeats in-process, so the quorum's connection stands for them. The
    /// successor need not wait: a majority has lost that node, or that majority would not have elected another.
    fn fence_lost_leader(&mut self, now_ms: u64) {
        if let Some(active) = &mut self.active
            && let Some(node) = self.lost_leader.take()
            && self.lost_peers.contains(&node)
        {
            active.sessions.end(node);
            self.fence_expired(now_ms);
        }
    }

    fn track_peers(&mut self, now_ms: u64, event: &QuorumEvent) {
        match event {
            QuorumEvent::Flush => self.wants_flush = false,
            QuorumEvent::PeerLost { node } => {
                self.lost_peers.insert(*node);
                if self.leader == Some(*node) {
                    self.lost_leader = Some(*node);
                }
                if let Some(active) = &mut self.active {
                    active.sessions.shorten(*node, now_ms);
                    active.reports.forget(*node);
                }
            }
            QuorumEvent::Received { from, .. } => {
                if self.lost_peers.remove(&from.node)
                    && let Some(active) = &mut self.active
                {
                    active.sessions.extend(from.node, now_ms);
                }
            }
            _ => {}
        }
    }

    fn commit(
        &mut self,
        now_ms: u64,
        entry: Committed,
        unpublished: &mut Unpublished,
        effects: &mut Vec<ControllerEffect>,
    ) {
        if self.failure.is_some() {
            return;
        }
        if self.leads {
            unpublished.answers.extend(unclean_elections(&self.committed, &entry.records));
        }
        let id = EntryId { index: entry.index, term: entry.term };
        let image = Arc::make_mut(&mut self.committed);
        let was_old = image.feature_level() < FeatureLevel::MINIMUM && !founding::is_new(image);
        if let Err(error) = image.apply(id.index, &entry.records) {
            // The image is incomplete now. The last published one stays, and later answers become
            // refusals.
            self.committed = Arc::clone(&unpublished.last_image);
            unpublished.entries.clear();
            let failure = self.fail(&error.to_string(), effects);
            let answers =
                unpublished.answers.drain(..).filter_map(|answer| answer.into_refusal(&failure));
            effects.extend(answers);
            return;
        }
        self.has_left_old_formats |= was_old && image.feature_level() >= FeatureLevel::MINIMUM;
        unpublished.entries.push(entry);
        if let Some(active) = &mut self.active {
            let settled = active.pending.settle(id);
            unpublished.answers.extend(settled.into_iter().map(|waiting| self.answer(waiting)));
        } else if self.leads && id.term == self.term {
            self.become_active(now_ms, id);
            let term = self.term;
            let leader = self.leader;
            unpublished.answers.push(ControllerEffect::Role { term, leader, is_active: true });
        }
    }

    fn publish(&self, unpublished: &mut Unpublished, effects: &mut Vec<ControllerEffect>) {
        let entries = std::mem::take(&mut unpublished.entries);
        if !entries.is_empty() {
            unpublished.last_image = Arc::clone(&self.committed);
            let image = Arc::clone(&self.committed);
            effects.push(ControllerEffect::Published { image, entries });
        }
        effects.append(&mut unpublished.answers);
    }

    fn change_role(
        &mut self,
        term: u64,
        leader: Option<NodeId>,
        is_leader: bool,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let is_same = is_leader && self.leads && term == self.term;
        (self.term, self.leader, self.leads) = (term, leader, is_leader);
        if leader.is_some() && !is_leader {
            self.lost_leader = None;
        }
        if is_same {
            return;
        }
        // The next leader may or may not commit the entries that are still in the log.
        self.refuse_pending(&not_controller(leader), effects);
        self.wants_flush = is_leader;
        effects.push(ControllerEffect::Role { term, leader, is_active: false });
    }

    /// `first` is the first entry of this controller's term.
    fn become_active(&mut self, now_ms: u64, first: EntryId) {
        let previous_term = self.quorum.term_before(first.index).unwrap_or(0);
        let timeout_ms = self.config.broker_session_timeout_ms;
        let mut sessions = Sessions::fresh(&self.committed, now_ms, timeout_ms);
        for node in &self.lost_peers {
            sessions.shorten(*node, now_ms);
        }
        self.active = Some(Active {
            image: Image::clone(&self.committed),
            pending: Pending::default(),
            sessions,
            reports: ControllerReports::new(now_ms),
            upgrade: UpgradeTimer::new(now_ms, previous_term),
            maintenance: Maintenance::new(now_ms, &self.config),
            healing: Healing::default(),
        });
    }

    /// Refuses everything that waits: this node will not learn the outcome.
    fn refuse_pending(&mut self, failure: &Failure, effects: &mut Vec<ControllerEffect>) {
        let Some(mut active) = self.active.take() else { return };
        self.wants_flush = false;
        let answers = active.pending.abandon().map(|waiting| match waiting {
            PendingAnswer::Command { token, .. } => {
                ControllerEffect::Answer { token, outcome: Err(abandoned(failure)) }
            }
            PendingAnswer::Heartbeat { token, .. } => {
                ControllerEffect::HeartbeatAnswer { token, outcome: Err(failure.clone()) }
            }
        });
        effects.extend(answers);
    }

    fn fail(&mut self, error: &str, effects: &mut Vec<ControllerEffect>) -> Failure {
        let message =
            format!("this controller cannot change metadata until its node is restarted: {error}");
        let failure = Failure::new(ErrorCode::StorageFailed, message.clone());
        // First, so that this node knows of the failure before any client does.
        effects.push(ControllerEffect::Failed { message });
        self.refuse_pending(&failure, effects);
        self.failure = Some(failure.clone());
        failure
    }
}

impl<Q> fmt::Debug for ControllerMachine<Q> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ControllerMachine")
            .field("metadata_index", &self.committed.metadata_index())
            .field("term", &self.term)
            .field("leader", &self.leader)
            .field("is_active", &self.active.is_some())
            .field("failure", &self.failure)
            .finish_non_exhaustive()
    }
}
