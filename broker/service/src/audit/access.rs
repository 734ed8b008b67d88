//! The audit events of users, ACLs and quotas. They contain no password and no key.

use std::fmt::{self, Display, Formatter};

use tidemark_controller::{Access, AccessChange, Answer};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{Mechanism, Pattern, Permission, Quota, QuotaEntity, Rule},
};
use tidemark_security::{access::CLUSTER, audit::Action};

use super::{Attempt, NONE, cluster::CLUSTER_NAME, list};
use crate::Guarded;

/// Audits changes that `submit` sends to the controller, each with its own event.
pub(crate) async fn change(
    broker: &Guarded,
    changes: &[AccessChange],
    submit: impl Future<Output = Result<Answer, Failure>>,
) -> Result<Answer, Failure> {
    let image = broker.image();
    let attempts = changes.iter().map(|change| begin(broker, image.access(), change));
    let attempts: Vec<_> = attempts.collect();
    let answer = submit.await;
    for (at, (mut attempt, change)) in attempts.into_iter().zip(changes).enumerate() {
        let failure = match &answer {
            Ok(Answer::AccessChanged(outcomes)) => {
                outcomes.get(at).and_then(|it| it.as_ref().err())
            }
            other => other.as_ref().err(),
        };
        attempt.message = match failure.map(|failure| failure.code) {
            None if matches!(change, AccessChange::RemoveRule(it) if !image.access().rules.contains(it)) => {
                None
            }
            None => Some(format!("access changed: {}", InWords(change))),
            Some(ErrorCode::Timeout) => {
                Some(format!("access change may still take effect: {}", InWords(change)))
            }
            Some(_) => None,
        };
        attempt.end(failure);
    }
    answer
}

pub fn begin(broker: &Guarded, access: &Access, change: &AccessChange) -> Attempt {
    let password = |user: &str, mechanism: Mechanism| {
        let known = access.users.get(user)?;
        known.verifiers.iter().any(|it| it.mechanism == mechanism).then_some("a password")
    };
    let of_rule = |action, rule: &Rule| {
        broker.audit(action, if rule.resource == CLUSTER.kind { CLUSTER_NAME } else { &rule.name })
    };
    match change {
        AccessChange::SetVerifier { user, verifier } => {
            let exists = access.users.contains_key(user);
            let action = if exists { Action::UserPassword } else { Action::UserCreate };
            let (mechanism, attempt) = (verifier.mechanism, broker.audit(action, user));
            attempt.with(mechanism.name(), password(user, mechanism), Some("a new password"))
        }
        AccessChange::RotatePassword { user, until_ms, .. } => {
            let attempt = broker.audit(Action::UserPassword, user);
            let attempt = attempt.with("password", Some("a password"), Some("a new password"));
            attempt.with("old_password_until_ms", NONE, Some(until_ms))
        }
        AccessChange::RemoveVerifier { user, mechanism } => {
            let attempt = broker.audit(Action::UserPassword, user);
            attempt.with(mechanism.name(), password(user, *mechanism), NONE)
        }
        AccessChange::RemoveUser { user } => {
            let rules = access.rules.of_principal(user);
            let attempt = broker.audit(Action::UserDelete, user);
            rules.fold(attempt, |attempt, rule| attempt.with("acl", Some(Acl(&rule)), NONE))
        }
        AccessChange::AddRule(rule) => {
            let before = access.rules.contains(rule).then_some(Acl(rule));
            of_rule(Action::AclCreate, rule).with("acl", before, Some(Acl(rule)))
        }
        AccessChange::RemoveRule(rule) => {
            let before = access.rules.contains(rule).then_some(Acl(rule));
            of_rule(Action::AclDelete, rule).with("acl", before, NONE)
        }
        AccessChange::SetQuota { entity, quota } => {
            let before = access.quotas.get(entity).copied().unwrap_or_default();
            let resource = list(names(entity).map(|(_, name)| name));
            let mut attempt = broker.audit(Action::QuotaConfigure, &resource);
            attempt.note("of", NONE, Some(list(names(entity).map(|(kind, _)| kind))));
            for ((name, old), (_, new)) in rates(&before).into_iter().zip(rates(quota)) {
                if old != new {
                    attempt.note(name, old, new);
                }
            }
            attempt
        }
        AccessChange::Enforce(enforced) => {
            let attempt = broker.audit(Action::AclEnforce, CLUSTER_NAME);
            attempt.with("enforced", Some(access.enforced), Some(enforced))
        }
    }
}

fn names(entity: &QuotaEntity) -> impl Iterator<Item = (&'static str, &str)> {
    let names = [("user", &entity.user), ("client id", &entity.client_id), ("IP", &entity.ip)];
    names.into_iter().filter_map(|(kind, name)| Some((kind, name.as_deref()?)))
}

fn rates(quota: &Quota) -> [(&'static str, Option<u64>); 3] {
    [
        ("producer_byte_rate", quota.producer_byte_rate),
        ("consumer_byte_rate", quota.consumer_byte_rate),
        ("connection_creation_rate", quota.connection_creation_rate),
    ]
}

/// Names are in quotes: they may contain line breaks.
struct InWords<'a>(&'a AccessChange);

impl Display for InWords<'_> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self.0 {
            AccessChange::SetVerifier { user, verifier } => {
                write!(out, "user {user:?} has a new password for {}", verifier.mechanism.name())
            }
            AccessChange::RotatePassword { user, .. } => {
                write!(out, "user {user:?} has a new password, and keeps the old one for a while")
            }
            AccessChange::RemoveVerifier { user, mechanism } => {
                write!(out, "user {user:?} has no password for {}", mechanism.name())
            }
            AccessChange::RemoveUser { user } => {
                write!(out, "user {user:?} and its ACLs are removed")
            }
            AccessChange::AddRule(rule) => {
                write!(out, "added ACL: {}", Acl(rule))
            }
            AccessChange::RemoveRule(rule) => {
                write!(out, "removed ACL: {}", Acl(rule))
            }
            AccessChange::SetQuota { entity, quota } => write_quota(out, entity, quota),
            AccessChange::Enforce(true) => out.write_str("ACLs are enforced"),
            AccessChange::Enforce(false) => out.write_str("ACLs are not enforced"),
        }
    }
}

fn write_quota(out: &mut Formatter<'_>, entity: &QuotaEntity, quota: &Quota) -> fmt::Result {
    out.write_str("the quota of")?;
    for (kind, name) in names(entity) {
        write!(out, " {kind} {name:?}")?;
    }
    if *quota == Quota::default() {
        return out.write_str(" is removed");
    }
    out.write_str(" is")?;
    for (name, rate) in rates(quota) {
        if let Some(rate) = rate {
            write!(out, " {name}={rate}")?;
        }
    }
    Ok(())
}

struct Acl<'a>(&'a Rule);

impl Display for Acl<'_> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let rule = self.0;
        let verb = match rule.permission {
            Permission::Allow => "allow",
            Permission::Deny => "deny",
        };
        let (operation, kind) = (rule.operation.name(), rule.resource.name());
        write!(out, "{verb} {:?} from {:?} to {operation} {kind}", rule.user, rule.host)?;
        match rule.pattern {
            _ if rule.resource == CLUSTER.kind => Ok(()),
            Pattern::Literal => write!(out, " {:?}", rule.name),
            Pattern::Prefixed => write!(out, " {:?} (prefix)", rule.name),
        }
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
