//! Decides which of a source's ACLs and quotas a mirror applies.
//!
//! Operators fence the source at a cutover, by removing or denying its `Write` ACLs. That must not lock
//! the applications out here. After a promotion, such changes are therefore not copied. Before it they
//! cannot be told from revocations, so they are applied and recorded, and the promotion reverts the
//! recent ones of the users that the operator names.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use tidemark_protocol::{
    Failure, TimestampMs, is_internal_topic,
    messages::{Operation, Pattern, Permission, Quota, QuotaEntity, ResourceKind, Rule},
};

use crate::{
    access::{ANY, AccessChange, CHANGES_MAX},
    command::Command,
    image::{Image, mirrors::MirrorPhase},
    record::{MirrorRecord, Record},
};

/// A restriction of writes that is older than this at a promotion is a revocation, and stays.
const FENCE_AGE_MS_MAX: TimestampMs = 24 * 60 * 60 * 1000;
/// Most restrictions that are recorded for a mirror.
const FENCES_MAX: usize = 10_000;

/// How this cluster's ACLs and quotas differ from those of a source.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AccessPlan {
    /// What the mirror applies, in an order that never allows what the source denies.
    pub changes: Vec<AccessChange>,
    /// What it does not apply, because that would affect applications that have moved here.
    pub skipped: Vec<AccessChange>,
    /// ACLs that were created here, and that the source does not have.
    pub local_rules: Vec<Rule>,
    /// Quotas that were set here, and that the source lacks or sets differently.
    pub local_quotas: Vec<QuotaEntity>,
}

/// The recent restrictions of writes to some topics. An `Allow` rule was removed, a `Deny` rule added.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Fences {
    /// Those that the promotion reverts.
    pub reverted: Vec<Rule>,
    /// Those that stay in effect.
    pub kept: Vec<Rule>,
    /// Other `Deny` rules for writes to the topics.
    pub denials: Vec<Rule>,
}

/// Whether a promotion reverts a restriction for these users. That may allow nothing but writes.
fn is_reverted(users: &[String], rule: &Rule) -> bool {
    users.contains(&rule.user) && rule.operation == Operation::Write
}

/// The part of a restriction that is reverted although the rest stays: the writes of a removed `All`.
fn reverted_part(users: &[String], kept: &Rule) -> Option<Rule> {
    let write = Rule { operation: Operation::Write, ..kept.clone() };
    (kept.permission == Permission::Allow && is_reverted(users, &write)).then_some(write)
}

impl Fences {
    /// The changes that revert them.
    pub fn changes(&self) -> Vec<AccessChange> {
        let revert = |rule: &Rule| match rule.permission {
            Permission::Allow => AccessChange::AddRule(rule.clone()),
            Permission::Deny => AccessChange::RemoveRule(rule.clone()),
        };
        self.reverted.iter().map(revert).collect()
    }
}

/// Whether a rule is about one of these topics.
pub fn covers(rule: &Rule, topics: &BTreeSet<&str>) -> bool {
    let name = rule.name.as_str();
    let mut from = topics.range::<str, _>((Bound::Included(name), Bound::Unbounded));
    rule.resource == ResourceKind::Topic
        && match rule.pattern {
            Pattern::Literal if name == ANY => !topics.is_empty(),
            Pattern::Literal => topics.contains(name),
            Pattern::Prefixed => from.next().is_some_and(|topic| topic.starts_with(name)),
        }
}

impl AccessChange {
    /// The rule of a change that takes a permission away.
    pub fn restricted_rule(&self) -> Option<&Rule> {
        match self {
            Self::AddRule(rule) if rule.permission == Permission::Deny => Some(rule),
            Self::RemoveRule(rule) if rule.permission == Permission::Allow => Some(rule),
            _ => None,
        }
    }
}

/// The rule of a change that stops producers.
fn fence(change: &AccessChange) -> Option<&Rule> {
    change.restricted_rule().filter(|rule| is_about_writes(rule))
}

/// Whether a DENY takes away a part of what an ALLOW gives.
fn limits(deny: &Rule, allow: &Rule) -> bool {
    let includes = |one: &Rule, other: &Rule| match one.pattern {
        Pattern::Literal => one.name == ANY || one.name == other.name,
        Pattern::Prefixed => other.name.starts_with(&one.name),
    };
    (allow.permission, allow.resource) == (Permission::Allow, deny.resource)
        && (deny.user == allow.user || deny.user == ANY || allow.user == ANY)
        && (includes(deny, allow) || includes(allow, deny))
}

fn is_about_writes(rule: &Rule) -> bool {
    matches!(rule.resource, ResourceKind::Topic | ResourceKind::TransactionalId)
        && matches!(rule.operation, Operation::Write | Operation::All)
}

fn rule_of(change: &AccessChange) -> Option<&Rule> {
    match change {
        AccessChange::AddRule(rule) | AccessChange::RemoveRule(rule) => Some(rule),
        _ => None,
    }
}

impl Image {
    /// Compares with the source's ACLs and quotas. `has_topic` tells whether the source has a topic.
    pub fn plan_access(
        &self,
        mirror: &str,
        (rules, quotas): (&BTreeSet<Rule>, &BTreeMap<QuotaEntity, Quota>),
        has_topic: impl Fn(&str) -> bool,
    ) -> AccessPlan {
        let (access, copied) = (self.access(), self.copied_access(mirror));
        let copied = copied.cloned().unwrap_or_default();
        let (denying, allowing): (Vec<_>, Vec<_>) =
            rules.iter().cloned().partition(|rule| rule.permission == Permission::Deny);
        let mut removed: Vec<_> = copied.rules.difference(rules).cloned().collect();
        removed.sort_by_key(|rule| rule.permission == Permission::Deny);
        let mut changes: Vec<_> = denying.into_iter().map(AccessChange::AddRule).collect();
        changes.extend(removed.into_iter().map(AccessChange::RemoveRule));
        changes.extend(allowing.into_iter().map(AccessChange::AddRule));
        let dropped = copied.quotas.iter().filter(|entity| !quotas.contains_key(entity));
        let set = dropped.map(|entity| (entity.clone(), Quota::default())).chain(quotas.clone());
        changes.extend(set.map(|(entity, quota)| AccessChange::SetQuota { entity, quota }));
        changes.retain(|change| self.is_access_due(mirror, change));

        // Another mirror may have promoted these, and ended since.
        let writable = self.topics().filter(|it| self.mirrored(it.id).is_none());
        let writable: BTreeSet<_> =
            writable.map(|it| &*it.name).filter(|name| !is_internal_topic(name)).collect();
        let moved = writable.iter().copied().filter(|name| has_topic(name)).collect();
        let promoted = self.promoted_topics(mirror);
        let (mut skipped, changes): (Vec<_>, _) = changes.into_iter().partition(|change| {
            let blocks_writes = |rule: &Rule| {
                let denies_all = rule.permission == Permission::Deny && rule.user == ANY;
                covers(rule, if denies_all { &writable } else { &moved })
            };
            fence(change).is_some_and(blocks_writes)
                || self.affects_promoted(mirror, &promoted, change)
        });
        // A rule that was revoked here too is no difference.
        skipped
            .retain(|it| !matches!(it, AccessChange::RemoveRule(it) if !access.rules.contains(it)));
        let is_local = |rule: &Rule| !rules.contains(rule) && !copied.rules.contains(rule);
        let differs = |(entity, quota): &(&QuotaEntity, &Quota)| {
            !copied.quotas.contains(entity) && quotas.get(entity) != Some(quota)
        };
        AccessPlan {
            changes,
            skipped,
            local_rules: access.rules.iter().filter(is_local).collect(),
            local_quotas: access.quotas.iter().filter(differs).map(|it| it.0.clone()).collect(),
        }
    }

    /// Plans to remove what a mirror has copied, except what its promoted topics may need.
    pub fn plan_access_removal(&self, mirror: &str) -> AccessPlan {
        let mut plan = self.plan_access(mirror, (&BTreeSet::new(), &BTreeMap::new()), |_| false);
        if !plan.skipped.is_empty() {
            // A DENY may limit an ACL that stays.
            let denies = |it: &mut AccessChange| {
                rule_of(it).is_some_and(|rule| rule.permission == Permission::Deny)
            };
            plan.skipped.extend(plan.changes.extract_if(.., denies));
        }
        plan
    }

    /// The restrictions that concern a promotion of these topics, which restores the writes of `users`.
    pub fn restrictions(
        &self,
        mirror: &str,
        topics: &BTreeSet<&str>,
        users: &[String],
        now_ms: TimestampMs,
    ) -> Fences {
        let recorded = self.mirrors.history.get(mirror).into_iter().flat_map(|it| &it.fences);
        let concerning = recorded.filter(|(rule, at_ms)| {
            let is_of_producer = rule.resource != ResourceKind::Topic && !topics.is_empty();
            now_ms.saturating_sub(**at_ms) <= FENCE_AGE_MS_MAX
                && (is_of_producer || covers(rule, topics))
        });
        let (mut whole, kept): (Vec<_>, Vec<_>) =
            concerning.map(|(rule, _)| rule.clone()).partition(|rule| is_reverted(users, rule));
        whole.extend(kept.iter().filter_map(|rule| reverted_part(users, rule)));
        let reverted = Vec::from_iter(BTreeSet::from_iter(whole));
        let recent: BTreeSet<_> = reverted.iter().chain(&kept).collect();
        let denials = self.access().rules.iter().filter(|rule| {
            rule.permission == Permission::Deny
                && is_about_writes(rule)
                && covers(rule, topics)
                && !recent.contains(rule)
        });
        let denials = denials.collect();
        Fences { reverted, kept, denials }
    }

    /// The names of a mirror's topics whose promotion has begun, including those deleted since.
    pub(super) fn promoted_topics(&self, mirror: &str) -> BTreeSet<&str> {
        let states = self.mirrors.topics.iter();
        let promoted = states
            .filter(|(_, it)| it.mirror == mirror && it.phase != MirrorPhase::Copying)
            .filter_map(|(id, _)| Some(&*self.topic_by_id(*id)?.name));
        let history = self.mirrors.history.get(mirror);
        promoted.chain(history.into_iter().flat_map(|it| &it.deleted).map(String::as_str)).collect()
    }

    /// Nothing tells which groups, transactional ids and quotas belong to the applications that have
    /// moved, so any of them may.
    fn affects_promoted(
        &self,
        mirror: &str,
        promoted: &BTreeSet<&str>,
        change: &AccessChange,
    ) -> bool {
        let was_copied =
            |rule| self.copied_access(mirror).is_some_and(|it| it.rules.contains(rule));
        match (change, rule_of(change)) {
            _ if promoted.is_empty() => false,
            (_, Some(rule)) if rule.resource == ResourceKind::Topic => covers(rule, promoted),
            // It has been revoked here.
            (AccessChange::AddRule(rule), _) if was_copied(rule) => true,
            (_, Some(_)) => change.restricted_rule().is_some(),
            (_, None) => true,
        }
    }

    /// A mirror changes only the ACLs and quotas that it has created.
    fn is_access_due(&self, mirror: &str, change: &AccessChange) -> bool {
        let (access, copied) = (self.access(), self.copied_access(mirror));
        match change {
            AccessChange::AddRule(rule) => !access.rules.contains(rule),
            AccessChange::RemoveRule(rule) => copied.is_some_and(|it| it.rules.contains(rule)),
            AccessChange::SetQuota { entity, quota } => {
                let is_copied = copied.is_some_and(|it| it.quotas.contains(entity));
                match access.quotas.get(entity) {
                    Some(present) => is_copied && present != quota,
                    None => is_copied || *quota != Quota::default(),
                }
            }
            _ => false,
        }
    }

    /// With `now_ms`, restrictions of writes are recorded.
    pub(super) fn copy_access(
        &self,
        mirror: &str,
        changes: &[AccessChange],
        now_ms: Option<TimestampMs>,
    ) -> Result<Vec<Record>, Failure> {
        let (known, promoted) = (self.require_mirror(mirror)?, self.promoted_topics(mirror));
        let adds = |change: &AccessChange| match change {
            AccessChange::SetQuota { quota, .. } => *quota != Quota::default(),
            other => matches!(other, AccessChange::AddRule(_)),
        };
        // The changes may have been planned before a promotion, or with other options.
        let is_due = |change: &&AccessChange| {
            !known.is_ending
                && (known.config.copies_access || !adds(change))
                && self.is_access_due(mirror, change)
                && !self.affects_promoted(mirror, &promoted, change)
        };
        let changes: Vec<_> = changes.iter().filter(is_due).cloned().collect();
        self.change_copied_access(mirror, &changes, now_ms)
    }

    pub(super) fn adopt_access(
        &self,
        mirror: &str,
        changes: &[AccessChange],
    ) -> Result<Vec<Record>, Failure> {
        let (known, access) = (self.require_mirror(mirror)?, self.access());
        let copies = || self.mirrors.access.values();
        let is_own = |change: &&AccessChange| match change {
            AccessChange::AddRule(rule) => {
                access.rules.contains(rule) && !copies().any(|it| it.rules.contains(rule))
            }
            AccessChange::SetQuota { entity, quota } => {
                access.quotas.get(entity) == Some(quota)
                    && !copies().any(|it| it.quotas.contains(entity))
            }
            _ => false,
        };
        let adopted: Vec<_> = changes.iter().filter(is_own).cloned().collect();
        let is_due = known.config.copies_access && !known.is_ending && !adopted.is_empty();
        let note = is_due.then(|| MirrorRecord::Access(mirror.to_owned(), adopted));
        Ok(note.map(Record::MirrorChanged).into_iter().collect())
    }

    pub(super) fn change_copied_access(
        &self,
        mirror: &str,
        changes: &[AccessChange],
        now_ms: Option<TimestampMs>,
    ) -> Result<Vec<Record>, Failure> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        let (mut after, mut records) = (self.clone(), Vec::new());
        for some in changes.chunks(CHANGES_MAX) {
            let (decided, _) = after.dispatch(&Command::ChangeAccess { changes: some.to_vec() })?;
            let applied = after.apply(after.metadata_index(), &decided);
            applied.expect("the records were decided on this image");
            records.extend(decided);
        }
        let note = MirrorRecord::Access(mirror.to_owned(), changes.to_vec());
        records.push(Record::MirrorChanged(note));
        let fences = self.fence_changes(mirror, changes, now_ms);
        let note = (!fences.is_empty()).then(|| MirrorRecord::Fences(mirror.to_owned(), fences));
        records.extend(note.map(Record::MirrorChanged));
        Ok(records)
    }

    /// Forgets restrictions that are reverted or old, and records the new ones. An ALLOW cannot be restored
    /// once the source has also removed a DENY that limited it, because it would then allow more than before.
    fn fence_changes(
        &self,
        mirror: &str,
        changes: &[AccessChange],
        now_ms: Option<TimestampMs>,
    ) -> Vec<(Rule, Option<TimestampMs>)> {
        let none = BTreeMap::new();
        let known = self.mirrors.history.get(mirror).map_or(&none, |it| &it.fences);
        let changed: BTreeSet<_> = changes.iter().filter_map(rule_of).collect();
        // Without a time, the changes are those of a promotion.
        let lifted =
            changes.iter().filter(|_| now_ms.is_some()).filter_map(|change| match change {
                AccessChange::RemoveRule(rule) if rule.permission == Permission::Deny => Some(rule),
                _ => None,
            });
        let lifted: Vec<_> = lifted.filter(|rule| is_about_writes(rule)).collect();
        let would_widen = |rule: &Rule| lifted.iter().any(|deny| limits(deny, rule));
        let is_over = |(rule, at_ms): &(&Rule, &TimestampMs)| {
            changed.contains(rule)
                || would_widen(rule)
                || now_ms.is_some_and(|now| now.saturating_sub(**at_ms) > FENCE_AGE_MS_MAX)
        };
        let mut fences: Vec<_> =
            known.iter().filter(is_over).map(|(rule, _)| (rule.clone(), None)).collect();
        if now_ms.is_some() {
            let room = FENCES_MAX.saturating_sub(known.len() - fences.len());
            // An ACL that was revoked here first is not restored.
            let takes_effect = |rule: &&Rule| {
                rule.permission == Permission::Deny
                    || (self.access().rules.contains(rule) && !would_widen(rule))
            };
            let new = changes.iter().filter_map(fence).filter(takes_effect).take(room);
            fences.extend(new.map(|rule| (rule.clone(), now_ms)));
        }
        fences
    }
}
