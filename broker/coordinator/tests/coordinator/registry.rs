//! Random calls to the schema registry, whose log is compacted and loaded again.

mod claims;

use std::collections::BTreeMap;

use proptest::{prelude::*, test_runner::RngSeed};
use tidemark_coordinator::{
    Record, RegistryCoordinator, RegistryLoader,
    registry::{Catalog, Origins, Overlap, Plan, Reach, RegistryState, id_blocks::LostIds},
};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        AddBasis, RegistryCall, RegistryResponse, SchemaDefinition, SchemaDigests, SchemaId,
        SchemaImport, SchemaKey, SchemaReference, SchemaType, SchemaVersion, StoreCall,
        StoredSchema, Versions,
    },
    subject::context_of,
};

const SUBJECTS: [&str; 3] = ["a", "b", ":.other:a"];
const ORIGINS: Origins = Origins { here: 8, source: 7 };

struct Registry {
    machine: RegistryCoordinator,
    log: Vec<Record>,
}

impl Registry {
    fn new(bytes_max: usize) -> Self {
        Self { machine: RegistryLoader::default().finish(0, bytes_max).unwrap(), log: Vec::new() }
    }

    fn call(&mut self, call: StoreCall) -> Result<RegistryResponse, Failure> {
        let mut decision = self.machine.handle(0, call);
        self.log.append(&mut decision.records);
        decision.replies.remove(0).outcome
    }

    /// What a broker sends after it has checked a schema, which may import version 1 of `a`.
    fn addition(&mut self, subject: &str, (text, imports): (u8, bool)) -> StoreCall {
        let (mut definition, mut dependencies) =
            (SchemaDefinition::new(SchemaType::Avro, text.to_string()), Vec::new());
        let imported =
            RegistryCall::Version { subject: "a".to_owned(), version: Some(1), deleted: false };
        if let (true, Ok(found)) = (imports, self.call(StoreCall::Direct(imported))) {
            definition.references.push(SchemaReference::new("A", ":.:a", 1));
            dependencies.push(found.schema.unwrap().id);
        }
        let (subject, mut digests) = (subject.to_owned(), SchemaDigests::default());
        (digests.identity, digests.guid) = (definition.identity(&dependencies), [text; 16]);
        let inspect = StoreCall::Inspect {
            subject: subject.clone(),
            digests,
            normalize: false,
            deleted: false,
        };
        let RegistryResponse { live, effective, .. } = self.call(inspect).unwrap();
        StoreCall::Add {
            subject,
            definition,
            digests,
            dependencies,
            basis: AddBasis::Checked { live, effective },
        }
    }

    fn register(&mut self, subject: &str, text: u8) -> u32 {
        let call = self.addition(subject, (text, false));
        self.call(call).unwrap().versions[0].id
    }

    fn delete(&mut self, subject: &str, permanent: bool) {
        let call = RegistryCall::Delete {
            subject: subject.to_owned(),
            versions: Versions::All,
            permanent,
        };
        self.call(StoreCall::Direct(call)).unwrap();
    }

    fn schema(&mut self, id: &SchemaId) -> Option<StoredSchema> {
        let call = RegistryCall::Schema { key: SchemaKey::Id(id.id), subject: id.context.clone() };
        self.call(StoreCall::Direct(call)).ok()?.schema
    }

    /// The number and id of a subject's live versions.
    fn live(&mut self, subject: &str) -> Vec<(u32, u32)> {
        let (subject, digests) = (subject.to_owned(), SchemaDigests::default());
        self.call(StoreCall::Inspect { subject, digests, normalize: false, deleted: false })
            .unwrap()
            .live
    }

    /// Reads it in pages of one entry.
    fn catalog(&mut self) -> Catalog {
        let (mut catalog, mut after) = (Catalog::default(), None);
        loop {
            let mut page =
                self.call(StoreCall::Catalog { known: None, after }).unwrap().catalog.unwrap();
            page.entries.truncate(1);
            after = page.entries.last().cloned();
            catalog.add(page);
            if after.is_none() {
                return catalog;
            }
        }
    }

    /// Does what a mirror's supervisor does in one round. Returns the last plan.
    fn follow(&mut self, source: &mut Self, reach: Reach) -> Plan {
        let theirs = source.catalog();
        if let Some(max_id) = self.catalog().reservation(&theirs, false).unwrap() {
            self.reserve(max_id);
        }
        loop {
            let (plan, before) = (
                self.catalog().plan(&theirs, ORIGINS, Overlap::Refused, |_| reach),
                self.log.len(),
            );
            for change in plan.changes.clone() {
                drop(self.call(StoreCall::Follow { origin: ORIGINS.source, change }));
            }
            for (version, subject, import) in plan.additions.clone() {
                let mut call =
                    source.machine.state().import_of(&(version.subject, version.version));
                if let StoreCall::Add { subject: its, basis, .. } = &mut call {
                    (*its, *basis) = (subject, AddBasis::Imported(import));
                }
                drop(self.call(call));
            }
            if self.log.len() == before {
                return plan;
            }
        }
    }

    /// The state in a backup that has the first records of the log.
    fn backup(&self, records: usize) -> RegistryState {
        let mut loader = RegistryLoader::default();
        for (record, at) in self.log[..records].iter().zip(0..) {
            loader.replay(at, record).unwrap();
        }
        loader.state().unwrap()
    }

    /// Does what a restore does with an intact backup.
    fn restore(&mut self, backup: &RegistryState, cluster_id: &str) {
        self.reserve(LostIds::new(backup, false).reservation(cluster_id).unwrap());
        for version in backup.imports().concat() {
            self.call(backup.import_of(version)).unwrap();
        }
    }

    fn reserve(&mut self, max_id: u32) {
        let call = RegistryCall::ReserveIds { context: String::new(), max_id };
        self.call(StoreCall::Direct(call)).unwrap();
    }

    fn max_ids(&mut self) -> Vec<(String, u32)> {
        self.call(StoreCall::Direct(RegistryCall::Contexts)).unwrap().contexts
    }

    /// Loads the last record of each key that is not a tombstone.
    fn load_compacted(&self) -> RegistryLoader {
        let last: BTreeMap<_, _> = self.log.iter().zip(0..).map(|(it, at)| (&it.key, at)).collect();
        let mut loader = RegistryLoader::default();
        for (record, at) in self.log.iter().zip(0..) {
            if last[&record.key] == at && record.value.is_some() {
                loader.replay(at, record).unwrap();
            }
        }
        loader
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(45), ..ProptestConfig::default() })]

    #[test]
    fn an_id_keeps_its_meaning_through_deletion_import_compaction_and_restore(
        steps in prop::collection::vec((0..4, 0..3_usize, (0..5_u8, any::<bool>()), 1..4_u32, 1..8_u32), 60),
    ) {
        let (mut registry, mut meanings) = (Registry::new(usize::MAX), BTreeMap::new());
        for (action, subject, schema, version, id) in steps {
            let mut call = registry.addition(SUBJECTS[subject], schema);
            match (action, &mut call) {
                (0, StoreCall::Add { subject, basis, .. }) => {
                    *basis = AddBasis::Imported(SchemaImport::of(&SchemaVersion::new(&*subject, version, id, false)));
                }
                (1 | 2, StoreCall::Add { subject, .. }) => {
                    let versions = if schema.1 { Versions::All } else { Versions::One(version) };
                    call = StoreCall::Direct(RegistryCall::Delete { subject: subject.clone(), versions, permanent: action == 2 });
                }
                _ => {}
            }
            if let Ok(Some(stored)) = registry.call(call).map(|it| it.schema) {
                prop_assert_eq!(&*meanings.entry(stored.id.clone()).or_insert(stored.clone()), &stored);
            }
            prop_assert_eq!(&registry.load_compacted().state().unwrap(), registry.machine.state());
        }
        let (source, mut restored) = (registry.machine.state(), Registry::new(usize::MAX));
        for version in source.imports().concat() {
            restored.call(source.import_of(version)).unwrap();
        }
        prop_assert_eq!(restored.machine.state().version_count(), source.version_count());
    }
}

#[test]
fn a_schema_that_was_checked_against_an_older_state_is_refused() {
    let mut registry = Registry::new(usize::MAX);
    let [first, second] = [1, 2].map(|text| registry.addition("a", (text, false)));
    registry.call(first).unwrap();
    assert_eq!(registry.call(second).unwrap_err().code, ErrorCode::RegistryChanged);
}

#[test]
fn a_full_registry_refuses_schemas_and_still_deletes() {
    let mut registry = Registry::new(4_000);
    let refusal = (0..100).find_map(|text| {
        let call = registry.addition("a", (text, false));
        registry.call(call).err()
    });
    assert_eq!(refusal.unwrap().code, ErrorCode::SchemaTooLarge);
    let before = registry.machine.state().bytes();
    for permanent in [false, true] {
        let delete =
            RegistryCall::Delete { subject: "a".to_owned(), versions: Versions::All, permanent };
        registry.call(StoreCall::Direct(delete)).unwrap();
    }
    assert!(registry.machine.state().bytes() < before);
}

#[test]
fn only_a_schema_that_is_found_needs_no_proof_of_leadership() {
    let mut registry = Registry::new(usize::MAX);
    let call = registry.addition("a", (1, false));
    registry.call(call).unwrap();
    let by_id = |id| {
        StoreCall::Direct(RegistryCall::Schema { key: SchemaKey::Id(id), subject: String::new() })
    };
    assert_eq!([1, 2].map(|id| registry.machine.reserve_proof(&by_id(id))), [false, true]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(56), ..ProptestConfig::default() })]

    /// With `is_shared`, applications register schemas in both registries.
    #[test]
    fn no_id_has_two_meanings_in_a_registry_and_its_mirror(
        is_shared: bool,
        steps in prop::collection::vec((0..6, 0..3_usize, (0..9_u8, any::<bool>()), 1..4_u32), 60),
    ) {
        let (mut source, mut copy) = (Registry::new(usize::MAX), Registry::new(usize::MAX));
        let reach = if is_shared { Reach::Additions } else { Reach::Everything };
        let mut meanings = BTreeMap::new();
        copy.follow(&mut source, reach);
        for (action, subject, schema, version) in steps {
            let registry = if action == 0 && is_shared { &mut copy } else { &mut source };
            let mut call = registry.addition(SUBJECTS[subject], schema);
            if let 1 | 2 = action {
                let versions = if schema.1 { Versions::All } else { Versions::One(version) };
                let subject = SUBJECTS[subject].to_owned();
                call = StoreCall::Direct(RegistryCall::Delete { subject, versions, permanent: action == 2 });
            }
            if let Ok(Some(stored)) = registry.call(call).map(|it| it.schema) {
                prop_assert_eq!(&*meanings.entry(stored.id.clone()).or_insert(stored.clone()), &stored);
            }
            if action != 3 {
                continue;
            }
            let plan = copy.follow(&mut source, reach);
            prop_assert_eq!(plan.id_conflicts, []);
            prop_assert_eq!(&copy.load_compacted().state().unwrap(), copy.machine.state());
            for (id, stored) in &meanings {
                let is_due = source.schema(id).is_some() && (!is_shared || stored.dependencies.is_empty());
                prop_assert!(copy.schema(id).map_or(!is_due, |it| it == *stored), "{:?}: {:?}", id, plan.additions);
            }
            for subject in SUBJECTS.into_iter().filter(|_| !is_shared) {
                prop_assert_eq!(copy.live(subject), source.live(subject));
            }
        }
    }
}

#[test]
fn a_fail_back_keeps_what_the_standby_never_got_and_reports_its_version() {
    let (mut east, mut west) = (Registry::new(usize::MAX), Registry::new(usize::MAX));
    east.register("a", 1);
    west.follow(&mut east, Reach::Everything);
    assert_eq!([east.register("a", 2), east.register(":.new:a", 3)], [2, 1]);
    assert_eq!([west.register("a", 4), west.register(":.new:b", 5)], [1_000_001; 2]);

    let plan = east.follow(&mut west, Reach::Everything);
    assert_eq!(plan.version_conflicts, [SchemaVersion::new("a", 2, 1_000_001, false)]);
    assert_eq!((plan.id_conflicts, plan.threatened_id), (Vec::new(), None));
    assert_eq!(east.live("a"), [(1, 1), (2, 2)]);
    assert_eq!(east.schema(&SchemaId::new("", 1_000_001)).unwrap().definition.text, "4");
    assert_eq!(east.register("b", 6), 2_000_001);
}

#[test]
fn an_id_that_is_taken_is_reported_and_kept() {
    let (mut source, mut copy) = (Registry::new(usize::MAX), Registry::new(usize::MAX));
    assert_eq!([source.register("a", 1), copy.register("b", 2), copy.register("b", 3)], [1, 1, 2]);
    let plan = copy.follow(&mut source, Reach::Everything);
    assert_eq!(plan.id_conflicts, [SchemaVersion::new("a", 1, 1, false)]);
    assert_eq!(plan.threatened_id, Some(2));
    assert_eq!(copy.schema(&SchemaId::new("", 1)).unwrap().definition.text, "2");
}

#[test]
fn a_schema_is_dropped_only_if_the_source_has_dropped_it_and_nothing_here_can_use_it() {
    let (mut source, id) = (Registry::new(usize::MAX), SchemaId::new("", 1));
    source.register("a", 1);
    let mut copies = [Reach::Additions, Reach::Reversible, Reach::Everything].map(|reach| {
        let mut copy = Registry::new(usize::MAX);
        copy.follow(&mut source, Reach::Everything);
        (copy, reach)
    });
    let mut follow = |source: &mut Registry| {
        copies.each_mut().map(|(copy, reach)| {
            copy.follow(source, *reach);
            (copy.live("a").len(), copy.schema(&id).is_some())
        })
    };
    assert_eq!(follow(&mut Registry::new(usize::MAX)), [(1, true), (0, true), (0, true)]);
    assert_eq!(follow(&mut source), [(1, true); 3]);
    source.delete("a", false);
    source.delete("a", true);
    assert_eq!(follow(&mut source), [(1, true), (0, true), (0, false)]);
    source.register("a", 2);
    assert_eq!(follow(&mut source), [(1, true), (1, true), (1, false)]);
}

#[test]
fn registries_that_mirror_each_other_do_not_use_up_their_ids() {
    let (mut east, mut west) = (Registry::new(usize::MAX), Registry::new(usize::MAX));
    for text in 0..20 {
        west.follow(&mut east, Reach::Additions);
        east.follow(&mut west, Reach::Additions);
        assert!(east.register("a", text) < 5_000_000);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(75), ..ProptestConfig::default() })]

    /// Each generation has a standby, and is restored from a backup that lacks its newest changes, or all.
    #[test]
    fn no_id_has_two_meanings_in_a_line_of_restored_registries_and_their_standbys(
        first_id in prop_oneof![Just(0), 499_990..500_010_u32, 0..5_000_000_u32],
        generations in prop::collection::vec((prop::collection::vec(0..3_usize, 1..8), 0..8_usize), 1..5),
    ) {
        let (mut registry, mut meanings, mut texts) = (Registry::new(usize::MAX), BTreeMap::new(), 0..=u8::MAX);
        registry.reserve(first_id);
        for (generation, (subjects, copied)) in generations.into_iter().enumerate() {
            let mut ends = vec![0, registry.log.len()];
            let mut register = |registry: &mut Registry, subject: &str| {
                let text = texts.next().unwrap();
                let id = (context_of(subject).to_owned(), registry.register(subject, text));
                assert_eq!(meanings.insert(id.clone(), text), None, "{id:?} is assigned again");
            };
            for subject in subjects {
                register(&mut registry, SUBJECTS[subject]);
                ends.push(registry.log.len());
            }
            let mut standby = Registry::new(usize::MAX);
            standby.follow(&mut registry, Reach::Everything);
            for subject in SUBJECTS {
                register(&mut standby, subject);
            }

            let (backup, cluster_id) = (registry.backup(ends[copied % ends.len()]), generation.to_string());
            registry = Registry::new(usize::MAX);
            registry.restore(&backup, &cluster_id);
            let once = registry.log.len();
            registry.restore(&backup, &cluster_id);
            prop_assert_eq!(registry.log.len(), once);
        }
    }
}

#[test]
fn a_restore_skips_the_block_of_a_standby_and_goes_far_if_the_backup_sets_no_bound() {
    let mut source = Registry::new(usize::MAX);
    source.register("a", 1);
    let reserved = |lost: LostIds| lost.reservation("east").unwrap();
    assert_eq!(reserved(LostIds::WITHOUT_REGISTRY), 2_000_000);
    assert_eq!(reserved(LostIds::new(source.machine.state(), false)), 2_000_000);
    assert!(reserved(LostIds::new(source.machine.state(), true)) >= 100_000_000);
    assert!(reserved(LostIds::new(&RegistryState::default(), false)) >= 100_000_000);
    source.reserve(2_145_000_000);
    let refusal = LostIds::new(source.machine.state(), false).reservation("east").unwrap_err();
    assert!(refusal.contains("none are left"), "{refusal}");
}

#[test]
fn an_id_that_was_assigned_before_a_restore_and_is_not_in_the_backup_is_ambiguous() {
    let (mut source, mut here) = (Registry::new(usize::MAX), Registry::new(usize::MAX));
    assert_eq!([source.register("a", 1), here.register("a", 1)], [1, 1]);
    let lost = LostIds::new(source.machine.state(), false);
    assert_eq!(lost.ambiguous_id(&here.max_ids()), None);
    here.register(":.own:a", 2);
    assert_eq!(lost.ambiguous_id(&here.max_ids()), Some(SchemaId::new(":.own:", 1)));
    here.register("b", 3);
    assert_eq!(lost.ambiguous_id(&here.max_ids()), Some(SchemaId::new("", 2)));
    here.reserve(5_000_000);
    assert!(!lost.is_reserved("east", &here.max_ids()), "that is no restore's block");
    assert_eq!(LostIds::WITHOUT_REGISTRY.ambiguous_id(&here.max_ids()), None);

    let mut restored = Registry::new(usize::MAX);
    restored.restore(source.machine.state(), "east");
    restored.register("b", 3);
    assert!(lost.is_reserved("east", &restored.max_ids()));
}
