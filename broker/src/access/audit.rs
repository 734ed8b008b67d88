//! Audit logging of user and ACL changes: the caller, its address and the change. Passwords and
//! keys are never logged.

use std::fmt::{self, Display, Formatter};

use tidemark_controller::{AccessChange, Answer, access::ANONYMOUS};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{Pattern, Permission, Quota, QuotaEntity, Rule},
};

use super::{CLUSTER, Caller, Identity};

/// Writes those that were carried out into the log.
pub(crate) fn log_changes(
    caller: &Caller,
    changes: &[AccessChange],
    answer: &Result<Answer, Failure>,
) {
    let (user, client) = (&caller.identity, caller.peer_ip.to_canonical());
    match answer {
        Ok(Answer::AccessChanged(outcomes)) => {
            let done = changes.iter().zip(outcomes).filter(|(_, outcome)| outcome.is_ok());
            for (change, _) in done {
                tracing::info!(%user, %client, "access changed: {}", InWords(change));
            }
        }
        Err(failure) if failure.code == ErrorCode::Timeout => {
            for change in changes {
                tracing::info!(%user, %client, "access change may still take effect: {}", InWords(change));
            }
        }
        Ok(_) | Err(_) => {}
    }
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

/// Names are in quotes: they may contain line breaks.
struct InWords<'a>(&'a AccessChange);

impl Display for InWords<'_> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self.0 {
            AccessChange::SetVerifier { user, verifier } => {
                write!(out, "user {user:?} has a new password for {}", verifier.mechanism.name())
            }
            AccessChange::RemoveVerifier { user, mechanism } => {
                write!(out, "user {user:?} has no password for {}", mechanism.name())
            }
            AccessChange::RemoveUser { user } => {
                write!(out, "user {user:?} and its ACLs are removed")
            }
            AccessChange::AddRule(rule) => {
                out.write_str("added ACL: ")?;
                write_rule(out, rule)
            }
            AccessChange::RemoveRule(rule) => {
                out.write_str("removed ACL: ")?;
                write_rule(out, rule)
            }
            AccessChange::SetQuota { entity, quota } => write_quota(out, entity, quota),
            AccessChange::Enforce(true) => out.write_str("ACLs are enforced"),
            AccessChange::Enforce(false) => out.write_str("ACLs are not enforced"),
        }
    }
}

fn write_quota(out: &mut Formatter<'_>, entity: &QuotaEntity, quota: &Quota) -> fmt::Result {
    out.write_str("the quota of")?;
    let names = [("user", &entity.user), ("client id", &entity.client_id), ("IP", &entity.ip)];
    for (kind, name) in names {
        if let Some(name) = name {
            write!(out, " {kind} {name:?}")?;
        }
    }
    if *quota == Quota::default() {
        return out.write_str(" is removed");
    }
    out.write_str(" is")?;
    for (name, rate) in [
        ("producer_byte_rate", quota.producer_byte_rate),
        ("consumer_byte_rate", quota.consumer_byte_rate),
        ("connection_creation_rate", quota.connection_creation_rate),
    ] {
        if let Some(rate) = rate {
            write!(out, " {name}={rate}")?;
        }
    }
    Ok(())
}

fn write_rule(out: &mut Formatter<'_>, rule: &Rule) -> fmt::Result {
    let verb = match rule.permission {
        Permission::Allow => "allow",
        Permission::Deny => "deny",
    };
    let (operation, kind) = (rule.operation.name(), rule.resource.name());
    write!(out, "{verb} {:?} from {:?} to {operation} {kind}", rule.user, rule.host)?;
    match rule.pattern {
        _ if rule.resource == CLUSTER.0 => Ok(()),
        Pattern::Literal => write!(out, " {:?}", rule.name),
        Pattern::Prefixed => write!(out, " {:?} (prefix)", rule.name),
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::{Mechanism, Operation, ResourceKind, Verifier};

    use super::*;

    #[test]
    fn changes_are_told_without_keys() {
        let verifier = Verifier::of_password(Mechanism::ScramSha256, "secret", vec![7; 16], 4096);
        let change = AccessChange::SetVerifier { user: "shop".to_owned(), verifier };
        let told = InWords(&change).to_string();
        assert_eq!(told, "user \"shop\" has a new password for SCRAM-SHA-256");
        let rule = Rule {
            resource: ResourceKind::Topic,
            pattern: Pattern::Prefixed,
            name: "orders\n".to_owned(),
            user: "shop".to_owned(),
            host: "*".to_owned(),
            operation: Operation::Write,
            permission: Permission::Deny,
        };
        let told = InWords(&AccessChange::AddRule(rule)).to_string();
        let expected = r#"added ACL: deny "shop" from "*" to write topic "orders\n" (prefix)"#;
        assert_eq!(told, expected);
    }
}
