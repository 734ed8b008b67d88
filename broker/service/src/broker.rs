//! A [`Node`] with everything that its request handlers use: coordinators, replication, lag.

use std::{
    net::IpAddr,
    ops::Deref,
    sync::{Arc, atomic::AtomicU32},
    time::Duration,
};

use tidemark_connection::{BufferPool, ProducerThreads};
use tidemark_node::{
    Node, balancer::BalancerStatus, coordinators::Coordinators, lag::LagWatch, queues::Queues,
    registry::Registry, replicas::Sessions,
};
use tidemark_protocol::Failure;
use tidemark_runtime::metrics::connections::{Rejection, Traffic};
use tidemark_security::{
    access::{AnonymousAccess, Caller, ConnectionSlot, ConnectionSlots, Identity, Refusals},
    audit::AuditLog,
    login::{Issuers, Logins},
    quotas::Excess,
    quotas::Quotas,
};

/// One running broker, as the request handlers of both protocols see it.
///
/// It dereferences to its [`Node`], so a handler writes `broker.image()` whichever layer an item is
/// in. The layers below the handlers take a `&Node` and cannot reach back up.
#[derive(Debug)]
pub struct Broker {
    pub node: Arc<Node>,
    pub coordinators: Arc<Coordinators>,
    /// Measures the lag of consumer groups.
    pub lag: Arc<LagWatch>,
    pub balancer: Arc<BalancerStatus>,
    pub registry: Arc<Registry>,
    pub queues: Arc<Queues>,
    /// Followers of the partitions that this broker leads.
    pub sessions: Arc<Sessions>,
    pub quotas: Quotas,
    pub refusals: Refusals,
    pub audit_log: Arc<AuditLog>,
    pub logins: Arc<Logins>,
    pub slots: ConnectionSlots,
    pub read_buffers: BufferPool,
    pub producer_threads: ProducerThreads,
    /// The source of fetch session ids.
    pub fetch_sessions_created: AtomicU32,
}

impl Deref for Broker {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl Broker {
    /// Whether any client has a quota.
    pub fn has_quotas(&self) -> bool {
        !self.images.borrow().access().quotas.is_empty()
    }

    /// Charges a new connection to its address's quota. Returns the delay before it is served, or `None` to reject it.
    pub fn charge_connection(&self, ip: IpAddr) -> Option<Duration> {
        let now = self.clock.now();
        let account = self.quotas.of_address(&self.image(), ip, now);
        let delay = account.map_or(Some(Duration::ZERO), |account| account.try_reserve(1, now))?;
        Some(self.throttled(Traffic::Connections, delay))
    }

    /// Whether other nodes must present a certificate of this cluster.
    pub fn demands_certificates(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_enforced())
    }

    /// Rejects clients of a node with TLS until its metadata is current. Without the current ACLs,
    /// the node could allow them everything, and forward their changes to the controllers.
    pub fn require_rules(&self, identity: &Identity) -> Result<(), Failure> {
        let needs_none = matches!(identity, Identity::Node(_) | Identity::Administrator);
        if needs_none || self.tls.is_none() { Ok(()) } else { self.require_current() }
    }

    /// The issuers whose tokens are accepted for authentication.
    pub fn token_issuers(&self) -> Option<Arc<Issuers>> {
        self.tls.as_ref()?.token_issuers()
    }

    /// What the ACLs allow unauthenticated clients to do.
    pub fn anonymous_access(&self) -> AnonymousAccess {
        self.slots.anonymous_access(self.image().access())
    }

    /// Evicts one unauthenticated connection if ACLs are enforced. Returns whether it did.
    pub fn evict_unauthenticated(&self) -> bool {
        self.image().access().enforced && self.slots.evict_unauthenticated()
    }

    /// Counts a client's connection that was refused, and logs one at the limit.
    pub fn connection_refused(&self, excess: Excess) {
        match excess {
            Excess::CreationRate => self.metrics.connections().over_quota(),
            Excess::Connections => {
                self.metrics.connections().rejected(Rejection::Limit);
                if self.slots.is_warning_due() {
                    tracing::warn!("refusing new clients: {excess}");
                }
            }
        }
    }

    /// Exempts a connection from eviction for as long as the caller's credentials are valid.
    pub fn mark_authenticated(&self, caller: &Caller, slot: &ConnectionSlot) {
        slot.mark_authenticated(&caller.identity);
        // The password may have changed during the authentication.
        if caller.identity.has_lapsed(self.image().access(), self.clock.wall_ms()) {
            slot.close();
        }
    }

    /// Records that a client waits for its quota, and returns `pause`.
    pub fn throttled(&self, traffic: Traffic, pause: Duration) -> Duration {
        if !pause.is_zero() {
            self.metrics.connections().throttled(traffic, pause);
        }
        pause
    }
}
