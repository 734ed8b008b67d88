//! Messages for users and ACLs. The numeric codes match Kafka's.

use serde::{Deserialize, Serialize};

use super::data::wire_enum;
use crate::{Failure, TimestampMs};

/// The name under which rules know a client that has not logged in, as in Kafka.
pub const ANONYMOUS: &str = "ANONYMOUS";

/// A way to prove that one knows a password (RFC 5802).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum Mechanism {
    ScramSha256,
    ScramSha512,
}

wire_enum!(Mechanism { ScramSha256 = 1, ScramSha512 = 2 });

/// A SCRAM credential (RFC 5802): what a broker needs to check a password, and to prove to the
/// client that it knows the user. The client derives it, so no request contains the password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifier {
    pub mechanism: Mechanism,
    /// From 4,096 to 16,384.
    pub iterations: u32,
    /// Up to 1,024 bytes.
    #[serde(with = "serde_bytes")]
    pub salt: Vec<u8>,
    /// It has 32 bytes for SHA-256, and 64 for SHA-512.
    #[serde(with = "serde_bytes")]
    pub stored_key: Vec<u8>,
    /// The same length as `stored_key`.
    #[serde(with = "serde_bytes")]
    pub server_key: Vec<u8>,
}

/// Keys do not belong into logs.
impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Verifier")
            .field("mechanism", &self.mechanism)
            .field("iterations", &self.iterations)
            .finish_non_exhaustive()
    }
}

/// What a rule is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum ResourceKind {
    Topic,
    Group,
    /// There is one, named `kafka-cluster`.
    Cluster,
    TransactionalId,
}

wire_enum!(ResourceKind { Topic = 2, Group = 3, Cluster = 4, TransactionalId = 5 });

/// How a rule names resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum Pattern {
    /// By the whole name; `*` is each name except those of the internal topics.
    Literal,
    /// By the beginning of the name.
    Prefixed,
}

wire_enum!(Pattern { Literal = 3, Prefixed = 4 });

/// What is done to a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum Operation {
    /// In rules only: each of the others.
    All,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    /// For compatibility with Kafka's tools. No native API requires it.
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    /// On the cluster: getting a producer id without write access to any topic.
    IdempotentWrite,
}

wire_enum!(Operation {
    All = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12
});

impl ResourceKind {
    /// Every kind.
    pub const ALL: [Self; 4] = [Self::Topic, Self::Group, Self::Cluster, Self::TransactionalId];

    /// The word for it in commands and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Group => "group",
            Self::Cluster => "cluster",
            Self::TransactionalId => "transactional-id",
        }
    }
}

impl Operation {
    /// Every operation.
    pub const ALL: [Self; 11] = [
        Self::All,
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Alter,
        Self::Describe,
        Self::ClusterAction,
        Self::DescribeConfigs,
        Self::AlterConfigs,
        Self::IdempotentWrite,
    ];

    /// The word for it in commands and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Read => "read",
            Self::Write => "write",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::Alter => "alter",
            Self::Describe => "describe",
            Self::ClusterAction => "cluster-action",
            Self::DescribeConfigs => "describe-configs",
            Self::AlterConfigs => "alter-configs",
            Self::IdempotentWrite => "idempotent-write",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum Permission {
    Deny,
    Allow,
}

wire_enum!(Permission { Deny = 2, Allow = 3 });

/// An ACL, which allows or denies one operation to one user. An operation is authorized if a rule
/// allows it and none denies it. `Read`, `Write`, `Delete` and `Alter` imply `Describe`, and
/// `AlterConfigs` implies `DescribeConfigs`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Rule {
    pub resource: ResourceKind,
    pub pattern: Pattern,
    /// Of the resource, as `pattern` says.
    pub name: String,
    /// A user's name, [`ANONYMOUS`] for clients that have not logged in, or `*`: this allows something to each user that
    /// has logged in, and denies it to each client.
    pub user: String,
    /// The IP address or CIDR block of the clients to which it applies, or `*`.
    pub host: String,
    pub operation: Operation,
    pub permission: Permission,
}

/// Changes users, rules and quotas, each by itself: one that is refused leaves the others. They are carried
/// out in the order of the fields, and what is so already stays so.
///
/// A request may have up to 1,000 changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeAccessRequest {
    pub remove_rules: Vec<Rule>,
    /// The rules that name them go, too.
    pub remove_users: Vec<String>,
    /// A user that loses its last verifier is removed, and its rules stay.
    pub remove_verifiers: Vec<(String, Mechanism)>,
    /// Creates the user, or replaces its verifier for the mechanism.
    pub set_verifiers: Vec<(String, Verifier)>,
    pub add_rules: Vec<Rule>,
    /// Whether brokers refuse what no rule allows; `None`: as it is.
    pub enforced: Option<bool>,
    pub timeout_ms: u32,
    /// A quota without any rate is removed.
    #[serde(default)]
    pub set_quotas: Vec<(QuotaEntity, Quota)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeAccessResponse {
    /// In the order of the request: first those of its first list.
    pub changes: Vec<Result<(), Failure>>,
}

/// Asks any broker for users, rules and quotas.
///
/// If it fails with `TooLarge`, ask for one user at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeAccessRequest {
    /// Only this user, and the rules that name it; `None`: all.
    pub user: Option<String>,
    /// Whether the rules let the user do this to resources with these names. Counts only with `user`.
    #[serde(default)]
    pub may: Vec<(Operation, ResourceKind, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeAccessResponse {
    /// Whether brokers refuse what no rule allows.
    pub enforced: bool,
    /// Sorted by name.
    pub users: Vec<UserDescription>,
    /// Sorted by resource.
    pub rules: Vec<Rule>,
    /// Sorted by user and client id.
    #[serde(default)]
    pub quotas: Vec<(QuotaEntity, Quota)>,
    /// What the broker that answers has refused since it started or, while rules are not enforced, would have refused:
    /// the latest 1,000.
    #[serde(default)]
    pub refusals: Vec<AccessRefusal>,
    /// In the order of the request, for a client at the address of the one that asks.
    #[serde(default)]
    pub may: Vec<bool>,
}

/// Something that no rule allows, and that a client wanted to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRefusal {
    /// `ANONYMOUS`: the client had not logged in.
    pub user: String,
    /// The client's address, the last time.
    pub host: String,
    pub operation: Operation,
    pub resource: ResourceKind,
    /// The resource name, at most 256 characters.
    pub name: String,
    pub count: u64,
    pub last_ms: TimestampMs,
}

/// A user, without its secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserDescription {
    pub name: String,
    /// What the user can log in with, and the iterations.
    pub verifiers: Vec<(Mechanism, u32)>,
    /// The salt of each of `verifiers`, in Base64, which any client that begins a login gets too.
    #[serde(default)]
    pub salts: Vec<String>,
    /// Until when the previous password works too.
    #[serde(default)]
    pub old_password_until_ms: Option<TimestampMs>,
}

/// Changes a user's password, and lets the present one work for some more time. It needs feature level 6.
///
/// It requires the ACL `alter cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotatePasswordRequest {
    pub user: String,
    /// One for each of the user's mechanisms, with the present salt and iterations. A SCRAM client is told those
    /// before it shows which password it has.
    pub verifiers: Vec<Verifier>,
    pub keep_old_ms: u64,
    pub timeout_ms: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotatePasswordResponse {}

/// Whom a quota is for: a user, a client id, a client id of a user, or an IP address. An empty text stands for each that
/// has no quota of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QuotaEntity {
    pub user: Option<String>,
    /// Only Kafka clients have a client id.
    pub client_id: Option<String>,
    pub ip: Option<String>,
}

/// The rates that each broker allows, each at least 1. `None`: a less specific quota applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_field_names, reason = "they are Kafka's names")]
pub struct Quota {
    /// Bytes of produce requests a second.
    pub producer_byte_rate: Option<u64>,
    /// Bytes of records read a second.
    pub consumer_byte_rate: Option<u64>,
    /// New connections a second. Only for IP addresses, which have no other quota.
    pub connection_creation_rate: Option<u64>,
}

/// Asks whether the caller may do something. A client asks before a request that it can do without, so that it
/// causes no denial.
///
/// It requires no ACL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CheckRightRequest {
    pub operation: Operation,
    pub resource: ResourceKind,
    /// Ignored for the cluster.
    pub name: String,
}

impl CheckRightRequest {
    pub fn new(operation: Operation, resource: ResourceKind, name: &str) -> Self {
        Self { operation, resource, name: name.to_owned() }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CheckRightResponse {
    pub is_allowed: bool,
    /// The client's principal. `None`: it is the administrator, or the broker runs release 0.5.0.
    #[serde(default)]
    pub caller: Option<String>,
}
