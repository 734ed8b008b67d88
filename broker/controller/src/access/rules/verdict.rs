//! What a principal may do from any address, for display. It asks [`Access::allows_request`], so it cannot
//! disagree with a broker.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use serde::Serialize;
use tidemark_protocol::messages::{Operation, Permission, ResourceKind};

use super::{Asker, CLUSTER, Grant, UNNAMED, concerning, index::of_principal};
use crate::access::{ANONYMOUS, ANY, Access, canonical_principal, host::Hosts};

/// Each address takes a decision, which looks at the rule of every block. With more, the answer is `ByHost`.
const ADDRESSES_MAX: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Allowed,
    /// It depends on the client's address.
    ByHost,
    /// A rule denies it from every address.
    Denied,
    NotGranted,
}

impl Access {
    /// `user` is written as in a rule. [`ANY`] stands for a user whom no rule names.
    pub fn verdict(
        &self,
        user: &str,
        operation: Operation,
        resource: ResourceKind,
        name: &str,
    ) -> Verdict {
        let principal = canonical_principal(if user == ANY { UNNAMED } else { user });
        let user = Some(&*principal).filter(|it| *it != ANONYMOUS);
        let from = |address| Asker { user, address };
        let about = || self.rules.about(resource, name);
        let grants = about().chain(self.rules.about(ResourceKind::Cluster, CLUSTER));
        let grants =
            grants.flat_map(|(_, it)| of_principal(it, &principal).chain(of_principal(it, ANY)));
        // The answer can only change at the first address of a block, or after its last.
        let mut addresses: BTreeSet<IpAddr> =
            grants.filter_map(|grant| grant.hosts).flat_map(Hosts::boundaries).collect();
        addresses.extend([IpAddr::from(Ipv4Addr::UNSPECIFIED), Ipv6Addr::UNSPECIFIED.into()]);
        if addresses.len() > ADDRESSES_MAX {
            return Verdict::ByHost;
        }
        let askers = || addresses.iter().copied().map(from);
        let denies = |grant: &Grant| {
            grant.permission == Permission::Deny
                && [Operation::All, operation].contains(&grant.operation)
        };
        let is_denied =
            |asker| about().any(|(_, it)| concerning(it, &principal, asker).any(denies));
        match askers().filter(|it| self.allows_request(*it, operation, resource, name)).count() {
            0 if askers().all(is_denied) => Verdict::Denied,
            0 => Verdict::NotGranted,
            count if count == addresses.len() => Verdict::Allowed,
            _ => Verdict::ByHost,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::{Pattern, Rule};

    use super::*;

    fn verdict(rules: &[(Permission, &str)]) -> Verdict {
        let rule = |(permission, host): &(Permission, &str)| Rule {
            resource: ResourceKind::Topic,
            pattern: Pattern::Literal,
            name: ANY.to_owned(),
            user: ANY.to_owned(),
            host: (*host).to_owned(),
            operation: Operation::Read,
            permission: *permission,
        };
        let rules = rules.iter().map(rule).collect::<Vec<_>>().into();
        let access = Access { rules, ..Access::default() };
        access.verdict("shop", Operation::Read, ResourceKind::Topic, "orders")
    }

    #[test]
    fn a_verdict_covers_every_address() {
        use Permission::{Allow, Deny};
        let halves = [(Deny, "0.0.0.0/1"), (Deny, "128.0.0.0/1"), (Deny, "::/0")];
        for (rules, expected) in [
            (&[][..], Verdict::NotGranted),
            (&[(Allow, ANY)], Verdict::Allowed),
            (&[(Allow, "0.0.0.0/0"), (Allow, "::/0")], Verdict::Allowed),
            (&[(Allow, ANY), (Deny, "10.0.0.7")], Verdict::ByHost),
            (&[(Allow, "10.0.0.0/8"), (Deny, "10.0.0.0/9")], Verdict::ByHost),
            (&[(Allow, "10.0.0.7"), (Deny, "10.0.0.0/8")], Verdict::NotGranted),
            (&[(Allow, ANY), (Deny, ANY)], Verdict::Denied),
            (&halves, Verdict::Denied),
        ] {
            assert_eq!(verdict(rules), expected, "{rules:?}");
        }
    }
}
