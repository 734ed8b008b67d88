//! Decides what the differences between the ACLs of this cluster and of its source mean.
//!
//! Invariants:
//!
//! 1. Each ALLOW that only this cluster has, and each DENY that only the source has, is `LocalAccess` unless
//!    the mirror removes that difference, or it is a write of a user whom the operator has named.
//! 2. A recent restriction of writes is `RestrictedWrites` until the operator has said whose are reverted.
//! 3. A named user for whom nothing is reverted has no DENY of writes afterwards, or that is `DeniedWrites`.
//!    So is a DENY that leaves a reverted restriction without effect. A narrower one is an intended exception.

use std::collections::BTreeSet;

use tidemark_controller::{AccessPlan, Fences, access::ANY, mirror_facts::covers, names::quote};
use tidemark_mirror_core::verdict::{Finding, Kind};
use tidemark_protocol::messages::{Operation, Permission, ResourceKind, RestoredWrites, Rule};

use super::names::{self, NAMED_MAX};
use crate::{first_of, some_of};

/// The users whose writes the operator wants restored, and the topics that are being promoted.
#[derive(Default)]
pub(crate) struct Writers<'a> {
    pub(crate) users: &'a [String],
    pub(crate) topics: BTreeSet<&'a str>,
}

impl Writers<'_> {
    /// Whether the writers need this ACL to produce. The source may restrict such ACLs because it
    /// is fenced.
    fn need(&self, rule: &Rule) -> bool {
        self.users.contains(&rule.user)
            && (rule.resource == ResourceKind::TransactionalId || covers(rule, &self.topics))
            && matches!(rule.operation, Operation::Write | Operation::Describe)
    }
}

fn listing(kind: Kind, text: &str, items: impl IntoIterator<Item = String>) -> Option<Finding> {
    let items = first_of(NAMED_MAX, items);
    (!items.is_empty()).then(|| kind.of_mirror(format!("{text}: {items}")))
}

/// The differences that stay. Unless the mirror copies access, those are all that the plan has.
pub(super) fn differences(
    plan: &AccessPlan,
    is_copied: bool,
    writers: &Writers<'_>,
) -> Vec<Finding> {
    let (allowing, other): (Vec<_>, Vec<_>) = plan
        .local_rules
        .iter()
        .partition(|rule| rule.permission == Permission::Allow && !writers.need(rule));
    let uncopied = plan.skipped.iter().chain(plan.changes.iter().filter(|_| !is_copied));
    let (restricting, harmless): (Vec<_>, Vec<_>) = uncopied
        .partition(|change| change.restricted_rule().is_some_and(|rule| !writers.need(rule)));
    let only_here = "the source lacks these ACLs of this cluster, which stay in effect";
    let not_copied = if is_copied {
        "these differences from the source are not copied, because applications that write here may \
         depend on them"
    } else {
        "these differences from the source are not copied without --access"
    };
    let widening = [
        listing(Kind::LocalAccess, only_here, allowing.into_iter().map(names::rule)),
        listing(Kind::LocalAccess, not_copied, restricting.into_iter().map(names::change)),
    ];
    let quotas = "the source lacks or has changed these quotas of this cluster, which stay in effect; \
                  remove one to have it copied";
    let others = [
        listing(Kind::Caveat, only_here, other.into_iter().map(names::rule)),
        listing(Kind::Caveat, not_copied, harmless.into_iter().map(names::change)),
        listing(Kind::Caveat, quotas, plan.local_quotas.iter().map(names::entity)),
    ];
    widening.into_iter().chain(others.into_iter().filter(|_| is_copied)).flatten().collect()
}

/// What a promotion does about the source's restrictions of writes. `may_write` tells whether a user has an
/// ACL for writes to the topics now.
pub(super) fn restrictions(
    fences: &Fences,
    choice: &RestoredWrites,
    topics: &BTreeSet<&str>,
    may_write: impl Fn(&str) -> bool,
) -> Vec<Finding> {
    let change = |rule: &Rule| {
        let verb = if rule.permission == Permission::Allow { "removed" } else { "added" };
        format!("{verb} {}", names::rule(rule))
    };
    let reverted = "the promotion reverts these recent changes at the source, so that producers can write here";
    let (kind, kept, named) = match choice {
        RestoredWrites::Users(users) => (
            Kind::Caveat,
            "these recent changes at the source stay in effect after the promotion, because \
             --restore-writes does not revert them",
            &users[..],
        ),
        _ => (
            Kind::RestrictedWrites,
            "these recent changes at the source are in effect here, and may be a fence or revocations",
            &[][..],
        ),
    };
    let is_helped = |user: &&String| {
        let is_restricted = fences.kept.iter().any(|rule| rule.user == **user);
        fences.reverted.iter().any(|rule| rule.user == **user)
            || (may_write(user) && !is_restricted)
    };
    let unknown = some_of(named.iter().filter(|user| !is_helped(user)).map(|user| quote(user)));
    let unknown = (!unknown.is_empty()).then(|| {
        Kind::Caveat.of_mirror(format!(
            "nothing is restored for {unknown}: in the last 24 hours, the mirror has copied no restriction \
             that can be reverted without allowing more than their earlier writes; see `tidemark user can`"
        ))
    });
    let is_reverted = |user: &String| fences.reverted.iter().any(|it| it.user == *user);
    let futile = fences.reverted.iter().filter(|rule| is_futile(rule, &fences.denials, topics));
    let futile: Vec<_> = futile.collect();
    let stops_named = |denial: &Rule| {
        named.iter().any(|user| applies_to(denial, user) && !is_reverted(user))
            || futile.iter().any(|rule| overrides(denial, rule, &covered(rule, topics)))
    };
    let (stopping, denials): (Vec<_>, Vec<_>) =
        fences.denials.iter().partition(|rule| stops_named(rule));
    let older = "--restore-writes does not revert these ACLs, because the mirror has not recently copied them";
    let denials = denials.into_iter().map(names::rule);
    [
        listing(Kind::Caveat, reverted, fences.reverted.iter().map(change)),
        listing(kind, kept, fences.kept.iter().map(change)),
        listing(Kind::Caveat, "these ACLs deny writes after the promotion too", denials),
        listing(Kind::DeniedWrites, older, stopping.into_iter().map(names::rule)),
        unknown,
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn applies_to(denial: &Rule, user: &str) -> bool {
    denial.user == ANY || denial.user == user
}

/// Whether a DENY stops the writes that a rule is about, in one of these topics.
fn overrides(denial: &Rule, rule: &Rule, topics: &BTreeSet<&str>) -> bool {
    let hosts_overlap = denial.host == ANY || denial.host == rule.host;
    applies_to(denial, &rule.user) && hosts_overlap && covers(denial, topics)
}

fn covered<'a>(rule: &Rule, topics: &BTreeSet<&'a str>) -> BTreeSet<&'a str> {
    topics.iter().copied().filter(|topic| covers(rule, &[*topic].into())).collect()
}

/// Whether the user of a reverted restriction still may write to none of the topics that it covers.
fn is_futile(reverted: &Rule, denials: &[Rule], topics: &BTreeSet<&str>) -> bool {
    let is_denied =
        |topic: &str| denials.iter().any(|denial| overrides(denial, reverted, &[topic].into()));
    !denials.is_empty()
        && covers(reverted, topics)
        && covered(reverted, topics).into_iter().all(is_denied)
}

#[cfg(test)]
mod tests {
    use tidemark_controller::AccessChange;
    use tidemark_protocol::messages::Pattern;

    use super::*;

    fn write(permission: Permission, user: &str) -> Rule {
        Rule {
            resource: ResourceKind::Topic,
            pattern: Pattern::Literal,
            name: "orders".to_owned(),
            user: user.to_owned(),
            host: "*".to_owned(),
            operation: Operation::Write,
            permission,
        }
    }

    fn kinds(findings: &[Finding]) -> Vec<Kind> {
        findings.iter().map(|it| it.kind).collect()
    }

    fn allows_more(plan: &AccessPlan, is_copied: bool, users: &[String]) -> bool {
        let writers = Writers { users, topics: ["orders"].into() };
        kinds(&differences(plan, is_copied, &writers)).contains(&Kind::LocalAccess)
    }

    #[test]
    fn a_local_allow_is_more_access_unless_its_writer_is_named() {
        let local = |permission| AccessPlan {
            local_rules: vec![write(permission, "shop")],
            ..AccessPlan::default()
        };
        for is_copied in [false, true] {
            assert!(allows_more(&local(Permission::Allow), is_copied, &["eve".to_owned()]));
            assert!(!allows_more(&local(Permission::Allow), is_copied, &["shop".to_owned()]));
            assert!(!allows_more(&local(Permission::Deny), is_copied, &[]));
        }
    }

    #[test]
    fn a_deny_that_only_the_source_has_is_more_access_unless_it_is_copied() {
        let denial = vec![AccessChange::AddRule(write(Permission::Deny, "eve"))];
        let due = AccessPlan { changes: denial.clone(), ..AccessPlan::default() };
        assert!(allows_more(&due, false, &[]) && !allows_more(&due, true, &[]));
        assert!(allows_more(&AccessPlan { skipped: denial, ..AccessPlan::default() }, true, &[]));
    }

    #[test]
    fn a_restriction_needs_a_choice_and_a_user_who_may_write_needs_no_warning() {
        let fences = Fences { kept: vec![write(Permission::Allow, "eve")], ..Fences::default() };
        let topics = ["orders"].into();
        let judge =
            |fences, choice| kinds(&restrictions(fences, &choice, &topics, |user| user == "shop"));
        let named = |user: &str| RestoredWrites::Users(vec![user.to_owned()]);
        assert_eq!(judge(&fences, RestoredWrites::Ask), [Kind::RestrictedWrites]);
        assert_eq!(judge(&fences, RestoredWrites::Users(Vec::new())), [Kind::Caveat]);
        let none = Fences::default();
        assert_eq!(judge(&none, named("shop")), []);
        assert_eq!(judge(&none, named("typo")), [Kind::Caveat]);
        let denied = Fences { denials: vec![write(Permission::Deny, "shop")], ..Fences::default() };
        assert_eq!(judge(&denied, named("shop")), [Kind::DeniedWrites]);
        assert_eq!(judge(&denied, RestoredWrites::Ask), [Kind::Caveat]);
        let of_all = Fences { denials: vec![write(Permission::Deny, ANY)], ..Fences::default() };
        assert_eq!(judge(&of_all, named("shop")), [Kind::DeniedWrites]);
    }

    #[test]
    fn an_older_deny_blocks_if_it_leaves_a_reverted_restriction_without_effect() {
        let blocks = |allowed: &str, denied: &str| {
            let rule = |permission, name: &str| Rule {
                name: name.to_owned(),
                ..write(permission, "shop")
            };
            let fences = Fences {
                reverted: vec![rule(Permission::Allow, allowed)],
                denials: vec![rule(Permission::Deny, denied)],
                ..Fences::default()
            };
            let choice = RestoredWrites::Users(vec!["shop".to_owned()]);
            let findings =
                restrictions(&fences, &choice, &["orders", "salaries"].into(), |_| false);
            kinds(&findings).contains(&Kind::DeniedWrites)
        };
        assert!(blocks("orders", "orders") && blocks("orders", ANY) && blocks(ANY, ANY));
        assert!(!blocks("orders", "salaries") && !blocks(ANY, "salaries"));
    }
}
