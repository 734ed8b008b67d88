//! ACLs and their evaluation. The model is Kafka's, because Kafka's tools list and modify them.

mod index;
pub(super) mod verdict;

use std::{borrow::Cow, collections::BTreeMap, net::IpAddr, sync::Arc};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    ErrorCode, Failure,
    ids::AUDIT_TOPIC,
    is_internal_topic,
    messages::{Operation, Pattern, Permission, ResourceKind, Rule},
    shared_map::SharedMap,
};

use self::index::of_principal;
use super::{ANONYMOUS, ANY, Access, PRINCIPAL_BYTES_MAX, canonical_principal, host::Hosts};
use crate::names::quote;

/// Longest name of a resource in a rule, in bytes. Those of groups and transactional ids are the longest.
const RESOURCE_NAME_BYTES_MAX: usize = 1024;

/// A name, or the end of one, that no rule has.
const UNNAMED: &str = "\0";

/// The name of the cluster in rules.
const CLUSTER: &str = "kafka-cluster";

/// The rules for one name or prefix, sorted by principal.
type Grants = SharedMap<Grant, ()>;
type Names = SharedMap<Arc<str>, Grants>;

/// A rule without its resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Grant {
    /// The canonical form of `user`.
    principal: Arc<str>,
    user: Arc<str>,
    host: String,
    operation: Operation,
    permission: Permission,
    /// `None`: `host` is invalid, and matches no client.
    hosts: Option<Hosts>,
}

/// The client that wants to do something.
#[derive(Clone, Copy, Debug)]
pub struct Asker<'a> {
    /// `None`: it has not logged in. A certificate subject is in its [canonical form](canonical_principal).
    pub user: Option<&'a str>,
    pub address: IpAddr,
}

/// A set of rules. A decision looks only at those of one principal for one name and its prefixes, and a changed
/// clone shares all others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Rule>", into = "Vec<Rule>")]
pub struct Rules {
    grants: BTreeMap<(ResourceKind, Pattern), Names>,
    len: usize,
}

impl Access {
    /// Whether the rules let the client do it: one has to allow it, and none may deny it. The right to read, write,
    /// delete or alter something is also the right to describe it, and the right to alter settings is also the right
    /// to see them.
    ///
    /// The cluster's internal topics need a rule that names them: the right to read all topics is not the right to
    /// read the offsets of all groups. The ACL `alter cluster` also allows reading the audit topic.
    pub fn allows(
        &self,
        asker: Asker<'_>,
        operation: Operation,
        resource: ResourceKind,
        name: &str,
    ) -> bool {
        let is_internal = resource == ResourceKind::Topic && is_internal_topic(name);
        let mut is_allowed = false;
        let principal = asker.principal();
        let grants = self.rules.about(resource, name).flat_map(|(pattern, grants)| {
            concerning(grants, &principal, asker).map(move |grant| (pattern, grant))
        });
        for (pattern, grant) in grants {
            match grant.permission {
                Permission::Deny if matches!(grant.operation, Operation::All) => return false,
                Permission::Deny if grant.operation == operation => return false,
                Permission::Deny => {}
                Permission::Allow => {
                    let names_it = !is_internal || pattern == name;
                    is_allowed |= names_it && implies(grant.operation, operation);
                }
            }
        }
        let reads_audit = is_internal
            && name == AUDIT_TOPIC
            && matches!(
                operation,
                Operation::Read | Operation::Describe | Operation::DescribeConfigs
            );
        is_allowed
            || (reads_audit && self.allows(asker, Operation::Alter, ResourceKind::Cluster, CLUSTER))
    }

    /// Whether there can be a resource of the kind for which [`Access::allows`] says yes.
    pub fn allows_some(
        &self,
        asker: Asker<'_>,
        operation: Operation,
        resource: ResourceKind,
    ) -> bool {
        let principal = asker.principal();
        let allows = |grant: &Grant| {
            grant.permission == Permission::Allow && implies(grant.operation, operation)
        };
        [Pattern::Literal, Pattern::Prefixed].into_iter().any(|pattern| {
            let names = self.rules.grants.get(&(resource, pattern));
            let mut allowed = names
                .into_iter()
                .flat_map(Names::iter)
                .filter(|(_, grants)| concerning(grants, &principal, asker).any(allows));
            allowed.any(|(name, _)| match (pattern, &**name) {
                (Pattern::Literal, ANY) => self.allows(asker, operation, resource, UNNAMED),
                (Pattern::Literal, name) => self.allows(asker, operation, resource, name),
                (Pattern::Prefixed, name) => {
                    self.allows(asker, operation, resource, &format!("{name}{UNNAMED}"))
                }
            })
        })
    }

    /// Like [`Access::allows`], for a request as a whole. As in Kafka, the right to create or delete on the cluster
    /// covers any topic, whatever the topic's ACLs say.
    pub fn allows_request(
        &self,
        asker: Asker<'_>,
        operation: Operation,
        resource: ResourceKind,
        name: &str,
    ) -> bool {
        let is_covered = resource == ResourceKind::Topic
            && matches!(operation, Operation::Create | Operation::Delete);
        is_covered && self.allows(asker, operation, ResourceKind::Cluster, CLUSTER)
            || self.allows(asker, operation, resource, name)
    }

    /// Whether every client that may read `topic` may also read `other`. It compares the ACLs one by one,
    /// so it may say no where only a combination of them makes it true.
    pub fn readers_also_read(&self, topic: &str, other: &str) -> bool {
        let reads = |name, permission| -> Vec<&Grant> {
            let all = self.rules.about(ResourceKind::Topic, name).flat_map(|(pattern, grants)| {
                grants.iter().map(move |(grant, ())| (pattern, grant))
            });
            let all = all.filter(|(pattern, grant)| {
                let names_it = !is_internal_topic(name) || *pattern == name;
                grant.permission == permission
                    && implies(grant.operation, Operation::Read)
                    && (names_it || permission == Permission::Deny)
            });
            all.map(|(_, grant)| grant).collect()
        };
        let (allowed, denied) = (reads(other, Permission::Allow), reads(other, Permission::Deny));
        let denied_both = reads(topic, Permission::Deny);
        reads(topic, Permission::Allow).into_iter().all(|reader| {
            let covers = |it: &&Grant| {
                (it.principal == reader.principal
                    || (&*it.user == ANY && &*reader.user != ANONYMOUS))
                    && (it.host == ANY || it.hosts == reader.hosts)
            };
            let may_exclude = |it: &&Grant| {
                (it.principal == reader.principal || &*it.user == ANY || &*reader.user == ANY)
                    && !denied_both.contains(it)
            };
            allowed.iter().any(covers) && !denied.iter().any(may_exclude)
        })
    }
}

/// Whether the right to do `granted` is the right to do `other`, too.
fn implies(granted: Operation, other: Operation) -> bool {
    use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    granted == other
        || match granted {
            All => true,
            Read | Write | Delete | Alter => other == Describe,
            AlterConfigs => other == DescribeConfigs,
            _ => false,
        }
}

impl Grant {
    fn concerns(&self, asker: Asker<'_>) -> bool {
        let is_user = match (&*self.user, asker.user) {
            (ANY, user) => user.is_some() || self.permission == Permission::Deny,
            (known, user) => {
                let user = user.unwrap_or(ANONYMOUS);
                known == user || &*self.principal == user
            }
        };
        is_user && self.hosts.is_some_and(|hosts| hosts.contains(asker.address))
    }
}

impl<'a> Asker<'a> {
    fn principal(self) -> Cow<'a, str> {
        canonical_principal(self.user.unwrap_or(ANONYMOUS))
    }
}

/// The grants that apply to a client with this canonical principal.
fn concerning<'a>(
    grants: &'a Grants,
    principal: &'a str,
    asker: Asker<'a>,
) -> impl Iterator<Item = &'a Grant> {
    let candidates = of_principal(grants, principal).chain(of_principal(grants, ANY));
    candidates.filter(move |grant| grant.concerns(asker))
}

/// Checks what a user wrote into a rule.
pub(super) fn check(rule: &Rule) -> Result<(), Failure> {
    let message = if !(1..=RESOURCE_NAME_BYTES_MAX).contains(&rule.name.len()) {
        format!("an ACL's resource name must have 1 to {RESOURCE_NAME_BYTES_MAX} bytes")
    } else if !(1..=PRINCIPAL_BYTES_MAX).contains(&rule.user.len()) {
        format!("an ACL's principal must have 1 to {PRINCIPAL_BYTES_MAX} bytes")
    } else if Hosts::parse(&rule.host).is_none() {
        format!(
            "{} is not an IP address; the host of an ACL must be an address, a CIDR block such \
             as 10.0.0.0/8, or \"{ANY}\"",
            quote(&rule.host)
        )
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::access::AccessChange;

    /// Decides by looking at each rule.
    fn naive(
        rules: &BTreeSet<Rule>,
        asker: Asker<'_>,
        operation: Operation,
        resource: ResourceKind,
        name: &str,
    ) -> bool {
        use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let address = asker.address.to_canonical().to_string();
        let about = rules.iter().filter(|rule| {
            let is_named = match rule.pattern {
                Pattern::Literal => rule.name == name || rule.name == ANY,
                Pattern::Prefixed => name.starts_with(&rule.name),
            };
            is_named && rule.resource == resource && (rule.host == ANY || rule.host == address)
        });
        let is_about_user = |rule: &Rule| rule.user == asker.user.unwrap_or(ANONYMOUS);
        let is_internal = resource == ResourceKind::Topic && is_internal_topic(name);
        let mut is_allowed = false;
        for rule in about {
            let is_meant = rule.operation == operation || rule.operation == All;
            match rule.permission {
                Permission::Deny => {
                    if is_meant && (is_about_user(rule) || rule.user == ANY) {
                        return false;
                    }
                }
                Permission::Allow => {
                    let is_implied = match operation {
                        Describe => [Read, Write, Delete, Alter].contains(&rule.operation),
                        DescribeConfigs => rule.operation == AlterConfigs,
                        _ => false,
                    };
                    // Who has not logged in is not one of all users.
                    let is_about =
                        is_about_user(rule) || (rule.user == ANY && asker.user.is_some());
                    let names_it = !is_internal || rule.name == name;
                    is_allowed |= (is_meant || is_implied) && is_about && names_it;
                }
            }
        }
        is_allowed
    }

    /// Names that have much in common, and with `__groups` that of an internal topic.
    const NAME: &str = "[aä]{1,4}|\\*|__groups|__";
    /// The second is the first one as a socket for both families shows it.
    const ADDRESSES: [&str; 4] = ["10.0.0.1", "::ffff:10.0.0.1", "::1", "2001:db8::1"];

    fn rule() -> impl Strategy<Value = Rule> {
        (
            prop::sample::select(&ResourceKind::ALL[..]),
            prop::sample::select(vec![Pattern::Literal, Pattern::Prefixed]),
            NAME,
            prop::sample::select(vec!["shop", "audit", ANY, ANONYMOUS]),
            prop::sample::select(vec![ANY, ANY, "10.0.0.1", "::1"]),
            prop::sample::select(&Operation::ALL[..]),
            prop::sample::select(vec![Permission::Deny, Permission::Allow, Permission::Allow]),
        )
            .prop_map(|(resource, pattern, name, user, host, operation, permission)| {
                let (user, host) = (user.to_owned(), host.to_owned());
                Rule { resource, pattern, name, user, host, operation, permission }
            })
    }

    proptest! {
        #[test]
        fn no_reader_of_one_topic_is_overlooked(
            rules in prop::collection::vec(rule(), 0..12),
            (topic, other) in (NAME, NAME),
        ) {
            let (resource, operation) = (ResourceKind::Topic, Operation::Read);
            let rules: Vec<_> = rules.into_iter().map(|it| Rule { resource, operation, ..it }).collect();
            let access = Access { rules: rules.into(), ..Access::default() };
            prop_assert!(access.readers_also_read(&topic, &topic));
            if access.readers_also_read(&topic, &other) {
                for user in [None, Some("shop"), Some("audit"), Some("other")] {
                    for address in ADDRESSES {
                        let asker = Asker { user, address: address.parse().unwrap() };
                        let reads = |name| access.allows(asker, operation, resource, name);
                        prop_assert!(!reads(&topic) || reads(&other), "{:?}", asker);
                    }
                }
            }
        }

        #[test]
        fn decisions_are_those_of_all_rules(
            rules in prop::collection::vec((rule(), prop::bool::weighted(0.8)), 0..40),
            names in prop::collection::vec(NAME, 1..4),
        ) {
            let mut access = Access::default();
            for (rule, _) in &rules {
                access.change(&AccessChange::AddRule(rule.clone())).unwrap();
            }
            for (rule, _) in rules.iter().filter(|(_, is_kept)| !is_kept) {
                access.change(&AccessChange::RemoveRule(rule.clone())).unwrap();
            }
            let removed: BTreeSet<_> = rules.iter().filter(|(_, kept)| !kept).map(|(rule, _)| rule).collect();
            let left: BTreeSet<_> = rules.iter().map(|(rule, _)| rule).filter(|rule| !removed.contains(rule)).cloned().collect();
            prop_assert_eq!(access.rules.iter().collect::<BTreeSet<_>>(), left.clone());
            prop_assert_eq!(access.rules.len(), left.len());
            let having = |is_it: &dyn Fn(&Rule) -> bool| -> BTreeSet<_> { left.iter().filter(|it| is_it(it)).cloned().collect() };
            prop_assert_eq!(having(&|it| it.user == "shop"), access.rules.of_principal("shop").collect());
            prop_assert_eq!(having(&|it| it.name == names[0]), access.rules.named(&names[0]).collect());
            let all = Rules::from(rules.iter().map(|(rule, _)| rule.clone()).collect::<Vec<_>>());
            let lost: BTreeSet<_> = all.difference(&access.rules).collect();
            prop_assert_eq!(lost.iter().collect::<BTreeSet<_>>(), removed);
            let users = [None, Some("shop"), Some("other")];
            let askers = users.into_iter().flat_map(|user| {
                ADDRESSES.map(|address| Asker { user, address: address.parse().unwrap() })
            });
            for asker in askers {
                for (resource, operation) in ResourceKind::ALL.into_iter().flat_map(|kind| Operation::ALL.map(|it| (kind, it))) {
                    let may_some = access.allows_some(asker, operation, resource);
                    for name in &names {
                        let may = access.allows(asker, operation, resource, name);
                        let expected = naive(&left, asker, operation, resource, name);
                        prop_assert_eq!(may, expected, "{:?} {:?} {:?} {:?}", asker, operation, resource, name);
                        prop_assert!(may_some || !may, "{:?} {:?} {:?} {:?}", asker, operation, resource, name);
                    }
                }
            }
        }
    }

    #[test]
    fn some_name_is_allowed_unless_all_are_denied() {
        let rule = |permission, pattern, name: &str| Rule {
            resource: ResourceKind::Topic,
            pattern,
            name: name.to_owned(),
            user: "shop".to_owned(),
            host: ANY.to_owned(),
            operation: Operation::Write,
            permission,
        };
        let asker = Asker { user: Some("shop"), address: IpAddr::from([127, 0, 0, 1]) };
        let may_write = |rules: &[Rule]| {
            let mut access = Access::default();
            for rule in rules {
                access.change(&AccessChange::AddRule(rule.clone())).unwrap();
            }
            access.allows_some(asker, Operation::Write, ResourceKind::Topic)
        };
        let (allow, deny) = (Permission::Allow, Permission::Deny);
        let orders = rule(allow, Pattern::Prefixed, "orders");
        assert!(!may_write(&[]));
        assert!(may_write(std::slice::from_ref(&orders)));
        // What is left: all other names with that prefix.
        assert!(may_write(&[orders.clone(), rule(deny, Pattern::Literal, "orders")]));
        assert!(!may_write(&[orders.clone(), rule(deny, Pattern::Prefixed, "ord")]));
        assert!(!may_write(&[orders, rule(deny, Pattern::Literal, ANY)]));
        assert!(may_write(&[rule(allow, Pattern::Literal, ANY)]));
        assert!(!may_write(&[
            rule(allow, Pattern::Literal, "a"),
            rule(deny, Pattern::Literal, "a"),
        ]));
    }

    #[test]
    fn internal_topics_need_a_rule_that_names_them() {
        let mut access = Access::default();
        let mut allow = |pattern, name: &str| {
            let rule = Rule {
                resource: ResourceKind::Topic,
                pattern,
                name: name.to_owned(),
                user: "shop".to_owned(),
                host: ANY.to_owned(),
                operation: Operation::Read,
                permission: Permission::Allow,
            };
            access.change(&AccessChange::AddRule(rule)).unwrap();
            let asker = Asker { user: Some("shop"), address: IpAddr::from([127, 0, 0, 1]) };
            ["orders", "__groups"]
                .map(|name| access.allows(asker, Operation::Read, ResourceKind::Topic, name))
        };
        assert_eq!(allow(Pattern::Literal, ANY), [true, false]);
        assert_eq!(allow(Pattern::Prefixed, "_"), [true, false]);
        assert_eq!(allow(Pattern::Literal, "__groups"), [true, true]);
    }
}
