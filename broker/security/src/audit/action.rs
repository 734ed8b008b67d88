//! The actions that audit events name. `docs/operations/audit.md` has the same list.

use tidemark_protocol::messages::{AuditEvent, Operation, ResourceKind};

macro_rules! actions {
    ($($variant:ident = $name:expr,)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Action { $($variant,)+ }

        impl Action {
            const ALL: &[Self] = &[$(Self::$variant,)+];

            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }
        }
    };
}

actions! {
    TopicCreate = "topic.create",
    TopicDelete = "topic.delete",
    TopicConfigure = "topic.configure",
    TopicAddPartitions = "topic.add-partitions",
    TopicTrim = "topic.trim",
    PartitionReassign = "partition.reassign",
    PartitionElect = "partition.elect",
    PartitionBalance = "partition.balance",
    GroupSeek = "group.seek",
    GroupUndoSeek = "group.undo-seek",
    GroupCommit = "group.commit",
    GroupDeleteOffsets = "group.delete-offsets",
    GroupDelete = "group.delete",
    GroupRemoveMember = "group.remove-member",
    GroupConfigure = "group.configure",
    GroupRequeue = "group.requeue",
    GroupSkip = "group.skip",
    GroupRedrive = "group.redrive",
    TransactionAbort = "transaction.abort",
    TransactionCommit = "transaction.commit",
    SchemaRegister = "schema.register",
    SchemaImport = "schema.import",
    SchemaDelete = "schema.delete",
    SchemaConfigure = "schema.configure",
    SchemaReserveIds = "schema.reserve-ids",
    UserCreate = "user.create",
    UserPassword = "user.password",
    UserDelete = "user.delete",
    UserExport = "user.export",
    AclCreate = "acl.create",
    AclDelete = "acl.delete",
    AclEnforce = "acl.enforce",
    QuotaConfigure = "quota.configure",
    MirrorStart = "mirror.start",
    MirrorPromote = "mirror.promote",
    MirrorAccept = "mirror.accept",
    MirrorDelete = "mirror.delete",
    BucketRestore = "bucket.restore",
    BrokerConfigure = "broker.configure",
    BrokerDrain = "broker.drain",
    BrokerUndrain = "broker.undrain",
    BrokerRemove = "broker.remove",
    ControllerAdd = "controller.add",
    ControllerRemove = "controller.remove",
    ClusterBalancer = "cluster.balancer",
    ClusterDefaults = "cluster.defaults",
    ClusterThrottle = "cluster.throttle",
    ClusterUpgrade = "cluster.upgrade",
    Login = "login",
    Impersonate = "node.impersonate",
    NodeRequest = "node.request",
    AuditSearch = "audit.search",
    AuditGap = AuditEvent::GAP,
    AuditHeartbeat = "audit.heartbeat",
}

impl Action {
    /// The action of a denied request that is not one of the above, such as `topic.write`.
    pub fn of_denial(kind: ResourceKind, operation: Operation) -> String {
        format!("{}.{}", kind.name(), operation.name())
    }

    /// Every action that an event can have.
    pub fn names() -> impl Iterator<Item = String> {
        let denials = ResourceKind::ALL.into_iter().flat_map(|kind| {
            Operation::ALL.into_iter().map(move |operation| Self::of_denial(kind, operation))
        });
        Self::ALL.iter().map(|action| action.name().to_owned()).chain(denials)
    }
}
