//! Plans the changes of users, ACLs and quotas.
//!
//! Invariants:
//!
//! 1. Nothing is removed without `--prune`, outside the files' scope, or from the caller.
//! 2. After any number of the steps, each user has no more rights than before the first, or no more than after the last:
//!    everything that takes a right away comes before everything that gives one.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{
    messages::{Permission, Quota, QuotaEntity, ResourceKind, Rule, UserDescription},
    quantity::counted,
    wildcard,
};

use super::{Plan, Stage, Step};
use crate::{
    commands::{
        apply::{change::Change, file::Origin, present::Access, wanted::Wanted},
        quota,
        user::{has_no_password, overlap},
    },
    exit::CliError,
};

type WantedRules<'a> = BTreeMap<Rule, &'a Origin>;

impl Plan {
    pub(super) fn change_access(
        &mut self,
        wanted: &Wanted,
        present: &Access,
        prunes: bool,
    ) -> Result<(), CliError> {
        let rules = wanted.users.iter().flat_map(|(name, user)| {
            user.value.rules(name).into_iter().map(|rule| (rule, &user.at))
        });
        let rules: WantedRules<'_> = rules.collect();
        let stored: BTreeSet<_> = present.all.rules.iter().collect();
        let (own, mut removals): (Vec<_>, Vec<_>) = surplus(wanted, &rules, present)
            .into_iter()
            .partition(|change| is_of_caller(change, present));
        if prunes && !own.is_empty() {
            self.notes.push(format!(
                "{} not removed, because your own access depends on that",
                things(own.len())
            ));
        }
        if !prunes && !removals.is_empty() {
            self.notes.push(format!(
                "{} in the scope, but in no file; --prune removes that",
                things(removals.len())
            ));
            removals.clear();
        }
        refuse_overlaps(wanted, &rules, &stored, &removals)?;
        let mut steps: Vec<_> = removals.into_iter().map(|change| (change, None)).collect();
        let missing = rules.iter().filter(|(rule, _)| !stored.contains(rule));
        steps.extend(missing.map(|(rule, at)| (Change::AddRule(rule.clone()), Some(*at))));
        let existing: BTreeSet<_> = present.all.users.iter().map(|user| &user.name).collect();
        for (name, user) in wanted.users.iter().filter(|(name, _)| !existing.contains(name)) {
            if let Some(password) = user.value.password.clone() {
                steps.push((Change::CreateUser { name: name.clone(), password }, Some(&user.at)));
            } else if !user.value.external && !has_no_password(name) {
                let hint = "add `password: {file: PATH}` or `password: {env: VARIABLE}`, or `external: true` for tokens";
                return Err(user
                    .at
                    .error(format!("user {name} is new, and has no password"))
                    .with_hint(hint));
            }
        }
        let quotas: BTreeMap<_, _> =
            present.all.quotas.iter().map(|(entity, quota)| (entity, *quota)).collect();
        for (entity, quota) in &wanted.quotas {
            let before = quotas.get(entity).copied().unwrap_or_default();
            let after = quota.value;
            if before != after {
                steps.push((
                    Change::SetQuota { entity: entity.clone(), before, after },
                    Some(&quota.at),
                ));
            }
        }
        steps.sort_by_key(|(change, _)| order(change));
        let step = |(change, at): (_, Option<&Origin>)| Step {
            stage: Stage::Access,
            change,
            at: at.cloned(),
        };
        self.steps.extend(steps.into_iter().map(step));
        Ok(())
    }
}

fn things(count: usize) -> String {
    format!(
        "{} of access {}",
        counted(count as u64, "definition"),
        if count == 1 { "is" } else { "are" }
    )
}

/// See invariant 2. A new user gets the rights of all users, and so comes after its denials.
fn order(change: &Change) -> u8 {
    match change {
        Change::AddRule(Rule { permission: Permission::Deny, .. }) => 0,
        Change::DeleteUser { .. }
        | Change::RemoveRule { rule: Rule { permission: Permission::Allow, .. }, .. } => 1,
        Change::SetQuota { .. } => 2,
        Change::RemoveRule { .. } => 4,
        _ => 3,
    }
}

/// The removals of what is in the scope, and in no file.
fn surplus(wanted: &Wanted, rules: &WantedRules<'_>, present: &Access) -> Vec<Change> {
    let scope = &wanted.scope;
    let all = &present.all;
    let is_in = |patterns: &[String], name: &str| {
        patterns.iter().any(|pattern| wildcard::matches(pattern, name))
    };
    let users = all.users.iter().map(|user| &user.name);
    let users: BTreeSet<_> = users
        .filter(|name| is_in(&scope.users, name) && !wanted.users.contains_key(*name))
        .collect();
    let mut denials: BTreeMap<_, Vec<_>> = users.iter().map(|name| (*name, Vec::new())).collect();
    for rule in all.rules.iter().filter(|rule| rule.permission == Permission::Deny) {
        denials.entry(&rule.user).and_modify(|own| own.push(rule.clone()));
    }
    let deletion = |user: &UserDescription| {
        let denials = denials.remove(&user.name)?;
        Some(Change::DeleteUser { name: user.name.clone(), salts: user.salts.clone(), denials })
    };
    let mut removals: Vec<_> = all.users.iter().filter_map(deletion).collect();
    let of_subjects: Vec<_> = rules.keys().filter(|rule| rule.user.contains('=')).collect();
    let goes_with_user =
        |rule: &Rule| rule.permission == Permission::Allow && users.contains(&rule.user);
    for rule in all.rules.iter().filter(|rule| !rules.contains_key(rule) && !goes_with_user(rule)) {
        let is_denial = rule.permission == Permission::Deny;
        if is_in(if is_denial { &scope.denials } else { &scope.users }, &rule.user) {
            let is_alike =
                |other: &&&Rule| ***other == Rule { user: other.user.clone(), ..rule.clone() };
            let alike = of_subjects.iter().filter(|_| rule.user.contains('=')).filter(is_alike);
            let kept = alike.filter(|other| is_denial || all.rules.contains(other));
            removals.push(Change::RemoveRule {
                rule: rule.clone(),
                kept: kept.map(|it| (*it).clone()).collect(),
            });
        }
    }
    let is_covered = |entity: &QuotaEntity| {
        quota::names(entity.clone()).iter().flatten().all(|name| is_in(&scope.quotas, name))
    };
    let quotas = all
        .quotas
        .iter()
        .filter(|(entity, _)| is_covered(entity) && !wanted.quotas.contains_key(entity));
    removals.extend(quotas.map(|(entity, before)| Change::SetQuota {
        entity: entity.clone(),
        before: *before,
        after: Quota::default(),
    }));
    removals
}

/// The caller may owe its right to change the cluster to an ACL for all users.
fn is_of_caller(removal: &Change, present: &Access) -> bool {
    let Some(caller) = &present.caller else { return false };
    match removal {
        Change::DeleteUser { name, .. } => name == caller,
        Change::RemoveRule { rule, .. } => {
            let is_for_all = (&*rule.user, rule.resource, rule.permission)
                == ("*", ResourceKind::Cluster, Permission::Allow);
            present.own_rules.contains(rule) || (is_for_all && present.all.enforced)
        }
        Change::SetQuota { entity, .. } => entity.user.as_ref() == Some(caller),
        _ => false,
    }
}

/// As `tidemark user grant` does, for the groups and transactional ids that `produce` and `consume` imply.
fn refuse_overlaps(
    wanted: &Wanted,
    rules: &WantedRules<'_>,
    stored: &BTreeSet<&Rule>,
    removals: &[Change],
) -> Result<(), CliError> {
    let mut deleted_users = BTreeSet::new();
    let mut after = stored.clone();
    for removal in removals {
        match removal {
            Change::DeleteUser { name, .. } => deleted_users.insert(name),
            Change::RemoveRule { rule, .. } => after.remove(rule),
            _ => false,
        };
    }
    after.extend(rules.keys());
    after.retain(|rule| overlap::is_own(rule) && !deleted_users.contains(&rule.user));
    for (name, user) in &wanted.users {
        let mut implied = user.value.rights().own(name);
        implied.retain(|rule| !stored.contains(rule));
        if !implied.is_empty() {
            let is_related =
                |rule: &&Rule| rule.user.starts_with(name) || name.starts_with(&rule.user);
            let others =
                after.iter().copied().filter(|rule| rule.user != *name || stored.contains(rule));
            let others: Vec<_> = others.filter(is_related).cloned().collect();
            overlap::check(&implied, &[], &others).map_err(|error| error.context(&user.at))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tidemark_protocol::messages::{DescribeAccessResponse, Pattern};

    use super::*;

    fn wanted(text: &str) -> Wanted {
        let mut wanted = Wanted::default();
        wanted.add_text(Path::new("f"), text).unwrap();
        wanted
    }

    fn rules_of(wanted: &Wanted) -> Vec<Rule> {
        wanted.users.iter().flat_map(|(name, user)| user.value.rules(name)).collect()
    }

    fn steps(
        old: &Wanted,
        new: &Wanted,
        caller: &str,
        prunes: bool,
    ) -> Result<Vec<Change>, CliError> {
        let all = DescribeAccessResponse {
            enforced: true,
            users: Vec::new(),
            rules: rules_of(old),
            quotas: old.quotas.iter().map(|(entity, it)| (entity.clone(), it.value)).collect(),
            refusals: Vec::new(),
            may: Vec::new(),
        };
        let own_rules = all.rules.iter().filter(|rule| rule.user == caller).cloned().collect();
        let mut plan = Plan::default();
        plan.change_access(
            new,
            &Access { all, caller: Some(caller.to_owned()), own_rules },
            prunes,
        )?;
        Ok(plan.steps.into_iter().map(|step| step.change).collect())
    }

    fn readable(rules: &[Rule]) -> BTreeSet<&'static str> {
        let has = |permission, topic: &str| {
            let covers = |rule: &Rule| {
                rule.name == topic
                    || rule.pattern == Pattern::Prefixed && topic.starts_with(&rule.name)
            };
            rules.iter().any(|rule| rule.permission == permission && covers(rule))
        };
        ["a1", "a2", "b"]
            .into_iter()
            .filter(|it| has(Permission::Allow, it) && !has(Permission::Deny, it))
            .collect()
    }

    #[test]
    fn no_step_leaves_more_rights_than_the_old_or_the_new_file_gives() {
        let file = |bits: u32| {
            let list = |bits: u32| {
                let names =
                    ["a*", "a1", "b"].into_iter().enumerate().filter(|(at, _)| bits >> at & 1 == 1);
                names.map(|(_, name)| format!("read topic {name}")).collect::<Vec<_>>()
            };
            let user =
                format!("{{external: true, allow: {:?}, deny: {:?}}}", list(bits), list(bits >> 3));
            wanted(&format!("scope: {{users: [u], denials: [u]}}\nusers: {{u: {user}}}"))
        };
        let files: Vec<_> = (0..64).map(file).collect();
        for (old, new) in files.iter().flat_map(|old| files.iter().map(move |new| (old, new))) {
            let mut rules = rules_of(old);
            let (before, after) = (readable(&rules), readable(&rules_of(new)));
            for change in steps(old, new, "ops", true).unwrap() {
                match change {
                    Change::AddRule(rule) => rules.push(rule),
                    Change::RemoveRule { rule, .. } => rules.retain(|it| *it != rule),
                    other => panic!("{other:?}"),
                }
                assert!(
                    readable(&rules).is_subset(&before) || readable(&rules).is_subset(&after),
                    "{rules:?}"
                );
            }
            assert_eq!(BTreeSet::from_iter(rules), BTreeSet::from_iter(rules_of(new)));
        }
    }

    #[test]
    fn pruning_spares_the_caller_and_all_that_is_outside_the_scope() {
        let user = "{allow: [read topic t], deny: [write topic t]}";
        let old = wanted(&format!(
            "users: {{shop-ci: {user}, shop-old: {user}, bank: {user}}}\n\
             quotas: [{{user: shop-ci, produce: 1}}, {{user: shop-old, produce: 1}}, {{user: shop-old, client_id: x, produce: 1}}]"
        ));
        let new = wanted("scope: {users: [shop-*], quotas: [shop-*]}");
        assert_eq!(steps(&old, &new, "shop-ci", false), Ok(Vec::new()));
        let removed =
            steps(&old, &new, "shop-ci", true).unwrap().into_iter().map(|change| change.describe());
        let removed: Vec<_> = removed.map(|it| format!("{} {}", it.name, it.details[0])).collect();
        assert_eq!(removed, ["shop-old allow read topic t", "user=shop-old produce 1 -> unset"]);
    }

    #[test]
    fn a_new_user_needs_a_password_and_names_of_its_own() {
        let refusal = |text| steps(&wanted("{}"), &wanted(text), "ops", false).unwrap_err().message;
        assert!(refusal("users: {shop: {}}").contains("has no password"));
        let both = "users: {shop: {external: true, consume: [t]}, shop-eu: {external: true, consume: [t]}}";
        assert!(refusal(both).contains("overlaps"));
    }

    #[test]
    fn a_denial_stays_in_effect_when_its_subject_is_spelled_anew() {
        let file = |subject| {
            wanted(&format!(
                "scope: {{denials: ['*']}}\nusers: {{'{subject}': {{deny: [read topic t]}}}}"
            ))
        };
        let new = file("CN=a,O=b");
        let last = steps(&file("CN=a, O=b"), &new, "ops", true).unwrap().pop();
        assert!(matches!(last, Some(Change::RemoveRule { kept, .. }) if kept == rules_of(&new)));
    }
}
