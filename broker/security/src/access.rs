//! Identifies the caller of a request, and authorizes the request.

mod readers;
mod refusals;
mod slots;
pub mod tally;

use std::{
    fmt::{self, Display, Formatter},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use tidemark_controller::{
    Access,
    access::{ANONYMOUS, Asker},
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TimestampMs,
    messages::{Operation, ResourceKind, Verifier},
};

pub use self::{
    readers::readers,
    refusals::Refusals,
    slots::{AnonymousAccess, ConnectionSlot, ConnectionSlots},
};

/// The cluster, as rules name it.
pub const CLUSTER: Resource<'static> = Resource::new(ResourceKind::Cluster, "kafka-cluster");

/// A resource, as ACLs name it.
#[derive(Clone, Copy, Debug)]
pub struct Resource<'a> {
    pub kind: ResourceKind,
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    pub const fn new(kind: ResourceKind, name: &'a str) -> Self {
        Self { kind, name }
    }
}

/// What one client may have of addresses: one of IPv4, or the last 64 bits of IPv6. For counts by address.
pub(crate) fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// The error code for a denied resource of this kind.
pub fn not_authorized(resource: ResourceKind) -> ErrorCode {
    match resource {
        ResourceKind::Cluster => ErrorCode::NotAuthorized,
        ResourceKind::Topic => ErrorCode::TopicNotAuthorized,
        ResourceKind::Group => ErrorCode::GroupNotAuthorized,
        ResourceKind::TransactionalId => ErrorCode::TransactionNotAuthorized,
    }
}

/// The client that sent a request, as far as an answer depends on it. A request keeps the caller with which it began,
/// also when the connection logs in again.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The address at which the client reached this broker.
    pub local_address: SocketAddr,
    /// The client's address.
    pub peer_ip: IpAddr,
    pub identity: Identity,
}

/// As whom a connection is known: by its certificate or by its login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    Anonymous,
    /// A user of the cluster, with what its password was checked with.
    User(Arc<str>, Arc<Verifier>),
    /// An authority that the cluster trusts vouches for this name, by a certificate or a token. Rules name it like a user,
    /// and the cluster has no list of such names.
    External(Arc<str>),
    /// Has the key of the cluster, and may do everything.
    Administrator,
    /// A node of this cluster, which may do what only nodes may.
    Node(BrokerId),
}

/// Who it is, for people.
impl Display for Identity {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => out.write_str(ANONYMOUS),
            Self::User(name, _) | Self::External(name) => write!(out, "{name:?}"),
            Self::Administrator => out.write_str("the administrator"),
            Self::Node(node) => write!(out, "node {node}"),
        }
    }
}

impl Identity {
    /// Who has this name in rules.
    pub fn of_name(name: &str, access: &Access) -> Self {
        let verifier = access.users.get(name).and_then(|user| user.verifiers.first());
        match verifier {
            Some(verifier) => Self::User(name.into(), Arc::new(verifier.clone())),
            None => Self::External(name.into()),
        }
    }

    /// Its name in rules, if it has one of its own.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::User(name, _) | Self::External(name) => Some(name),
            Self::Anonymous | Self::Administrator | Self::Node(_) => None,
        }
    }

    /// When the password with which the user has logged in stops working, if it has been replaced. A user that was
    /// removed is told so, and keeps its connection.
    pub fn lapses_at_ms(&self, access: &Access) -> Option<TimestampMs> {
        let Self::User(name, verifier) = self else { return None };
        access.users.get(&**name).filter(|user| !user.verifiers.contains(verifier))?;
        let old = access.old_passwords.get(&**name).filter(|old| old.verifiers.contains(verifier));
        Some(old.map_or(TimestampMs::MIN, |old| old.until_ms))
    }

    pub fn has_lapsed(&self, access: &Access, now_ms: TimestampMs) -> bool {
        self.lapses_at_ms(access).is_some_and(|at_ms| at_ms <= now_ms)
    }
}

impl Caller {
    /// Whether the rules let the caller do it, whether they are enforced or not. A user that was removed has no rights
    /// at all, not even those of all users.
    pub fn may(&self, access: &Access, operation: Operation, resource: Resource<'_>) -> bool {
        let asker = match self.asker(access) {
            Ok(asker) => asker,
            Err(is_allowed) => return is_allowed,
        };
        access.allows(asker, operation, resource.kind, resource.name)
    }

    /// Like [`Self::may`], by [`Access::allows_request`].
    pub fn may_request(
        &self,
        access: &Access,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        match self.asker(access) {
            Ok(asker) => access.allows_request(asker, operation, resource.kind, resource.name),
            Err(is_allowed) => is_allowed,
        }
    }

    /// Whether there can be a resource of the kind to which the caller may do it.
    pub fn may_some(&self, access: &Access, operation: Operation, resource: ResourceKind) -> bool {
        let asker = match self.asker(access) {
            Ok(asker) => asker,
            Err(is_allowed) => return is_allowed,
        };
        access.allows_some(asker, operation, resource)
    }

    /// The caller as rules see it, or the answer to all questions where no rule counts.
    fn asker(&self, access: &Access) -> Result<Asker<'_>, bool> {
        let user = match &self.identity {
            Identity::Node(_) | Identity::Administrator => return Err(true),
            Identity::User(user, _) if !access.users.contains_key(&**user) => return Err(false),
            Identity::User(..) | Identity::External(_) | Identity::Anonymous => {
                self.identity.name()
            }
        };
        Ok(Asker { user, address: self.peer_ip })
    }

    /// The refusal for a topic that the caller may not know of.
    pub fn refusal_of_hidden(&self) -> Failure {
        let mut failure = self.refusal(Operation::Describe, Resource::new(ResourceKind::Topic, ""));
        if failure.code == ErrorCode::TopicNotAuthorized {
            "not authorized: no ACL allows the user to describe this topic"
                .clone_into(&mut failure.message);
        }
        failure
    }

    /// Why the caller may not do it, and how an administrator can allow it.
    pub fn refusal(&self, operation: Operation, resource: Resource<'_>) -> Failure {
        let Some(user) = self.identity.name() else {
            let message = "authentication required: no ACL allows this to anonymous clients";
            return Failure::new(ErrorCode::NotAuthenticated, message);
        };
        let asked = in_words(operation, resource);
        let message = format!(
            "no ACL allows user {user} to {asked:?}; an administrator can add one with `tidemark \
             user grant`"
        );
        Failure::new(not_authorized(resource.kind), message)
    }

    /// The same for the log, whose reader can make a user for a client that has none.
    pub fn refusal_for_log(&self, operation: Operation, resource: Resource<'_>) -> String {
        if self.identity != Identity::Anonymous {
            return self.refusal(operation, resource).message;
        }
        let asked = in_words(operation, resource);
        format!(
            "the client is not authenticated, and no ACL allows {ANONYMOUS} to {asked:?}; \
             `tidemark user create NAME --save DIR` creates a user and its client configuration"
        )
    }
}

/// As `tidemark user grant` takes it.
fn in_words(operation: Operation, resource: Resource<'_>) -> String {
    let (operation, kind) = (operation.name(), resource.kind.name());
    match resource.kind {
        ResourceKind::Cluster => format!("{operation} {kind}"),
        _ => format!("{operation} {kind} {}", resource.name),
    }
}
