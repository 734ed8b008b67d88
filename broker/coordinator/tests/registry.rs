//! Random calls to the schema registry, whose log is compacted and loaded again.

#![expect(clippy::unwrap_used, reason = "in tests")]

use std::collections::BTreeMap;

use proptest::{prelude::*, test_runner::RngSeed};
use tidemark_coordinator::{Record, RegistryCoordinator, RegistryLoader};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        AddBasis, RegistryCall, RegistryResponse, SchemaDefinition, SchemaDigests, SchemaImport,
        SchemaKey, SchemaReference, SchemaType, SchemaVersion, StoreCall, Versions,
    },
};

const SUBJECTS: [&str; 3] = ["a", "b", ":.other:a"];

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
