//! Identifies the user behind a request, and provides a client restricted to that user's ACLs.

use std::{convert::Infallible, fmt, sync::Arc};

use axum::{
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
};
use tidemark_client::{Admin, Client};
use tidemark_gateway::describe::author;
use tidemark_protocol::messages::{ActForRequest, AuditActor, Operation, ResourceKind};

use crate::{Console, failure::Failure, level::Level};

/// The cluster's name in ACLs.
pub(crate) const CLUSTER: &str = "kafka-cluster";

type Authorizer = dyn Fn(Operation, ResourceKind, Option<&str>) -> bool + Send + Sync;

/// An authenticated user. The server in front of [`Console::router`] adds it to the extensions of a
/// request, and the console then acts with this user's ACLs instead of its own.
#[derive(Clone)]
pub struct User {
    principal: ActForRequest,
    authorizer: Arc<Authorizer>,
}

impl User {
    /// `authorizer` tells whether ACLs allow the user an operation on a resource or, without a name, on
    /// any of that kind. It guards what the console serves from its own memory, and decides which
    /// buttons the page offers. The brokers authorize everything else.
    pub fn new(
        principal: ActForRequest,
        authorizer: impl Fn(Operation, ResourceKind, Option<&str>) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { principal, authorizer: Arc::new(authorizer) }
    }
}

impl fmt::Debug for User {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("User").field("principal", &self.principal).finish_non_exhaustive()
    }
}

/// The console with the permissions of one request's sender. Handlers get their client only from here.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) console: Console,
    /// `None`: no login is required, or the sender is the administrator.
    pub(crate) user: Option<User>,
    /// The sender for the audit log, which the server adds to the request like a [`User`].
    pub(crate) actor: Option<AuditActor>,
}

impl FromRequestParts<Console> for Session {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Infallible> {
        Ok(Self {
            console: console.clone(),
            user: parts.extensions.get().cloned(),
            actor: parts.extensions.get().cloned(),
        })
    }
}

impl Session {
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        let (sessions, address) = (&self.console.shared.sessions, self.console.address()?);
        let principal = self.user.as_ref().map(|user| user.principal.clone());
        Ok(sessions.client(&address, principal, self.actor.clone()).await?)
    }

    pub(crate) async fn admin(&self) -> Result<Admin, Failure> {
        Ok(self.client().await?.admin())
    }

    pub(crate) fn user_name(&self) -> Option<&str> {
        self.user.as_ref().map(|user| user.principal.user.as_str())
    }

    /// Who made a change, for a group's history.
    pub(crate) fn author(&self) -> String {
        self.user_name().map_or_else(|| "console".to_owned(), |name| author(name, "console"))
    }

    /// Checking first also keeps a page that polls from filling the brokers' logs with denials.
    pub(crate) fn may(&self, operation: Operation, kind: ResourceKind, name: &str) -> bool {
        self.user.as_ref().is_none_or(|user| (user.authorizer)(operation, kind, Some(name)))
    }

    /// Whether the page offers an action that needs this level of the console and this ACL. Without
    /// a name, the ACL may be that of any resource of the kind.
    pub(crate) fn offers(
        &self,
        level: Level,
        operation: Operation,
        kind: ResourceKind,
        name: Option<&str>,
    ) -> bool {
        self.console.level() >= level
            && self.user.as_ref().is_none_or(|user| (user.authorizer)(operation, kind, name))
    }

    /// Hides `what` from anonymous users of a console that only gives an overview.
    pub(crate) fn require_login_or_read(&self, what: &str) -> Result<(), Failure> {
        if self.user.is_some() || self.console.level() >= Level::Read {
            return Ok(());
        }
        let message = format!(
            "{what} are not shown without a login. Enforce ACLs and log in as a user, or start the \
             broker with `--console read`."
        );
        Err(Failure::new(StatusCode::FORBIDDEN, message))
    }

    /// `/metrics` needs the same permission.
    pub(crate) fn may_describe_cluster(&self) -> bool {
        self.may(Operation::Describe, ResourceKind::Cluster, CLUSTER)
    }
}
