//! Turns a registry into the calls that rebuild it, for a restore from a backup.

use tidemark_protocol::{
    messages::{
        AddBasis, RegistryCall, RegistrySettings, SchemaId, SchemaImport, SchemaVersion,
        SettingsChange, StoreCall,
    },
    subject::{
        context_of,
        transfer::{self, Renaming, VersionKey},
    },
};

use super::{RegistryState, record::Content, state::references};

impl RegistryState {
    /// All subjects and versions in stages. A stage has references only to earlier ones.
    pub fn imports(&self) -> Vec<Vec<&(String, u32)>> {
        transfer::stages(self.versions.keys().collect(), |key| self.references_of(key))
    }

    /// The versions that this one refers to, as far as they exist.
    fn references_of(&self, key: &VersionKey) -> Vec<VersionKey> {
        let id = self.schema_of(key);
        references(&id, &self.schemas[&id]).filter(|it| self.versions.contains_key(it)).collect()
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
                let subject = format!("{context}{topic}-{suffix}");
                own.extend(
                    self.versions_of(&subject).map(|(version, _)| (subject.clone(), version)),
                );
            }
        }
        let renaming = Renaming { from: topic, to: name };
        let imports = transfer::imports(&own, renaming, |key| self.references_of(key));
        imports.iter().map(|it| self.import_as(&it.source, &it.subject)).collect()
    }

    /// All ids with their GUIDs, including those of permanently deleted schemas.
    pub fn guids(&self) -> impl Iterator<Item = (&SchemaId, [u8; 16])> {
        self.schemas.iter().map(|(id, schema)| (id, schema.digests.guid))
    }
}
