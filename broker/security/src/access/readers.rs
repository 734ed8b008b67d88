//! Topic authorization for group coordinators: a member's pattern matches only topics that its user
//! may read.

use std::{
    any::Any,
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use tidemark_controller::{
    Access,
    access::{ANONYMOUS, ANY, canonical_principal},
};
use tidemark_coordinator::topics::{ChangedReaders, Reader, Readers};
use tidemark_protocol::messages::{Operation, ResourceKind, Rule};

use super::{Caller, Identity, Resource};

/// Stands for a member that may read everything. No user has an empty name, not even one of a certificate or a token.
const ADMINISTRATOR: &str = "";

#[derive(Debug)]
struct ByRules(Arc<Access>);

/// `None`: each member may read each topic.
pub fn readers(access: &Arc<Access>) -> Option<Arc<dyn Readers>> {
    access.enforced.then(|| Arc::new(ByRules(Arc::clone(access))) as Arc<dyn Readers>)
}

impl Caller {
    /// As whom a group coordinator knows the caller.
    pub fn reader(&self) -> Option<String> {
        match &self.identity {
            Identity::Anonymous => None,
            Identity::User(user, _) | Identity::External(user) => Some(user.to_string()),
            Identity::Administrator | Identity::Node(_) => Some(ADMINISTRATOR.to_owned()),
        }
    }

    fn of(reader: Reader<'_>) -> Self {
        let peer_ip = reader.host.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let identity = match reader.user {
            None => Identity::Anonymous,
            Some(ADMINISTRATOR) => Identity::Administrator,
            // Whether the user still exists is seen at each request of the member.
            Some(name) => Identity::External(name.into()),
        };
        Self { local_address: SocketAddr::new(peer_ip, 0), peer_ip, identity }
    }
}

impl Readers for ByRules {
    fn may_read(&self, reader: Reader<'_>, topic: &str) -> bool {
        Caller::of(reader).may(&self.0, Operation::Read, Resource::new(ResourceKind::Topic, topic))
    }

    fn version(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }

    fn changed_since(&self, before: &dyn Readers) -> ChangedReaders {
        let Some(Self(before)) = before.as_any().and_then(<dyn Any>::downcast_ref) else {
            return ChangedReaders::All;
        };
        let (old, new, mut users) = (&before.rules, &self.0.rules, BTreeSet::new());
        let changed = old.difference(new).chain(new.difference(old));
        // Patterns never match the audit topic, which an ACL on the cluster can open.
        for Rule { user, .. } in changed.filter(|rule| rule.resource == ResourceKind::Topic) {
            if user == ANY {
                return ChangedReaders::All;
            }
            users.insert((user != ANONYMOUS).then(|| canonical_principal(&user).into_owned()));
            users.insert(Some(user));
        }
        ChangedReaders::Only(users)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::{Pattern, Permission};

    use super::*;

    #[test]
    fn a_change_of_acls_names_exactly_the_users_that_it_can_affect() {
        let rule = |user: &str, resource| Rule {
            resource,
            pattern: Pattern::Prefixed,
            name: "orders".to_owned(),
            user: user.to_owned(),
            host: ANY.to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        };
        let with = |rules: Vec<Rule>| {
            ByRules(Arc::new(Access { rules: rules.into(), ..Access::default() }))
        };
        let kept = rule("kept", ResourceKind::Topic);
        let before = with(vec![kept.clone()]);
        for (changed, expected) in [
            (rule("shop", ResourceKind::Topic), r#"Only({Some("shop")})"#),
            (rule("DNS:A", ResourceKind::Topic), r#"Only({Some("DNS:A"), Some("DNS:a")})"#),
            (rule(ANONYMOUS, ResourceKind::Topic), r#"Only({None, Some("ANONYMOUS")})"#),
            (rule(ANY, ResourceKind::Topic), "All"),
            (rule(ANY, ResourceKind::Group), "Only({})"),
        ] {
            let after = with(vec![kept.clone(), changed]);
            assert_eq!(format!("{:?}", after.changed_since(&before)), expected);
            assert_eq!(format!("{:?}", before.changed_since(&after)), expected);
        }
    }
}
