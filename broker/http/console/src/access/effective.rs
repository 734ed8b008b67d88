//! Selects the ACLs that a page lists for a topic or a user, and asks the brokers' function what they allow.

use std::collections::BTreeMap;

use tidemark_controller::access::{ANY, Access, Verdict};
use tidemark_protocol::{
    ids::AUDIT_TOPIC,
    is_internal_topic,
    messages::{ANONYMOUS, Operation, Pattern, Permission, ResourceKind, Rule},
};

use crate::session::CLUSTER;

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

/// The same, or an ACL on the cluster that can allow creating, deleting or reading it.
pub(super) fn decides_topic(rule: &Rule, topic: &str) -> bool {
    let is_wider = matches!(rule.operation, Operation::All | Operation::Create | Operation::Delete)
        || (rule.operation == Operation::Alter && topic == AUDIT_TOPIC);
    covers_topic(rule, topic) || (is_on_cluster(rule) && is_wider)
}

fn is_on_cluster(rule: &Rule) -> bool {
    let names_it = match rule.pattern {
        Pattern::Literal => [ANY, CLUSTER].contains(&rule.name.as_str()),
        Pattern::Prefixed => CLUSTER.starts_with(&rule.name),
    };
    rule.resource == ResourceKind::Cluster && names_it
}

/// The verdict for each operation of a principal on a topic.
pub(super) fn verdicts(
    access: &Access,
    user: &str,
    topic: &str,
) -> BTreeMap<&'static str, Verdict> {
    let of = |operation| access.verdict(user, operation, ResourceKind::Topic, topic);
    OPERATIONS.into_iter().map(|operation| (operation.name(), of(operation))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(permission: Permission, operation: Operation, host: &str) -> Rule {
        let (resource, pattern) = (ResourceKind::Topic, Pattern::Literal);
        let (name, user, host) = (ANY.to_owned(), ANY.to_owned(), host.to_owned());
        Rule { resource, pattern, name, user, host, operation, permission }
    }

    /// The page passes only the listed ACLs to the decision.
    #[test]
    fn an_acl_that_is_not_listed_changes_no_verdict() {
        let on_cluster =
            |rule| Rule { resource: ResourceKind::Cluster, name: CLUSTER.to_owned(), ..rule };
        let mut rules = Vec::new();
        for permission in [Permission::Allow, Permission::Deny] {
            for operation in OPERATIONS.into_iter().chain([Operation::All]) {
                let wide = rule(permission, operation, ANY);
                let prefixed =
                    Rule { pattern: Pattern::Prefixed, name: "__".to_owned(), ..wide.clone() };
                rules.extend([on_cluster(wide.clone()), prefixed, wide]);
            }
        }
        for topic in ["orders", "__groups", AUDIT_TOPIC] {
            let decide = |rules: Vec<Rule>| {
                verdicts(&Access { rules: rules.into(), ..Access::default() }, "shop", topic)
            };
            for unlisted in rules.iter().filter(|rule| !decides_topic(rule, topic)) {
                for other in &rules {
                    let both = vec![other.clone(), unlisted.clone()];
                    assert_eq!(
                        decide(both),
                        decide(vec![other.clone()]),
                        "{unlisted:?} on {topic}"
                    );
                }
            }
        }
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
