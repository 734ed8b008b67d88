//! Group membership: a dedicated task sends heartbeats, independently of record processing.
//!
//! The task tells the consumer which partitions are assigned, and the consumer reports which ones
//! it is reading. The task tracks the session timeout locally, from the moment it *sent* the last
//! heartbeat that got a response. After the timeout the member owns no partitions, even if no
//! broker could tell it so. The task never drops partitions or commits offsets; the consumer does.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tidemark_protocol::{
    ErrorCode, TopicPartition,
    messages::{GroupHeartbeatRequest, GroupHeartbeatResponse, GroupSubscription},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::config::GroupConfig;
use crate::{coordinator::Coordinator, error::RequestError, tasks::Backoff};

/// Epochs with a special meaning in a heartbeat.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;
const LEAVE_TEMPORARILY: i32 = -2;
/// How long the broker may hold an answer while there is nothing new.
const HOLD: Duration = Duration::from_secs(2);
/// Time limit for an answer, on top of `HOLD`, before the session timeout is known.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for leaving the group.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// A new coordinator refuses the first request to leave as possibly stale.
const LEAVE_ATTEMPTS_MAX: usize = 2;
/// How often to check whether the program has left a poll.
const POLLING_CHECK: Duration = Duration::from_secs(1);

/// The member's state, for the consumer.
#[derive(Clone, Debug, Default)]
pub(super) struct Membership {
    /// Grows whenever all partitions are lost.
    pub(super) incarnation: u64,
    pub(super) epoch: i32,
    pub(super) assigned: Arc<BTreeSet<TopicPartition>>,
    pub(super) state: MemberState,
    /// The broker's message while another member uses this member's instance name.
    pub(super) place_taken: Option<Arc<str>>,
}

#[derive(Clone, Debug, Default)]
pub(super) enum MemberState {
    /// Joining, or joined.
    #[default]
    In,
    /// Lost all partitions; joins again as soon as the consumer has dropped them.
    Lost(Loss),
    /// Cannot be a member.
    Failed(RequestError),
}

/// Why all partitions were lost.
#[derive(Clone, Debug)]
pub(super) enum Loss {
    /// The program did not poll within `max_poll_interval`.
    MissedProcessingDeadline,
    /// No heartbeat was answered within the session timeout.
    SessionEnded,
    /// The coordinator has removed this member, for example because it took too long to give up
    /// partitions.
    Removed(String),
}

impl fmt::Display for Loss {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MissedProcessingDeadline => {
                out.write_str("the program did not poll within max_poll_interval")
            }
            Self::SessionEnded => out.write_str("no heartbeat response within the session timeout"),
            Self::Removed(why) => out.write_str(why),
        }
    }
}

/// The partitions that the consumer reads, for the coordinator.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadSet {
    pub(super) incarnation: u64,
    pub(super) partitions: BTreeSet<TopicPartition>,
}

/// Since when the program has been processing records; `None` while it polls.
#[derive(Debug)]
pub(super) struct Processing(Mutex<Option<Instant>>);

impl Processing {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Some(Instant::now())))
    }

    pub(super) fn set(&self, since: Option<Instant>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = since;
    }

    fn since(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The task that sends the heartbeats.
pub(super) struct Member {
    pub(super) id: Arc<str>,
    pub(super) config: Arc<GroupConfig>,
    pub(super) coordinator: Coordinator,
    pub(super) membership: watch::Sender<Membership>,
    pub(super) read_set: watch::Receiver<ReadSet>,
    pub(super) processing: Arc<Processing>,
    pub(super) closing: CancellationToken,
    pub(super) sequence: u64,
}

/// Why a session ended.
enum End {
    Closed,
    Lost(Loss),
    Failed(RequestError),
}

/// One session as a member, from joining to leaving or losing everything.
struct MemberSession {
    epoch: i32,
    /// The partitions in the last answer. The consumer may read them from then on.
    assigned: BTreeSet<TopicPartition>,
    /// When the session times out; `None` before the first answer.
    ends_at: Option<Instant>,
    answer_timeout: Duration,
    backoff: Backoff,
}

impl Member {
    /// Joins the group, and joins again after a loss, until the member is closed or an error is
    /// final.
    pub(super) async fn run(mut self) {
        loop {
            let mut session = MemberSession {
                epoch: JOIN,
                assigned: BTreeSet::new(),
                ends_at: None,
                answer_timeout: FIRST_ANSWER_TIMEOUT,
                backoff: self.coordinator.cluster().backoff(),
            };
            match self.run_session(&mut session).await {
                End::Closed => return self.leave(&session, false).await,
                End::Failed(error) => {
                    tracing::warn!(group = self.config.group, %error, "cannot join the group");
                    self.publish(|membership| membership.state = MemberState::Failed(error));
                    return;
                }
                End::Lost(loss) => {
                    tracing::warn!(group = self.config.group, %loss, "lost all partitions");
                    let missed = matches!(loss, Loss::MissedProcessingDeadline);
                    self.publish(|membership| {
                        membership.incarnation += 1;
                        membership.state = MemberState::Lost(loss);
                        membership.assigned = Arc::default();
                    });
                    if missed {
                        self.leave(&session, true).await;
                    }
                    // Joining implies that the member reads no partitions, so the consumer must
                    // have dropped them all.
                    let incarnation = self.membership.borrow().incarnation;
                    let dropped = self.read_set.wait_for(|read| read.incarnation == incarnation);
                    tokio::select! {
                        dropped = dropped => if dropped.is_err() { return },
                        () = self.closing.cancelled() => return,
                    }
                    self.publish(|membership| membership.state = MemberState::In);
                }
            }
        }
    }

    async fn run_session(&mut self, session: &mut MemberSession) -> End {
        loop {
            let request = self.heartbeat(session);
            let sent_at = Instant::now();
            let hold = Duration::from_millis(request.wait_ms.into());
            let asked =
                self.coordinator.try_ask(&request, hold, sent_at + hold + session.answer_timeout);
            let answer = tokio::select! {
                answer = asked => answer,
                end = session_end(&self.closing, &self.processing, &self.config, session.ends_at) => return end,
                // The partitions that are read have changed: tell the coordinator at once, without
                // waiting for the held answer.
                changed = self.read_set.changed() => {
                    if changed.is_err() {
                        return End::Closed;
                    }
                    continue;
                }
            };
            let pause = match answer {
                Ok(answer) => self.answered(session, sent_at, answer),
                Err(error) => {
                    self.report_place_taken(&error);
                    match after_error(session, error) {
                        Ok(pause) => pause,
                        Err(end) => return end,
                    }
                }
            };
            tokio::select! {
                () = sleep_until(Instant::now() + pause) => {}
                end = session_end(&self.closing, &self.processing, &self.config, session.ends_at) => return end,
                changed = self.read_set.changed() => if changed.is_err() { return End::Closed },
            }
        }
    }

    /// Handles an answer; returns the pause before the next heartbeat.
    fn answered(
        &self,
        session: &mut MemberSession,
        sent_at: Instant,
        answer: GroupHeartbeatResponse,
    ) -> Duration {
        let session_timeout = Duration::from_millis(answer.session_timeout_ms.into());
        session.ends_at = Some(sent_at + session_timeout);
        session.answer_timeout = (session_timeout / 3).max(Duration::from_millis(200));
        session.backoff.reset();
        session.epoch = answer.epoch;
        if self.membership.borrow().place_taken.is_some() {
            self.publish(|membership| membership.place_taken = None);
        }
        let is_new = answer.assignment.is_some();
        if let Some(assignment) = answer.assignment {
            session.assigned = assignment.into_iter().collect();
        }
        if is_new || self.membership.borrow().epoch != session.epoch {
            let (epoch, assigned) = (session.epoch, &session.assigned);
            self.publish(|membership| {
                membership.epoch = epoch;
                if *membership.assigned != *assigned {
                    membership.assigned = Arc::new(assigned.clone());
                }
            });
        }
        Duration::from_millis(answer.heartbeat_interval_ms.into())
    }

    /// Reports once that another member uses this member's instance name.
    fn report_place_taken(&self, error: &RequestError) {
        let RequestError::Refused(failure) = error else { return };
        if failure.code == ErrorCode::UnreleasedInstance
            && self.membership.borrow().place_taken.is_none()
        {
            tracing::warn!(group = self.config.group, %failure, "waiting for another member with this instance id to leave");
            self.publish(|membership| {
                membership.place_taken = Some(failure.message.as_str().into());
            });
        }
    }

    fn heartbeat(&mut self, session: &MemberSession) -> GroupHeartbeatRequest {
        self.sequence += 1;
        let is_joining = session.epoch == JOIN;
        let read = self.read_set.borrow_and_update();
        // The partitions that are read, and those that may be at any moment.
        let owned = read.partitions.union(&session.assigned).copied().collect::<Vec<_>>();
        drop(read);
        let config = &self.config;
        let max_poll_ms = u32::try_from(config.max_poll_interval.as_millis()).unwrap_or(u32::MAX);
        let subscription =
            GroupSubscription { topics: config.topics.clone(), regex: config.pattern.clone() };
        GroupHeartbeatRequest {
            group: config.group.clone(),
            member: self.id.to_string(),
            epoch: session.epoch,
            sequence: self.sequence,
            instance: config.instance.clone(),
            rack: config.rack.clone(),
            client_id: self.coordinator.cluster().config().client_id.clone(),
            subscription: is_joining.then_some(subscription),
            // The consumer gives up partitions only during a poll.
            rebalance_timeout_ms: is_joining.then_some(max_poll_ms.max(1)),
            assignor: config.assignor.clone(),
            owned: (!is_joining).then_some(owned),
            missed_processing_deadline: false,
            wait_ms: if is_joining { 0 } else { millis(HOLD) },
        }
    }

    /// Leaves the group, so that other members need not wait for the session timeout.
    async fn leave(&mut self, session: &MemberSession, missed_processing_deadline: bool) {
        if session.epoch == JOIN && session.ends_at.is_none() {
            return;
        }
        let is_static = self.config.instance.is_some() && !missed_processing_deadline;
        let deadline = Instant::now() + LEAVE_TIMEOUT;
        for _ in 0..LEAVE_ATTEMPTS_MAX {
            let request = GroupHeartbeatRequest {
                epoch: if is_static { LEAVE_TEMPORARILY } else { LEAVE },
                subscription: None,
                owned: None,
                missed_processing_deadline,
                wait_ms: 0,
                ..self.heartbeat(session)
            };
            let left = self.coordinator.try_ask(&request, Duration::ZERO, deadline).await;
            let Err(error) = left else { return };
            tracing::debug!(group = self.config.group, %error, "could not leave the group");
            if error.code() != Some(ErrorCode::StaleRequest) {
                return;
            }
        }
    }

    fn publish(&self, change: impl FnOnce(&mut Membership)) {
        self.membership.send_modify(change);
    }
}

/// Decides after an error: the pause before a retry, or the end of the session.
fn after_error(session: &mut MemberSession, error: RequestError) -> Result<Duration, End> {
    match error.code() {
        Some(ErrorCode::UnknownMember | ErrorCode::FencedMemberEpoch) if session.epoch != JOIN => {
            Err(End::Lost(Loss::Removed(error.to_string())))
        }
        // A later request of this member overtook this one. The next one has a higher sequence.
        Some(ErrorCode::StaleRequest) => Ok(session.backoff.after_failure()),
        _ if error.is_retriable() => {
            tracing::debug!(%error, "a heartbeat got no response");
            Ok(session.backoff.after_failure())
        }
        _ => Err(End::Failed(error)),
    }
}

/// Returns when the session has to end.
async fn session_end(
    closing: &CancellationToken,
    processing: &Processing,
    config: &GroupConfig,
    ends_at: Option<Instant>,
) -> End {
    let timeout = async {
        match ends_at {
            Some(at) => sleep_until(at).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = closing.cancelled() => End::Closed,
        () = timeout => End::Lost(Loss::SessionEnded),
        () = overdue(processing, config.max_poll_interval) => {
            End::Lost(Loss::MissedProcessingDeadline)
        }
    }
}

/// Returns when the program has not polled for `max_poll_interval`.
async fn overdue(processing: &Processing, max_poll_interval: Duration) {
    loop {
        match processing.since() {
            Some(since) if since + max_poll_interval <= Instant::now() => return,
            Some(since) => sleep_until(since + max_poll_interval).await,
            // The program is polling, so it cannot be overdue earlier.
            None => sleep_until(Instant::now() + max_poll_interval.min(POLLING_CHECK)).await,
        }
    }
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
