//! Audits requests. A handler begins an [`Attempt`] with the old and new values, and ends it with the
//! request's outcome. [`Guarded`] records the denials.
//!
//! The modules `access`, `cluster`, `groups`, `registry` and `topics` describe the requests.
//! `writer` stores the events in the audit topic, and `search` reads them.

pub mod access;
pub mod cluster;
pub mod groups;
pub mod registry;
pub mod search;
pub mod store;
pub mod topics;
pub mod writer;

use std::fmt::Display;

use tidemark_controller::Image;
use tidemark_protocol::{
    ErrorCode, Failure, TopicId, TopicPartition,
    messages::{AuditChange, AuditEvent, AuditOutcome},
};
use tidemark_security::audit::Action;

use crate::Guarded;

/// A value that does not exist.
pub const NONE: Option<&str> = None;

/// An administrative request in progress. If it is dropped before its end, as when the client
/// disconnects, it is recorded with an unknown outcome.
#[derive(Debug)]
#[must_use]
pub struct Attempt {
    broker: Guarded,
    /// `None`: there is nothing to record.
    event: Option<AuditEvent>,
    message: Option<String>,
}

impl Guarded {
    /// Begins to audit a request.
    pub fn audit(&self, action: Action, resource: &str) -> Attempt {
        let event = AuditEvent::new(self.actor(), action.name(), resource, AuditOutcome::Unknown);
        Attempt { broker: self.attempting(action, resource), event: Some(event), message: None }
    }
}

impl Attempt {
    /// Adds a value before and after the request.
    pub fn with(
        mut self,
        name: &str,
        old: Option<impl Display>,
        new: Option<impl Display>,
    ) -> Self {
        self.note(name, old, new);
        self
    }

    /// Like [`Attempt::with`], in place.
    pub fn note(&mut self, name: &str, old: Option<impl Display>, new: Option<impl Display>) {
        if let Some(event) = &mut self.event {
            let (old, new) = (old.map(|it| it.to_string()), new.map(|it| it.to_string()));
            event.changes.push(AuditChange::new(name.to_owned(), old, new));
        }
    }

    /// Forgets the values so far, where the response has the real ones.
    pub fn clear(&mut self) {
        if let Some(event) = &mut self.event {
            event.changes.clear();
        }
    }

    /// Records nothing but a denial if the request only validates.
    pub fn unless(mut self, is_dry_run: bool) -> Self {
        self.event.take_if(|_| is_dry_run);
        self
    }

    /// Records nothing, because the request has turned out to change nothing.
    pub(crate) fn discard(&mut self) {
        self.event = None;
    }

    /// The broker for the request's checks, whose denials are recorded under this action.
    pub fn broker(&self) -> Guarded {
        self.broker.clone()
    }

    /// Serves the request, and records its outcome.
    pub async fn run<T, F>(self, serve: impl FnOnce(Guarded) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        self.run_and(serve, |_, _| {}).await
    }

    /// Like [`Attempt::run`]. `complete` adds what a successful response tells.
    pub async fn run_and<T, F>(
        mut self,
        serve: impl FnOnce(Guarded) -> F,
        complete: impl FnOnce(&mut Self, &T),
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let outcome = Box::pin(serve(self.broker())).await;
        if let Ok(response) = &outcome {
            complete(&mut self, response);
        }
        self.end(outcome.as_ref().err());
        outcome
    }

    /// Records a success, or the failure.
    pub fn end(mut self, failure: Option<&Failure>) {
        self.record(failure);
    }

    fn record(&mut self, failure: Option<&Failure>) {
        let Some(mut event) = self.event.take() else { return };
        event.outcome = match failure.map(|failure| failure.code) {
            None => AuditOutcome::Success,
            // The denial has its event already.
            Some(code) if is_denial(code) && self.broker.was_denied() => return,
            Some(code) if is_denial(code) => AuditOutcome::Denied,
            Some(code) if may_have_taken_effect(code) => AuditOutcome::Unknown,
            Some(_) => AuditOutcome::Failure,
        };
        event.reason = failure.map(|failure| match failure.code {
            // Their messages quote the schema.
            ErrorCode::InvalidSchema | ErrorCode::IncompatibleSchema => failure.code.name().into(),
            _ => failure.message.clone(),
        });
        self.broker.audit_log.record_saying(event, self.message.as_deref());
    }

    /// Records a request whose partitions have an outcome each: one event for those that succeeded,
    /// and one for those that failed.
    pub(crate) fn end_each<'a>(mut self, outcomes: impl IntoIterator<Item = Option<&'a Failure>>) {
        let Some(mut event) = self.event.take() else { return };
        let changes = std::mem::take(&mut event.changes);
        let mut kinds: Vec<(Option<&Failure>, AuditEvent)> = Vec::new();
        for (change, failure) in changes.into_iter().zip(outcomes) {
            let code = |failure: Option<&Failure>| failure.map(|failure| failure.code);
            let at = kinds.iter().position(|(first, _)| code(*first) == code(failure));
            let at = at.unwrap_or_else(|| {
                kinds.push((failure, event.clone()));
                kinds.len() - 1
            });
            kinds[at].1.changes.push(change);
        }
        for (failure, event) in kinds {
            self.event = Some(event);
            self.record(failure);
        }
    }

    /// Like [`Attempt::end_each`], for a request that may also fail as a whole.
    pub(crate) fn end_all<T>(self, outcome: Result<&[Result<T, Failure>], &Failure>) {
        match outcome {
            Ok(outcomes) => self.end_each(outcomes.iter().map(|one| one.as_ref().err())),
            Err(failure) => self.end(Some(failure)),
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if self.event.is_some() {
            let message = "the request was interrupted by a timeout, a disconnection or a shutdown";
            self.record(Some(&Failure::new(ErrorCode::Timeout, message)));
        }
    }
}

/// A leader or a coordinator may have made the change just before it lost its role.
fn may_have_taken_effect(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::Timeout
            | ErrorCode::NotReady
            | ErrorCode::NotLeader
            | ErrorCode::NotLeaderAfterAppend
            | ErrorCode::NotEnoughReplicasAfterAppend
            | ErrorCode::NotController
            | ErrorCode::NotCoordinator
            | ErrorCode::StorageFailed
            | ErrorCode::Internal
    )
}

fn is_denial(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotAuthenticated
            | ErrorCode::NotAuthorized
            | ErrorCode::TopicNotAuthorized
            | ErrorCode::GroupNotAuthorized
            | ErrorCode::TransactionNotAuthorized
    )
}

/// The name of a topic, or its id if there is no such topic.
fn topic_name(image: &Image, id: TopicId) -> String {
    image.topic_by_id(id).map_or_else(|| id.to_string(), |topic| topic.name.to_string())
}

/// Such as `orders/2`.
fn partition_name(image: &Image, id: TopicPartition) -> String {
    format!("{}/{}", topic_name(image, id.topic_id), id.partition)
}

/// Such as `1,2,3`.
pub fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
