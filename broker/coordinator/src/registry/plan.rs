//! Decides how a mirror makes this registry follow that of its source. See
//! `docs/design/mirroring.md`.

use std::{cmp::Reverse, collections::BTreeSet};

use tidemark_protocol::{
    messages::{Compatibility, SchemaChange, SchemaId, SchemaImport, SchemaVersion},
    subject::{self, claim::block_of, context_of},
};

use super::{
    Catalog, Origins, Overlap,
    follow::DISPLACED,
    id_blocks::{HEADROOM, above},
    record::VersionValue,
    state::VersionKey,
};

/// Most versions in one [`SchemaChange::Mark`].
const MARKS_MAX: usize = 1_000;

/// Which of the source's changes apply to a subject or a context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// New versions only: applications of this cluster use it.
    Additions,
    /// All changes, but no schema's text is dropped: records that were written here may need it.
    Reversible,
    Everything,
}

/// What differs between the two registries, and what to do about it.
#[derive(Debug, Default)]
pub struct Plan {
    /// To carry out first, in order.
    pub changes: Vec<SchemaChange>,
    /// The source's version, and the subject and the way in which to import it.
    pub additions: Vec<(SchemaVersion, String, SchemaImport)>,
    /// The source's versions whose id is another schema here.
    pub id_conflicts: Vec<SchemaVersion>,
    /// The source's versions whose id is claimed for the records of another cluster.
    pub claim_conflicts: Vec<SchemaVersion>,
    /// The source's versions whose number is another schema here.
    pub version_conflicts: Vec<SchemaVersion>,
    /// The versions that were registered here in a subject that follows the source, which lacks them.
    pub own_versions: Vec<SchemaVersion>,
    /// The scopes that keep other settings than the source has.
    pub own_settings: Vec<String>,
    /// An id that is taken or claimed here, and that the source is about to assign.
    pub threatened_id: Option<u32>,
    /// The ids that are taken here, and that the source's records may use for a schema that it does not list.
    pub unlisted_ids: BTreeSet<SchemaId>,
}

impl Catalog {
    /// The `max_id` to reserve in the default context, so that no id that this registry assigns is one that
    /// `source` has assigned or assigns soon. `None`: that is so already. Fails if there are no ids left.
    ///
    /// Unless `is_first`, it ignores ids that the source has only reserved far above those here. Two
    /// clusters that mirror each other would otherwise outbid each other for ever.
    pub fn reservation(&self, source: &Self, is_first: bool) -> Result<Option<u32>, String> {
        let needed = source.max_id().saturating_add(HEADROOM);
        let used = source.identities.keys().map(|it| it.id).max().unwrap_or(0);
        let is_near = source.max_id() < self.max_id().saturating_add(HEADROOM);
        let is_above = self.own_block() >= needed;
        if is_above || !(is_first || is_near || used > self.max_id()) {
            return Ok(None);
        }
        above(source.max_id()).map(Some).ok_or_else(|| {
            format!("the source's schema ids reach {}, so none are left", source.max_id())
        })
    }

    /// Repeat it after carrying it out, until nothing is left to do.
    pub fn plan(
        &self,
        source: &Self,
        origins: Origins,
        overlap: Overlap,
        reach: impl Fn(&str) -> Reach,
    ) -> Plan {
        let origin = origins.source;
        let (plan, marks, removals) = Default::default();
        let mut planner = Planner { here: self, source, origins, overlap, plan, marks, removals };
        for (key, theirs) in &source.versions {
            planner.follow(key, *theirs, reach(&key.0));
        }
        let copies = self.versions.iter().filter(|(_, it)| it.origin == Some(origin));
        for (key, ours) in copies.filter(|(key, _)| !source.versions.contains_key(*key)) {
            planner.follow_deletion(key, *ours, reach(&key.0));
        }
        let Planner { mut plan, marks, mut removals, .. } = planner;
        plan.changes.extend(marks.chunks(MARKS_MAX).map(|it| SchemaChange::Mark(it.to_vec())));
        // A schema is usually newer than those that it has references to.
        removals.sort_by_key(|(version, _)| Reverse(version.id));
        plan.additions.sort_by_key(|(version, ..)| version.id);
        let remove = |(version, keeps_schema)| SchemaChange::Remove { version, keeps_schema };
        plan.changes.extend(removals.into_iter().map(remove));
        self.plan_settings(source, &reach, &mut plan);
        let own = self.versions.iter().filter(|(key, it)| {
            let context = context_of(&key.0);
            it.origin.is_none()
                && !it.is_deleted
                && (context.is_empty() || source.max_ids.contains_key(context))
                && !source.versions.contains_key(*key)
                && reach(&key.0) != Reach::Additions
        });
        plan.own_versions = own.map(|(key, it)| version_of(key, *it)).collect();
        let next =
            SchemaId::new("", source.max_ids.get("").map_or(1, |max_id| max_id.saturating_add(1)));
        let is_claimed =
            overlap == Overlap::Refused && self.is_claimed_against(&next, source, &[origin]);
        plan.threatened_id = self.threatened_id(source).or(is_claimed.then_some(next.id));
        plan.unlisted_ids = self.unlisted_ids(source, origins);
        plan
    }

    /// The lowest id that is taken here, and that `source` assigns among its next ones.
    pub fn threatened_id(&self, source: &Self) -> Option<u32> {
        let max_id = |context: &str| source.max_ids.get(context).copied().unwrap_or(0);
        let is_threatened = |id: &&SchemaId| {
            let last = block_of(max_id("")).max(max_id(&id.context));
            let is_next = (last.saturating_add(1)..last.saturating_add(HEADROOM)).contains(&id.id);
            let is_shared = id.context.is_empty() || source.max_ids.contains_key(&id.context);
            !self.retired.contains(id) && is_next && is_shared
        };
        self.identities.keys().find(is_threatened).map(|it| it.id)
    }

    fn plan_settings(&self, source: &Self, reach: impl Fn(&str) -> Reach, plan: &mut Plan) {
        let of = |catalog: &Self, scope: &str| {
            let mut settings = catalog.settings.get(scope).copied().unwrap_or_default();
            settings.mode = None;
            if scope.is_empty() {
                // Other registries report the defaults as if they were set.
                settings.compatibility.take_if(|it| *it == Compatibility::default());
                settings.is_lenient.take_if(|it| !*it);
                settings.normalize.take_if(|it| !*it);
            }
            settings
        };
        let only_here = self.settings.keys().filter(|scope| {
            !source.settings.contains_key(*scope) && source.versions_in(scope).next().is_some()
        });
        for scope in source.settings.keys().chain(only_here) {
            let settings = of(source, scope);
            if settings == of(self, scope) {
                continue;
            }
            let is_own = |(key, it): (&VersionKey, &VersionValue)| {
                !it.is_deleted && !source.versions.contains_key(key)
            };
            if reach(scope) == Reach::Additions || self.versions_in(scope).any(is_own) {
                plan.own_settings.push(scope.clone());
            } else {
                plan.changes.push(SchemaChange::Settings { scope: scope.clone(), settings });
            }
        }
    }

    /// The versions to which the settings of a scope apply.
    fn versions_in<'a>(
        &'a self,
        scope: &'a str,
    ) -> impl Iterator<Item = (&'a VersionKey, &'a VersionValue)> {
        let is_subject = !subject::split(scope).1.is_empty();
        self.versions.range((scope.to_owned(), 0)..).take_while(move |((subject, _), _)| {
            if is_subject { subject == scope } else { subject.starts_with(scope) }
        })
    }

    /// Whether a client that names the subject finds this schema in another context, as it does after
    /// `schema import --context`. The contexts are searched in the order of their names.
    fn has_in_other_context(&self, subject: &str, id: u32, identity: Option<[u8; 32]>) -> bool {
        let has = |context: &&String| {
            self.versions_in(&format!("{context}{subject}")).any(|(_, it)| it.id == id)
        };
        let found = self.max_ids.keys().filter(|_| context_of(subject).is_empty()).find(has);
        found.is_some_and(|context| self.identity(&SchemaId::new(context, id)) == identity)
    }
}

struct Planner<'a> {
    here: &'a Catalog,
    source: &'a Catalog,
    origins: Origins,
    overlap: Overlap,
    plan: Plan,
    marks: Vec<SchemaVersion>,
    /// Each with whether its schema stays.
    removals: Vec<(SchemaVersion, bool)>,
}

impl Planner<'_> {
    fn follow(&mut self, key: &VersionKey, theirs: VersionValue, reach: Reach) {
        let (here, version) = (self.here, version_of(key, theirs));
        let id = SchemaId::new(context_of(&key.0), theirs.id);
        let is_other = here.identity(&id).is_some_and(|it| Some(it) != self.source.identity(&id));
        let origins = [self.origins.source, theirs.origin.unwrap_or(self.origins.source)];
        let is_claimed =
            self.overlap == Overlap::Refused && here.is_claimed_against(&id, self.source, &origins);
        if is_other || is_claimed {
            let Plan { id_conflicts, claim_conflicts, .. } = &mut self.plan;
            if !here.has_in_other_context(&key.0, id.id, self.source.identity(&id)) {
                if is_other { id_conflicts } else { claim_conflicts }.push(version);
            }
            return;
        }
        let is_followed = reach != Reach::Additions;
        let is_retired = here.retired.contains(&id);
        let is_wanted = is_followed || !is_retired;
        let is_missing = is_wanted && (is_retired || !here.identities.contains_key(&id));
        let displaced = format!("{}{DISPLACED}", id.context);
        let in_place = (version.clone(), key.0.clone(), SchemaImport::of(&version));
        let mut aside = (version.clone(), displaced, in_place.2);
        (aside.2.version, aside.2.is_deleted) = (None, true);
        let addition = match here.versions.get(key) {
            // The numbers of this subject mean nothing.
            _ if key.0 == aside.1 => is_missing.then_some(aside),
            None => is_wanted.then_some(in_place),
            Some(ours) if ours.id == theirs.id => {
                // What was deleted here stays so.
                let is_due = if ours.is_deleted == theirs.is_deleted {
                    ours.origin.is_none()
                } else {
                    theirs.is_deleted || ours.origin == Some(self.origins.source)
                };
                self.marks.extend((is_followed && is_due).then_some(version));
                None
            }
            // The source has deleted it permanently, and has used its number again.
            Some(ours) if is_followed && ours.origin == Some(self.origins.source) => {
                self.removals.push((version_of(key, *ours), !self.may_drop(key, *ours, reach)));
                Some(in_place)
            }
            Some(_) => {
                self.plan.version_conflicts.push(version);
                is_missing.then_some(aside)
            }
        };
        self.plan.additions.extend(addition);
    }

    /// A version can also be absent because the source's user may no longer see it. So its text is only
    /// dropped if the source says that it has dropped it.
    fn follow_deletion(&mut self, key: &VersionKey, ours: VersionValue, reach: Reach) {
        if self.may_drop(key, ours, reach) {
            self.removals.push((version_of(key, ours), false));
        } else if reach != Reach::Additions && !ours.is_deleted {
            self.marks.push(version_of(key, VersionValue { is_deleted: true, ..ours }));
        }
    }

    fn may_drop(&self, key: &VersionKey, ours: VersionValue, reach: Reach) -> bool {
        let id = SchemaId::new(context_of(&key.0), ours.id);
        reach == Reach::Everything && self.source.retired.contains(&id)
    }
}

fn version_of((subject, version): &VersionKey, value: VersionValue) -> SchemaVersion {
    SchemaVersion::new(subject, *version, value.id, value.is_deleted)
}
