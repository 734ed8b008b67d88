//! Keeps users out of each other's groups and transactional IDs.
//!
//! A user's own names are its name, and the names that begin with it and a hyphen.
//!
//! Invariant: a new ACL for a user's own names reaches no own name of another user. If the command
//! only implies the ACL, it also reaches no other name that was granted to another user. Sharing a
//! group by naming it is allowed, and so is every ACL that adds nothing to the stored ones.

use tidemark_client::Admin;
use tidemark_protocol::messages::{Operation, Pattern, Permission, ResourceKind, Rule};

use crate::exit::{CliError, Exit};

/// Two users' ACLs that match a common name.
#[derive(Debug)]
struct Overlap<'a> {
    new: &'a Rule,
    stored: &'a Rule,
}

/// Fails if one of the ACLs that a command names or implies would add an overlap.
pub(super) async fn refuse(
    admin: &Admin,
    named: &[Rule],
    implied: &[Rule],
) -> Result<(), CliError> {
    if !named.iter().chain(implied).any(is_own) {
        return Ok(());
    }
    check(named, implied, &admin.describe_access(None).await?.rules)
}

/// Like [`refuse`], beside these ACLs.
pub(crate) fn check(named: &[Rule], implied: &[Rule], stored: &[Rule]) -> Result<(), CliError> {
    find(named, implied, stored).map_or(Ok(()), |overlap| Err(overlap.error()))
}

fn find<'a>(named: &'a [Rule], implied: &'a [Rule], stored: &'a [Rule]) -> Option<Overlap<'a>> {
    let allowed = || stored.iter().filter(|rule| rule.permission == Permission::Allow);
    let added = named.iter().chain(implied).filter(|new| is_own(new));
    let mut added = added.filter(|new| !allowed().any(|stored| grants(stored, new)));
    added.find_map(|new| {
        let mut others =
            allowed().filter(|rule| rule.user != new.user && rule.resource == new.resource);
        let stored = others.find(|stored| {
            if is_own(stored) {
                covers(stored, new) || covers(new, stored)
            } else {
                // An ACL for exactly these names was meant to share them.
                !named.contains(new) && covers(new, stored) && !covers(stored, new)
            }
        })?;
        Some(Overlap { new, stored })
    })
}

/// Whether the ACL is for groups or transactional IDs that are named after its user.
pub(crate) fn is_own(rule: &Rule) -> bool {
    let is_prefix = rule.pattern == Pattern::Prefixed;
    matches!(rule.resource, ResourceKind::Group | ResourceKind::TransactionalId)
        && !is_wildcard(rule)
        && (rule.name == rule.user
            || (is_prefix && rule.name.strip_suffix('-') == Some(&rule.user)))
}

/// Whether `stored` already allows all that `new` does.
fn grants(stored: &Rule, new: &Rule) -> bool {
    stored.user == new.user
        && stored.resource == new.resource
        && stored.host == new.host
        && [new.operation, Operation::All].contains(&stored.operation)
        && covers(stored, new)
}

/// Whether `wide` matches every name that `narrow` matches.
fn covers(wide: &Rule, narrow: &Rule) -> bool {
    match wide.pattern {
        Pattern::Literal => {
            is_wildcard(wide) || (narrow.pattern == Pattern::Literal && narrow.name == wide.name)
        }
        Pattern::Prefixed => narrow.name.starts_with(&wide.name),
    }
}

fn is_wildcard(rule: &Rule) -> bool {
    rule.pattern == Pattern::Literal && rule.name == "*"
}

impl Overlap<'_> {
    fn error(&self) -> CliError {
        let describe = |rule: &Rule| {
            let star = if rule.pattern == Pattern::Prefixed { "*" } else { "" };
            format!("{} `{}{star}` of user `{}`", rule.resource.name(), rule.name, rule.user)
        };
        let (harm, grant) = if self.new.resource == ResourceKind::Group {
            ("move the other's offsets", "--allow 'read topic TOPIC' --group GROUP")
        } else {
            (
                "abort the other's transactions",
                "--allow 'write topic TOPIC' --allow 'write transactional-id ID'",
            )
        };
        let message = format!(
            "{} overlaps with {}, so one user could {harm}; nothing was changed",
            describe(self.new),
            describe(self.stored)
        );
        CliError::new(Exit::Conflict, message).with_hint(format!(
            "choose a user name that does not overlap, such as one with `_` for `-`; or grant \
             other names one by one: `tidemark user grant USER {grant}`"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::rights::allow, *};

    /// Reads `USER:GROUP ...`.
    fn rules(text: &str) -> Vec<Rule> {
        let pairs = text.split_whitespace().map(|pair| pair.split_once(':').unwrap());
        pairs.map(|(user, name)| allow(user, Operation::Read, ResourceKind::Group, name)).collect()
    }

    #[test]
    fn only_a_new_and_unnamed_overlap_is_refused() {
        let shop = "shop:shop shop:shop-*";
        let shop_eu = "shop-eu:shop-eu shop-eu:shop-eu-*";
        let both = &*format!("{shop} {shop_eu}");
        // Stored, named, implied, and whether it is refused.
        let table = [
            (shop, "", shop_eu, true),
            (shop_eu, "", shop, true),
            (shop, shop_eu, "", true),
            ("shop:shop*", "", "shopping:shopping", true),
            ("billing:shop-reports", "", shop, true),
            ("billing:shop-reports", shop, shop, false),
            (shop, "", "shopping:shopping shopping:shopping-*", false),
            (shop, "", "shop_eu:shop_eu shop_eu:shop_eu-*", false),
            (shop, "billing:shop billing:shop-* billing:*", "", false),
            ("next:shop next:shop-* admin:* *:* audit:s*", "", shop, false),
            (both, "", shop, false),
            (both, shop_eu, "", false),
            ("shop:shop* shop-eu:shop-eu", "", shop, false),
        ];
        for (stored, named, implied, is_refused) in table {
            let is_found = find(&rules(named), &rules(implied), &rules(stored)).is_some();
            assert_eq!(is_found, is_refused, "{stored} + {named} + {implied}");
        }
    }
}
