//! Turns a registry into the calls that rebuild it, for a restore from a backup.

use std::collections::BTreeSet;

use tidemark_protocol::{
    messages::{
        AddBasis, RegistryCall, RegistrySettings, SchemaId, SchemaImport, SchemaVersion,
        SettingsChange, StoreCall,
    },
    subject::context_of,
};

use super::{
    RegistryState,
    record::Content,
    state::{VersionKey, references},
};

impl RegistryState {
    /// All subjects and versions in stages. A stage has references only to earlier ones.
    pub fn imports(&self) -> Vec<Vec<&(String, u32)>> {
        self.stages(self.versions.keys().collect())
    }

    fn stages<'a>(&self, mut left: BTreeSet<&'a VersionKey>) -> Vec<Vec<&'a VersionKey>> {
        let mut stages = Vec::new();
        loop {
            let is_ready = |key: &&VersionKey| {
                let id = self.schema_of(key);
                references(&id, &self.schemas[&id]).all(|it| !left.contains(&it))
            };
            let stage: Vec<_> = left.iter().copied().filter(is_ready).collect();
            if stage.is_empty() {
                return stages;
            }
            for key in &stage {
                left.remove(key);
            }
            stages.push(stage);
        }
    }

    /// The calls that reserve its ids, and those that copy its settings. Modes come last, since they can
    /// forbid the others.
    pub fn configuration(&self) -> (Vec<RegistryCall>, Vec<RegistryCall>) {
        let ids = self.max_ids.clone().into_iter();
        let ids = ids.map(|(context, max_id)| RegistryCall::ReserveIds { context, max_id });
        let configure =
            |scope: &String, change| RegistryCall::Configure { scope: scope.clone(), change };
        let set = |(scope, it): (_, &RegistrySettings)| configure(scope, SettingsChange::Set(*it));
        let modes = self.settings.iter().filter_map(|(scope, it)| {
            Some(configure(scope, SettingsChange::SetMode { mode: it.mode?, force: true }))
        });
        (ids.collect(), self.settings.iter().map(set).chain(modes).collect())
    }

    fn schema_of(&self, key: &VersionKey) -> SchemaId {
        SchemaId::new(context_of(&key.0), self.versions[key].id)
    }

    /// The call that imports one of [`Self::imports`].
    pub fn import_of(&self, key: &(String, u32)) -> StoreCall {
        self.import_as(key, &key.0).1
    }

    fn import_as(&self, key: &VersionKey, subject: &str) -> (SchemaVersion, StoreCall) {
        let id = self.schema_of(key);
        let content = self.content(&id).expect("the schema of a version has content").clone();
        let Content { definition, dependencies } = content;
        let version = SchemaVersion::new(subject, key.1, id.id, self.versions[key].is_deleted);
        let basis = AddBasis::Imported(SchemaImport::of(&version));
        let (subject, digests) = (subject.to_owned(), self.schemas[&id].digests);
        (version, StoreCall::Add { subject, definition, digests, dependencies, basis })
    }

    /// The versions of the subjects `TOPIC-key` and `TOPIC-value` in all contexts, as those of topic `name`,
    /// each with the call that imports it. The versions that they refer to come first, and keep their subjects.
    pub fn imports_of_topic(&self, topic: &str, name: &str) -> Vec<(SchemaVersion, StoreCall)> {
        let mut own = Vec::new();
        for context in self.max_ids.keys() {
            for suffix in ["key", "value"] {
                let [old, new] = [topic, name].map(|it| format!("{context}{it}-{suffix}"));
                let versions = self.versions_of(&old);
                own.extend(versions.map(|(version, _)| ((old.clone(), version), new.clone())));
            }
        }
        let mut unvisited: Vec<_> = own.iter().map(|it| &it.0).collect();
        let mut referenced = BTreeSet::new();
        while let Some(key) = unvisited.pop() {
            let id = self.schema_of(key);
            let keys = references(&id, &self.schemas[&id]);
            let keys = keys.filter_map(|it| Some(self.versions.get_key_value(&it)?.0));
            unvisited.extend(keys.filter(|key| referenced.insert(*key)));
        }
        let referenced = self.stages(referenced).concat().into_iter().map(|key| (key, &key.0));
        let all = referenced.chain(own.iter().map(|(key, subject)| (key, subject)));
        all.map(|(key, subject)| self.import_as(key, subject)).collect()
    }

    /// All ids with their GUIDs, including those of permanently deleted schemas.
    pub fn guids(&self) -> impl Iterator<Item = (&SchemaId, [u8; 16])> {
        self.schemas.iter().map(|(id, schema)| (id, schema.digests.guid))
    }
}
