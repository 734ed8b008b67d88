//! Names ACLs and quotas in findings.

use tidemark_controller::{AccessChange, access::ANY, names::quote};
use tidemark_protocol::messages::{Pattern, Permission, QuotaEntity, Rule};

use crate::first_of;

/// Most ACLs or quotas that a finding names. The operator may have to change each of them.
pub(super) const NAMED_MAX: usize = 50;

/// Such as `allow "shop" write topic "orders*"`.
pub(super) fn rule(rule: &Rule) -> String {
    let permission = if rule.permission == Permission::Allow { "allow" } else { "deny" };
    let star = if rule.pattern == Pattern::Prefixed { "*" } else { "" };
    let host = if rule.host == ANY { String::new() } else { format!(" from {}", rule.host) };
    let operation = rule.operation.name();
    let resource = rule.resource.name();
    let user = quote(&rule.user);
    let name = quote(&format!("{}{star}", rule.name));
    format!("{permission} {user} {operation} {resource} {name}{host}")
}

pub(super) fn rules(all: &[Rule]) -> String {
    first_of(NAMED_MAX, all.iter().map(rule))
}

pub(super) fn entity(entity: &QuotaEntity) -> String {
    let parts = [("user", &entity.user), ("client id", &entity.client_id), ("IP", &entity.ip)];
    let part = |(kind, name): (&str, &Option<String>)| match name.as_deref()? {
        "" => Some(format!("the default {kind}")),
        name => Some(format!("{kind} {}", quote(name))),
    };
    parts.into_iter().filter_map(part).collect::<Vec<_>>().join(" with ")
}

pub(super) fn subject(change: &AccessChange) -> String {
    match change {
        AccessChange::AddRule(it) | AccessChange::RemoveRule(it) => rule(it),
        AccessChange::SetQuota { entity: it, .. } => format!("the quota of {}", entity(it)),
        other => unreachable!("a plan has only ACLs and quotas, not {other:?}"),
    }
}

pub(super) fn change(change: &AccessChange) -> String {
    let place = match change {
        AccessChange::AddRule(_) => " (only there)",
        AccessChange::RemoveRule(_) => " (only here)",
        _ => "",
    };
    subject(change) + place
}
