//! A user's ACLs as a file has them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidemark_protocol::messages::{Operation, Pattern, Permission, ResourceKind, Rule};

use super::{Named, User};
use crate::commands::user::{Allowed, Rights, parse_allowed};

/// An operation, a kind of resource and a name, such as `read topic orders*` or `describe cluster`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct ShortAcl(Allowed);

impl TryFrom<String> for ShortAcl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        parse_allowed(&text).map(Self)
    }
}

impl From<ShortAcl> for String {
    fn from(ShortAcl(allowed): ShortAcl) -> Self {
        allowed.to_string()
    }
}

/// An ACL with all the fields that Kafka's has.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Acl {
    permission: Named<Permission>,
    operation: Named<Operation>,
    resource: Named<ResourceKind>,
    pattern: Named<Pattern>,
    name: String,
    /// An IP address, a CIDR block or `*`.
    host: String,
}

/// Whether the name looks like a pattern or a list. It is taken literally, so such an ACL denies nothing.
fn is_misleading(rule: &Rule) -> bool {
    let is_list = rule.resource == ResourceKind::Topic && rule.name.contains([',', ' ']);
    rule.permission == Permission::Deny && rule.name != "*" && (rule.name.contains('*') || is_list)
}

impl User {
    /// The first entry of `deny` that would not deny what it seems to.
    pub(in crate::commands::apply) fn misleading_denial(&self) -> Option<&Allowed> {
        let mut denials = self.deny.iter().map(|ShortAcl(acl)| acl);
        denials.find(|acl| is_misleading(&Rule { permission: Permission::Deny, ..acl.rule("") }))
    }

    pub(in crate::commands::apply) fn rights(&self) -> Rights {
        Rights {
            produce: self.produce.clone(),
            consume: self.consume.clone(),
            group: self.groups.clone(),
            admin: self.admin,
        }
    }

    /// All ACLs of the user with this name.
    pub(in crate::commands::apply) fn rules(&self, name: &str) -> Vec<Rule> {
        let mut rules = self.rights().rules(name);
        for (permission, list) in [(Permission::Allow, &self.allow), (Permission::Deny, &self.deny)]
        {
            rules.extend(list.iter().map(|ShortAcl(acl)| Rule { permission, ..acl.rule(name) }));
        }
        rules.extend(self.acls.iter().map(|acl| Rule {
            resource: acl.resource.0,
            pattern: acl.pattern.0,
            name: acl.name.clone(),
            user: name.to_owned(),
            host: acl.host.clone(),
            operation: acl.operation.0,
            permission: acl.permission.0,
        }));
        rules
    }

    /// Adds an ACL, in the short form if that reads back as the same.
    pub(in crate::commands::apply) fn add(&mut self, rule: Rule) {
        let short = Allowed::of(&rule);
        let reads_back = rule == Rule { permission: rule.permission, ..short.rule(&rule.user) };
        if reads_back && !is_misleading(&rule) {
            let list =
                if rule.permission == Permission::Allow { &mut self.allow } else { &mut self.deny };
            return list.push(ShortAcl(short));
        }
        self.acls.push(Acl {
            permission: Named(rule.permission),
            operation: Named(rule.operation),
            resource: Named(rule.resource),
            pattern: Named(rule.pattern),
            name: rule.name,
            host: rule.host,
        });
    }
}
