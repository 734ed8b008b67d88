//! Stores ACLs, and finds them by name or principal.

use std::sync::Arc;

use tidemark_protocol::messages::{Pattern, ResourceKind, Rule};

use super::{Grant, Grants, Names, Rules};
use crate::access::{ANY, canonical_principal, host::Hosts};

/// The rules for one name or prefix.
#[derive(Clone, Copy)]
struct Entry<'a> {
    kind: (ResourceKind, Pattern),
    name: &'a str,
    grants: &'a Grants,
}

impl<'a> Entry<'a> {
    fn rule(self, grant: &Grant) -> Rule {
        let (resource, pattern) = self.kind;
        Rule {
            resource,
            pattern,
            name: self.name.to_owned(),
            user: grant.user.to_string(),
            host: grant.host.clone(),
            operation: grant.operation,
            permission: grant.permission,
        }
    }

    fn rules(self) -> impl Iterator<Item = Rule> + use<'a> {
        self.grants.iter().map(move |(grant, ())| self.rule(grant))
    }
}

impl Rules {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All rules, sorted by resource.
    pub fn iter(&self) -> impl Iterator<Item = Rule> {
        self.entries().flat_map(Entry::rules)
    }

    pub fn contains(&self, rule: &Rule) -> bool {
        let entry = self.entry((rule.resource, rule.pattern), &rule.name);
        entry.is_some_and(|entry| entry.grants.contains_key(&Grant::of(rule)))
    }

    /// The stored rules that differ from `rule` only in the spelling of the principal.
    pub(in crate::access) fn other_spellings(&self, rule: &Rule) -> Vec<Rule> {
        let Some(entry) = self.entry((rule.resource, rule.pattern), &rule.name) else {
            return Vec::new();
        };
        let principal = canonical_principal(&rule.user);
        let rules = of_principal(entry.grants, &principal).map(|grant| entry.rule(grant));
        let is_respelled = |it: &Rule| *rule == Rule { user: rule.user.clone(), ..it.clone() };
        rules.filter(|it| it != rule && is_respelled(it)).collect()
    }

    pub(in crate::access) fn insert(&mut self, rule: &Rule) {
        let names = self.grants.entry((rule.resource, rule.pattern)).or_default();
        if !names.contains_key(&*rule.name) {
            names.insert(rule.name.as_str().into(), Grants::default());
        }
        let grants = names.get_mut(&*rule.name).expect("inserted above");
        self.len += usize::from(grants.insert(Grant::of(rule), ()).is_none());
    }

    pub(in crate::access) fn remove(&mut self, rule: &Rule) {
        let kind = (rule.resource, rule.pattern);
        let Some(names) = self.grants.get_mut(&kind) else { return };
        let Some(grants) = names.get_mut(&*rule.name) else { return };
        self.len -= usize::from(grants.remove(&Grant::of(rule)).is_some());
        if grants.is_empty() {
            names.remove(&*rule.name);
        }
        if names.is_empty() {
            self.grants.remove(&kind);
        }
    }

    pub(in crate::access) fn remove_user(&mut self, user: &str) {
        let rules: Vec<_> = self.of_principal(&canonical_principal(user)).collect();
        for rule in rules.iter().filter(|rule| rule.user == user) {
            self.remove(rule);
        }
    }

    /// The grants for a name, with the name or prefix in their rules.
    pub(super) fn about<'a>(
        &'a self,
        resource: ResourceKind,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Grants)> {
        let named = [name, ANY].into_iter().take(if name == ANY { 1 } else { 2 });
        let named = named.filter_map(move |name| self.entry((resource, Pattern::Literal), name));
        let prefixed = self.grants.get(&(resource, Pattern::Prefixed));
        let prefixed = prefixed.into_iter().flat_map(move |names| prefixes(names, name));
        named.map(|entry| (entry.name, entry.grants)).chain(prefixed)
    }

    fn entry<'a>(&'a self, kind: (ResourceKind, Pattern), name: &'a str) -> Option<Entry<'a>> {
        Some(Entry { kind, name, grants: self.grants.get(&kind)?.get(name)? })
    }

    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        self.grants.iter().flat_map(|(kind, names)| {
            names.iter().map(|(name, grants)| Entry { kind: *kind, name, grants })
        })
    }

    /// The rules for this canonical principal, in any spelling.
    pub fn of_principal<'a>(&'a self, principal: &'a str) -> impl Iterator<Item = Rule> {
        self.entries().flat_map(move |entry| {
            of_principal(entry.grants, principal).map(move |grant| entry.rule(grant))
        })
    }

    /// The rules that have exactly this name or prefix.
    pub fn named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = Rule> {
        self.grants.keys().filter_map(move |kind| self.entry(*kind, name)).flat_map(Entry::rules)
    }

    /// The rules that `other` lacks. If one set is a changed clone of the other, it looks at few more.
    pub fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Rule> {
        self.grants.iter().flat_map(move |(kind, names)| {
            let none = Names::default();
            let others = other.grants.get(kind).unwrap_or(&none);
            let mut rules = Vec::new();
            for (name, grants) in names.difference(others) {
                let entry = Entry { kind: *kind, name, grants };
                let others = others.get(name).cloned().unwrap_or_default();
                rules.extend(grants.difference(&others).map(|(grant, ())| entry.rule(grant)));
            }
            rules
        })
    }
}

pub(super) fn of_principal<'a>(
    grants: &'a Grants,
    principal: &'a str,
) -> impl Iterator<Item = &'a Grant> {
    let later = grants.iter_after(move |grant| *grant.principal < *principal);
    later.map(|(grant, ())| grant).take_while(move |grant| *grant.principal == *principal)
}

impl Grant {
    fn of(rule: &Rule) -> Self {
        let (user, canonical) = (Arc::<str>::from(&*rule.user), canonical_principal(&rule.user));
        Self {
            principal: if canonical == rule.user { Arc::clone(&user) } else { canonical.into() },
            user,
            host: rule.host.clone(),
            operation: rule.operation,
            permission: rule.permission,
            hosts: Hosts::parse(&rule.host),
        }
    }
}

impl From<Vec<Rule>> for Rules {
    fn from(list: Vec<Rule>) -> Self {
        let mut rules = Self::default();
        for rule in &list {
            rules.insert(rule);
        }
        rules
    }
}

impl From<Rules> for Vec<Rule> {
    fn from(rules: Rules) -> Self {
        rules.iter().collect()
    }
}

/// The entries whose key is a prefix of `name`, the longest first. Looks at few others, however many there are.
fn prefixes<'a>(names: &'a Names, name: &'a str) -> impl Iterator<Item = (&'a str, &'a Grants)> {
    let mut longest = Some(name);
    std::iter::from_fn(move || {
        loop {
            let bound = longest?;
            let (key, grants) = names.last_before(|key| **key <= *bound)?;
            if name.starts_with(&**key) {
                longest = key.char_indices().next_back().map(|(last, _)| &name[..last]);
                return Some((&**key, grants));
            }
            // Between what both have in common and `name` there is no other prefix of `name`.
            let common = key.bytes().zip(name.bytes()).take_while(|(one, other)| one == other);
            longest = Some(&name[..name.floor_char_boundary(common.count())]);
        }
    })
}
