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
        let (mut left, mut stages): (BTreeSet<_>, _) = (self.versions.keys().collect(), Vec::new());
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
        let id = self.schema_of(key);
        let content = self.content(&id).expect("the schema of a version has content").clone();
        let Content { definition, dependencies } = content;
        let version = SchemaVersion::new(&key.0, key.1, id.id, self.versions[key].is_deleted);
        let basis = AddBasis::Imported(SchemaImport::of(&version));
        let (subject, digests) = (version.subject, self.schemas[&id].digests);
        StoreCall::Add { subject, definition, digests, dependencies, basis }
    }
}
