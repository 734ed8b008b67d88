//! The audit log: its events, the search, and the requests by which nodes store events.
//!
//! Users choose most of the text in an event. A reader must escape it before showing it.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{NodeId, Offset, TimestampMs, wildcard};

/// An administrative change, a failed authentication, a denial, or a gap in the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditEvent {
    /// When the outcome was known; for repeats, that of the first one.
    pub time_ms: TimestampMs,
    /// The node that received the request.
    pub node: NodeId,
    pub actor: AuditActor,
    /// Such as `topic.delete`.
    pub action: String,
    /// The name of the topic, group, user or other resource.
    pub resource: String,
    pub outcome: AuditOutcome,
    /// Why the outcome is not a success.
    pub reason: Option<String>,
    /// What has changed or, without a success, what was to change.
    pub changes: Vec<AuditChange>,
    /// The number of identical requests that the event stands for.
    pub count: u64,
    /// The time of the last of them.
    pub last_ms: TimestampMs,
    /// When the node's process started. With `node` and `sequence` it identifies the event.
    pub run: TimestampMs,
    /// Increases with each event of a run.
    pub sequence: u64,
}

impl AuditEvent {
    /// The action of an event that stands for missing ones.
    pub const GAP: &str = "audit.gap";

    /// An event without a time and a node, which the node that records it adds.
    pub fn new(actor: AuditActor, action: &str, resource: &str, outcome: AuditOutcome) -> Self {
        Self {
            time_ms: 0,
            node: 0,
            actor,
            action: action.to_owned(),
            resource: resource.to_owned(),
            outcome,
            reason: None,
            changes: Vec::new(),
            count: 1,
            last_ms: 0,
            run: 0,
            sequence: 0,
        }
    }
}

/// Who sent a request, from where, and how.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditActor {
    pub user: String,
    /// `user`, `external`, `anonymous`, `administrator`, `node`, or `unverified` for the name in a
    /// failed authentication. It tells the administrator from a user of that name.
    pub user_type: String,
    /// The client's IP address, if it is known.
    pub address: Option<String>,
    /// `native`, `kafka`, `http`, `grpc`, `registry`, `console`, `tls` for a failed handshake, or
    /// `internal`.
    pub protocol: String,
    /// The IP address of the gateway, console or relay that passed the request on, and that the other
    /// fields come from.
    pub via: Option<String>,
}

impl AuditActor {
    pub fn new(user: &str, user_type: &str, address: Option<IpAddr>, protocol: &str) -> Self {
        Self {
            user: user.to_owned(),
            user_type: user_type.to_owned(),
            address: address.map(|address| address.to_canonical().to_string()),
            protocol: protocol.to_owned(),
            via: None,
        }
    }
}

/// One value before and after a request. `None`: it does not exist, or has its default.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditChange {
    pub name: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

impl AuditChange {
    pub fn new(name: String, old: Option<String>, new: Option<String>) -> Self {
        Self { name, old, new }
    }
}

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum AuditOutcome {
    Success,
    /// It was rejected for a reason other than permissions.
    Failure,
    /// Authentication failed, or the user may not do this.
    Denied,
    /// It timed out or was interrupted, and may have taken effect.
    Unknown,
}

impl AuditOutcome {
    pub const ALL: &[Self] = &[Self::Success, Self::Failure, Self::Denied, Self::Unknown];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Failure => "failure",
            Self::Denied => "denied",
            Self::Unknown => "unknown",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|outcome| outcome.name() == name)
    }
}

/// Which events to find. In the patterns, `*` matches any sequence of characters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditQuery {
    pub since_ms: TimestampMs,
    /// Exclusive.
    pub until_ms: Option<TimestampMs>,
    pub user: Option<String>,
    /// `topic` also matches `topic.create` and the other actions with that prefix.
    pub action: Option<String>,
    pub resource: Option<String>,
    pub outcome: Option<AuditOutcome>,
    /// The client keeps this many of the newest matches; 0 stands for 10,000.
    pub limit: u32,
}

impl AuditQuery {
    /// Whether the event meets all conditions.
    pub fn matches(&self, event: &AuditEvent) -> bool {
        let allows = |pattern: &Option<String>, text: &str| {
            pattern.as_ref().is_none_or(|pattern| wildcard::matches(pattern, text))
        };
        event.last_ms >= self.since_ms
            && self.until_ms.is_none_or(|until_ms| event.time_ms < until_ms)
            && self.outcome.is_none_or(|outcome| outcome == event.outcome)
            && allows(&self.user, &event.actor.user)
            && allows(&self.resource, &event.resource)
            && self.matches_action(&event.action)
    }

    pub fn matches_action(&self, action: &str) -> bool {
        let kind = action.split_once('.').map_or(action, |(kind, _)| kind);
        self.action.as_ref().is_none_or(|it| it == kind || wildcard::matches(it, action))
    }
}

/// Searches the audit log, one page at a time. Any broker serves it.
///
/// It requires the ACL `alter cluster`. An event is a duplicate if its `sequence` is not above that
/// of an earlier one with the same `node` and `run`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SearchAuditRequest {
    pub query: AuditQuery,
    /// The `next` of the previous page. `None`: the first page, for which all nodes store their
    /// pending events.
    pub from: Option<Offset>,
}

impl SearchAuditRequest {
    pub fn new(query: AuditQuery, from: Option<Offset>) -> Self {
        Self { query, from }
    }
}

/// One page of matches, in the order in which they were stored. An event may be stored twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SearchAuditResponse {
    /// It may be empty before the last page.
    pub events: Vec<AuditEvent>,
    /// Where the next page begins. `None`: this is the last one.
    pub next: Option<Offset>,
    /// Why events may be missing, as sentences for people.
    pub gaps: Vec<String>,
}

/// A request between nodes about the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditStoreRequest {
    pub call: AuditCall,
}

impl AuditStoreRequest {
    pub fn new(call: AuditCall) -> Self {
        Self { call }
    }
}

/// What one node asks of another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AuditCall {
    /// Of any node: store your pending events now.
    Flush,
    /// Of the topic's leader: append these events.
    Append { events: Vec<AuditEvent> },
    /// Of the leader: read a page, unless your high watermark is below `stored_end`.
    Read { request: SearchAuditRequest, stored_end: Offset },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditStoreResponse {
    /// After a flush or an append: the offset below which the events are committed.
    pub stored_end: Offset,
    /// After a read.
    pub page: SearchAuditResponse,
}

/// Tells the audit log whose requests a connection passes on. It changes no permissions, and must
/// precede [`super::ActForRequest`].
///
/// Once nodes need certificates, it requires the cluster's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeclareActorRequest {
    /// Its `via` is replaced by the address of the connection.
    pub actor: AuditActor,
}

impl DeclareActorRequest {
    pub fn new(actor: AuditActor) -> Self {
        Self { actor }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeclareActorResponse {}
