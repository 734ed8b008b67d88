//! Summarizes what ACLs allow on a topic, for display. It authorizes nothing.
//!
//! A broker can only say what a principal may do from the address that asks. This summary covers all
//! addresses, so it repeats the brokers' rules. The browser test compares the two.

use std::collections::BTreeMap;

use serde::Serialize;
use tidemark_protocol::{
    is_internal_topic,
    messages::{ANONYMOUS, Operation, Pattern, Permission, ResourceKind, Rule},
};

use crate::session::CLUSTER;

/// In an ACL: every principal, host or name.
pub(super) const ANY: &str = "*";

const OPERATIONS: [Operation; 8] = [
    Operation::Read,
    Operation::Write,
    Operation::Describe,
    Operation::Create,
    Operation::Delete,
    Operation::Alter,
    Operation::DescribeConfigs,
    Operation::AlterConfigs,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    Allowed,
    /// It depends on the client's address.
    ByHost,
    Denied,
    NotGranted,
}

/// Whether an ACL for all principals applies to this one. Only denials reach anonymous clients.
pub(super) fn is_inherited(rule: &Rule, principal: &str) -> bool {
    rule.user == ANY && (principal != ANONYMOUS || rule.permission == Permission::Deny)
}

/// Whether the ACL is about this topic. Only its own name grants access to an internal topic.
fn covers_topic(rule: &Rule, topic: &str) -> bool {
    let is_wider = match rule.pattern {
        Pattern::Literal => rule.name == ANY,
        Pattern::Prefixed => topic.starts_with(&rule.name),
    };
    let may_be_wider = rule.permission == Permission::Deny || !is_internal_topic(topic);
    rule.resource == ResourceKind::Topic && (rule.name == topic || (is_wider && may_be_wider))
}

/// The same, or an ACL on the cluster that can allow creating or deleting any topic.
pub(super) fn decides_topic(rule: &Rule, topic: &str) -> bool {
    let operations = [Operation::All, Operation::Create, Operation::Delete];
    covers_topic(rule, topic) || (is_on_cluster(rule) && operations.contains(&rule.operation))
}

fn is_on_cluster(rule: &Rule) -> bool {
    let names_it = match rule.pattern {
        Pattern::Literal => [ANY, CLUSTER].contains(&rule.name.as_str()),
        Pattern::Prefixed => CLUSTER.starts_with(&rule.name),
    };
    rule.resource == ResourceKind::Cluster && names_it
}

/// The verdict for each operation, given the ACLs that decide for one principal and one topic.
pub(super) fn verdicts(rules: &[&Rule]) -> BTreeMap<&'static str, Verdict> {
    let of = |operation| {
        let on_topic = verdict(rules, ResourceKind::Topic, operation);
        if !matches!(operation, Operation::Create | Operation::Delete) {
            return on_topic;
        }
        match (on_topic, verdict(rules, ResourceKind::Cluster, operation)) {
            (Verdict::Allowed, _) | (_, Verdict::Allowed) => Verdict::Allowed,
            (_, Verdict::ByHost) => Verdict::ByHost,
            _ => on_topic,
        }
    };
    OPERATIONS.into_iter().map(|operation| (operation.name(), of(operation))).collect()
}

fn verdict(rules: &[&Rule], resource: ResourceKind, operation: Operation) -> Verdict {
    let hosts = |permission| -> Vec<&str> {
        let applies = |rule: &&&Rule| {
            let is_named = [Operation::All, operation].contains(&rule.operation);
            let is_implied = permission == Permission::Allow && implies(rule.operation, operation);
            (rule.resource, rule.permission) == (resource, permission) && (is_named || is_implied)
        };
        rules.iter().filter(applies).map(|rule| rule.host.as_str()).collect()
    };
    let (allowed, denied) = (hosts(Permission::Allow), hosts(Permission::Deny));
    if denied.contains(&ANY) {
        Verdict::Denied
    } else if allowed.is_empty() {
        Verdict::NotGranted
    } else if allowed.contains(&ANY) && denied.is_empty() {
        Verdict::Allowed
    } else {
        Verdict::ByHost
    }
}

fn implies(granted: Operation, other: Operation) -> bool {
    use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    matches!(
        (granted, other),
        (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(permission: Permission, operation: Operation, host: &str) -> Rule {
        let (resource, pattern) = (ResourceKind::Topic, Pattern::Literal);
        let (name, user, host) = (ANY.to_owned(), ANY.to_owned(), host.to_owned());
        Rule { resource, pattern, name, user, host, operation, permission }
    }

    #[test]
    fn denials_and_hosts_limit_what_is_allowed() {
        let all = rule(Permission::Allow, Operation::All, ANY);
        let no_read = rule(Permission::Deny, Operation::Read, ANY);
        let no_write_there = rule(Permission::Deny, Operation::Write, "10.0.0.7");
        let found = verdicts(&[&all, &no_read, &no_write_there]);
        let found = ["read", "write", "describe"].map(|operation| found[operation]);
        assert_eq!(found, [Verdict::Denied, Verdict::ByHost, Verdict::Allowed]);
        let found = verdicts(&[&rule(Permission::Allow, Operation::Read, "10.0.0.0/8")]);
        assert_eq!((found["describe"], found["write"]), (Verdict::ByHost, Verdict::NotGranted));
    }

    #[test]
    fn an_acl_on_the_cluster_allows_deletion_despite_a_denial_on_the_topic() {
        let all = rule(Permission::Allow, Operation::All, ANY);
        let all = Rule { resource: ResourceKind::Cluster, name: CLUSTER.to_owned(), ..all };
        assert!(decides_topic(&all, "orders") && !covers_topic(&all, "orders"));
        let found = verdicts(&[&all, &rule(Permission::Deny, Operation::All, ANY)]);
        assert_eq!((found["delete"], found["read"]), (Verdict::Allowed, Verdict::Denied));
    }

    #[test]
    fn wildcards_only_deny_for_internal_topics_and_anonymous_clients() {
        for (permission, applies) in [(Permission::Allow, false), (Permission::Deny, true)] {
            let rule = rule(permission, Operation::Read, ANY);
            assert!(covers_topic(&rule, "orders") && is_inherited(&rule, "shop"));
            assert_eq!(covers_topic(&rule, "__tidemark_registry"), applies);
            assert_eq!(is_inherited(&rule, ANONYMOUS), applies);
        }
    }
}
