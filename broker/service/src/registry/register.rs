//! Looks up, registers and imports schemas.

use std::sync::Arc;

use futures_util::FutureExt as _;
use tidemark_node::registry::Candidate;
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        AddBasis, RegistryCall, RegistryMode, RegistryResponse, SchemaDefinition, SchemaImport,
        SchemaKey, SchemaType, StoreCall,
    },
    subject::context_of,
};

use super::{Call, compatibility::to_check};

const AMBIGUOUS_INDEXES: &str = "a map precedes a nested message, which clients then number differently; if that message \
    is ever a whole record, declare it before the map";

impl Call<'_> {
    /// Finds what the registry serves, even if it was imported and cannot be parsed.
    pub(super) async fn look_up(
        &self,
        subject: String,
        definition: SchemaDefinition,
        normalize: bool,
        deleted: bool,
    ) -> Result<RegistryResponse, Failure> {
        let mut candidate = self.candidate(&subject, definition, true).await?;
        candidate.use_text(false);
        let mut found = self.inspect(&subject, &candidate, normalize, deleted).await?;
        if found.schema.is_none() && candidate.skips_entries(normalize) {
            // A version with placeholders may have hidden the normalized one.
            candidate.use_text(true);
            found = self.inspect(&subject, &candidate, normalize, deleted).await?;
        }
        self.find_equivalent(&subject, &candidate, normalize, &mut found, true).await?;
        if found.schema.is_some() {
            found.live.clear();
            return Ok(found);
        }
        self.direct(RegistryCall::Version { subject: subject.clone(), version: None, deleted })
            .await?;
        candidate.parsed?;
        let how = if normalize { " with `normalize`" } else { "" };
        let message = format!("subject {subject:?} does not have this schema; register it{how}");
        Err(Failure::new(ErrorCode::UnknownSchema, message))
    }

    pub(super) async fn inspect(
        &self,
        subject: &str,
        candidate: &Candidate,
        normalize: bool,
        deleted: bool,
    ) -> Result<RegistryResponse, Failure> {
        let (subject, digests) = (subject.to_owned(), candidate.digests());
        let (registry, call) =
            (&self.broker.registry, StoreCall::Inspect { subject, digests, normalize, deleted });
        let mut state = registry.store(call, self.deadline).await?;
        if candidate.skips_entries(normalize)
            && let Some(stored) = state.schema.clone()
            && registry.parsed(Arc::new(stored), self.deadline).boxed().await?.needs_placeholders()
        {
            (state.schema, state.versions) = (None, Vec::new());
        }
        Ok(state)
    }

    /// Fails with `RegistryChanged` if the subject changes between the check and the write.
    pub(super) async fn register(
        &self,
        subject: &str,
        definition: SchemaDefinition,
        normalize: bool,
    ) -> Result<RegistryResponse, Failure> {
        let mut candidate = self.candidate(subject, definition, false).await?;
        candidate.use_text(normalize);
        let mut state = self.inspect(subject, &candidate, normalize, false).await?;
        if state.schema.is_none() && self.inherit(subject, &mut candidate, &state).await? {
            state = self.inspect(subject, &candidate, normalize, false).await?;
        }
        self.find_equivalent(subject, &candidate, normalize, &mut state, false).await?;
        let (live, effective) = (std::mem::take(&mut state.live), state.effective);
        if state.schema.is_some() {
            return Ok(state);
        }
        let parsed = candidate.parsed.clone()?;
        if let Some(mistake) = parsed.mistake {
            return Err(Failure::new(ErrorCode::InvalidSchema, mistake));
        }
        let schema = parsed.schema;
        // In any other mode the coordinator refuses it, with a better reason.
        if effective.mode == Some(RegistryMode::ReadWrite) {
            let reasons = self
                .incompatibilities(subject, &schema, to_check(&live, effective), effective)
                .await?;
            if !reasons.is_empty() {
                let (level, reasons) =
                    (effective.compatibility.unwrap_or_default().name(), reasons.join("; "));
                let message = format!(
                    "the schema is incompatible with subject {subject:?} at level {level}: {reasons}"
                );
                return Err(Failure::new(ErrorCode::IncompatibleSchema, message));
            }
        }
        candidate.use_text(normalize || effective.normalize == Some(true));
        let mut response =
            self.add(subject, candidate, None, AddBasis::Checked { live, effective }).await?;
        response.reasons.extend(schema.check_defaults().err().map(|error| error.to_string()));
        response
            .reasons
            .extend(schema.has_ambiguous_indexes().then(|| AMBIGUOUS_INDEXES.to_owned()));
        Ok(response)
    }

    /// Gives a schema without metadata or rules those of the latest version, as Confluent's registry
    /// does: dropping a rule could switch off a client's encryption. Returns whether it got any.
    async fn inherit(
        &self,
        subject: &str,
        candidate: &mut Candidate,
        state: &RegistryResponse,
    ) -> Result<bool, Failure> {
        let Some((_, id)) = state.live.last() else { return Ok(false) };
        let latest = self
            .broker
            .registry
            .schema(SchemaKey::Id(*id), context_of(subject), self.deadline)
            .await?;
        let (own, latest) = (&mut candidate.definition, &latest.definition);
        let mut has_inherited = false;
        for (own, its) in [(&mut own.metadata, &latest.metadata), (&mut own.rules, &latest.rules)] {
            if own.is_none() && its.is_some() {
                own.clone_from(its);
                has_inherited = true;
            }
        }
        Ok(has_inherited)
    }

    /// Keeps the text as it is, even if it cannot be parsed.
    pub(super) async fn import(
        &self,
        subject: String,
        definition: SchemaDefinition,
        import: SchemaImport,
    ) -> Result<RegistryResponse, Failure> {
        let mut candidate = self.candidate(&subject, definition, true).await?;
        let SchemaDefinition { schema_type, text, .. } = &candidate.definition;
        // A `.proto` file has white space, and a descriptor in base64 has none.
        if *schema_type == SchemaType::Protobuf && !text.contains(char::is_whitespace) {
            candidate.use_text(false);
        }
        let guid = import.guid.filter(|_| !import.needs_mode);
        let warning = candidate.parsed.as_ref().err().map(|Failure { message, .. }| {
            format!("it is served, but cannot be used to decode, validate or check compatibility: {message}")
        });
        let mut response = self.add(&subject, candidate, guid, AddBasis::Imported(import)).await?;
        response.reasons.extend(warning);
        Ok(response)
    }

    async fn add(
        &self,
        subject: &str,
        candidate: Candidate,
        guid: Option<[u8; 16]>,
        basis: AddBasis,
    ) -> Result<RegistryResponse, Failure> {
        let mut digests = candidate.digests();
        digests.guid = guid.unwrap_or(digests.guid);
        let Candidate { definition, dependencies, .. } = candidate;
        let call = StoreCall::Add {
            subject: subject.to_owned(),
            definition,
            digests,
            dependencies,
            basis,
        };
        let response = self.broker.registry.store(call, self.deadline).await?;
        for it in response.versions.iter().filter(|_| response.is_new) {
            let user = self.broker.caller().identity.name();
            tracing::info!(subject, version = it.version, id = it.id, user, "registered a schema");
        }
        Ok(response)
    }
}
