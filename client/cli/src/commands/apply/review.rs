//! Has the brokers validate each step of a plan, and finds out which steps need consent. It changes nothing.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidemark_client::{Admin, AdminError, DefaultsMode, ErrorCode, NewTopic, TopicChanges};
use tidemark_formats::{
    consent::{self, TopicChange},
    topic_changes,
};
use tidemark_protocol::{
    TopicId,
    messages::{
        Operation, RegistryCall, RegistryMode, ResourceKind, SchemaDefinition, TopicSettings,
        Versions, state_digest,
    },
    quantity::counted,
    queue::setting::DEAD_LETTER_TOPIC,
    subject,
};

use super::{
    REQUESTS_IN_FLIGHT,
    change::{Change, Edits},
    plan::{Plan, Stage, Step},
};
use crate::{
    commands::schema::Entry,
    exit::{CliError, Exit},
};

/// Why a step needs consent.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(super) struct Risk {
    pub(super) reasons: Vec<String>,
    /// The confirmation code. It covers the object's identity and its old and new values, so it
    /// confirms no other change. `None`: the step needs no consent.
    pub(super) code: Option<String>,
}

impl Risk {
    fn new(reasons: Vec<String>, identity: &impl serde::Serialize) -> Self {
        let code = format!("delete-{:08x}", state_digest(&(&reasons, identity)) >> 32);
        Self { code: (!reasons.is_empty()).then_some(code), reasons }
    }

    fn because(reason: &str, identity: &impl serde::Serialize) -> Self {
        Self::new(vec![reason.to_owned()], identity)
    }
}

/// The risk of each step.
pub(super) async fn review(admin: &Admin, plan: &Plan) -> Result<Vec<Risk>, CliError> {
    let review = Review::new(admin, plan);
    let first_of_access = plan.steps.iter().find(|step| step.stage == Stage::Access);
    if let Some(step) = first_of_access {
        step.locate(review.require(Operation::Alter, ResourceKind::Cluster, "").await)?;
    }
    let reviewing =
        stream::iter(&plan.steps).map(async |step| step.locate(review.step(step).await));
    reviewing.buffered(REQUESTS_IN_FLIGHT).try_collect().await
}

pub(super) async fn require_right(
    admin: &Admin,
    operation: Operation,
    resource: ResourceKind,
    name: &str,
) -> Result<(), CliError> {
    if admin.has_right(operation, resource, name).await {
        return Ok(());
    }
    let acl = format!("{} {} {name}", operation.name(), resource.name());
    Err(CliError::error(format!("this definition needs the ACL '{}'", acl.trim_end()))
        .with_hint("an administrator can add it with `tidemark user grant USER --allow`"))
}

impl Step {
    /// Names the definition in an error.
    pub(super) fn locate<T>(&self, outcome: Result<T, CliError>) -> Result<T, CliError> {
        outcome.map_err(|error| match &self.at {
            Some(at) => error.context(at),
            None => error,
        })
    }
}

pub(super) fn new_topic(change: &Change) -> NewTopic {
    let Change::CreateTopic { name, partitions, replication_factor, settings } = change.clone()
    else {
        unreachable!("{change:?} creates no topic")
    };
    NewTopic { name, partitions, replication_factor, settings, validate_only: false }
}

pub(super) fn topic_changes(edits: &Edits) -> TopicChanges {
    let set = edits.iter().filter_map(|(name, edit)| Some((name.clone(), edit.after.clone()?)));
    let unset = edits.iter().filter(|(_, edit)| edit.after.is_none()).map(|(name, _)| name.clone());
    TopicChanges { set: set.collect(), unset: unset.collect(), validate_only: false }
}

pub(super) fn values(edits: &Edits) -> std::collections::BTreeMap<String, Option<String>> {
    edits.iter().map(|(name, edit)| (name.clone(), edit.after.clone())).collect()
}

/// What the review of one step has to know of the others.
struct Review<'a> {
    admin: &'a Admin,
    defaults: Option<&'a Edits>,
    /// The subjects that get versions.
    growing: BTreeSet<&'a str>,
}

impl<'a> Review<'a> {
    fn new(admin: &'a Admin, plan: &'a Plan) -> Self {
        let mut review = Self { admin, defaults: None, growing: BTreeSet::new() };
        for step in &plan.steps {
            match &step.change {
                Change::TopicDefaults(edits) => review.defaults = Some(edits),
                Change::RegisterSchema { subject, .. } => review.growing.extend([&**subject]),
                Change::ImportSchema(entry) => review.growing.extend([&*entry.version.subject]),
                _ => {}
            }
        }
        review
    }

    async fn step(&self, step: &Step) -> Result<Risk, CliError> {
        let admin = self.admin;
        match &step.change {
            Change::TopicDefaults(edits) => return self.topic_defaults(edits).await,
            Change::AlterTopic { name, id, edits } => {
                return self.alter_topic(name, *id, edits).await;
            }
            change @ Change::CreateTopic { .. } => {
                admin.create_topic(new_topic(change).validate_only()).await?;
            }
            Change::AddPartitions { name, id, before, after } => {
                admin.add_partitions(name, *after, true).await?;
                let topic = admin.describe_topic(name).await?;
                let assessment = consent::assess(admin, &topic, TopicChange::MorePartitions).await;
                return Ok(Risk::new(assessment.reasons, &(id, before, after)));
            }
            Change::DeleteTopic { name, id } => {
                self.require(Operation::Delete, ResourceKind::Topic, name).await?;
                return Ok(Risk::because("its records are deleted", id));
            }
            Change::AlterGroup { name, edits } => self.alter_group(name, edits).await?,
            Change::ImportSchema(entry) => return self.import(entry).await,
            Change::SetMode { after: RegistryMode::Import, .. } => {
                self.require(Operation::Alter, ResourceKind::Cluster, "").await?;
            }
            Change::ConfigureSubject { name, .. } | Change::SetMode { name, .. } => {
                self.require_of_subject(Operation::AlterConfigs, name).await?;
            }
            Change::RegisterSchema { subject, definition, is_loosened, .. } => {
                self.require_of_subject(Operation::Write, subject).await?;
                let reasons = self.incompatibilities(subject, definition).await;
                let reasons = reasons.map_err(|error| {
                    CliError::from(error).context(format!("the schema of {subject}"))
                })?;
                if !reasons.is_empty() && !is_loosened {
                    let why = format!(
                        "the schema is incompatible with {subject}: {}",
                        reasons.join("; ")
                    );
                    return Err(CliError::new(Exit::Conflict, why));
                }
            }
            Change::DeleteSchema { subject, version, id } => {
                self.require_of_subject(Operation::Delete, subject).await?;
                return Ok(Risk::because(
                    "producers can no longer use this version",
                    &(subject, version, id),
                ));
            }
            Change::DeleteUser { name, salts, .. } => {
                return Ok(Risk::because("its clients can no longer log in", &(name, salts)));
            }
            Change::CreateUser { .. }
            | Change::AddRule(_)
            | Change::RemoveRule { .. }
            | Change::SetQuota { .. } => {}
        }
        Ok(Risk::default())
    }

    async fn require(
        &self,
        operation: Operation,
        resource: ResourceKind,
        name: &str,
    ) -> Result<(), CliError> {
        require_right(self.admin, operation, resource, name).await
    }

    /// The ACLs of a topic govern its subjects.
    async fn require_of_subject(&self, operation: Operation, scope: &str) -> Result<(), CliError> {
        match subject::split(scope).1 {
            "" => self.require(Operation::Alter, ResourceKind::Cluster, "").await,
            name => {
                self.require(
                    operation,
                    ResourceKind::Topic,
                    subject::topic_of(scope).unwrap_or(name),
                )
                .await
            }
        }
    }

    async fn topic_defaults(&self, edits: &Edits) -> Result<Risk, CliError> {
        let preview = self.admin.alter_topic_defaults(values(edits), DefaultsMode::Preview).await?;
        let listed = preview
            .at_risk
            .iter()
            .map(|topic| format!("topic {}: {}", topic.name, topic.effects.join("; ")));
        let unlisted =
            u64::from(preview.topics_at_risk).saturating_sub(preview.at_risk.len() as u64);
        let unlisted =
            (unlisted > 0).then(|| format!("{} can lose records", counted(unlisted, "more topic")));
        let names = preview.at_risk.iter().map(|it| it.name.clone()).collect();
        let topics = self.admin.newest_metadata(Some(names)).await?.topics;
        let ids: BTreeSet<_> = topics.iter().map(|topic| topic.id).collect();
        Ok(Risk::new(listed.chain(unlisted).collect(), &(values(edits), ids)))
    }

    async fn alter_topic(&self, name: &str, id: TopicId, edits: &Edits) -> Result<Risk, CliError> {
        let admin = self.admin;
        let mut changes = topic_changes(edits);
        // The broker would put in today's defaults for the settings that are reset.
        let mut removed_defaults = Vec::new();
        for (setting, default) in
            self.defaults.into_iter().flatten().filter(|(it, _)| edits.contains_key(*it))
        {
            if let Some(at) = changes.unset.iter().position(|it| it == setting) {
                match &default.after {
                    Some(value) => {
                        changes.set.insert(changes.unset.remove(at), value.clone());
                    }
                    None => removed_defaults.push(setting),
                }
            }
        }
        changes.validate_only = true;
        let mut after: TopicSettings = admin.alter_topic(name, changes).await?.settings;
        if let Some(defaults) = self.defaults.filter(|_| !removed_defaults.is_empty()) {
            let preview =
                admin.alter_topic_defaults(values(defaults), DefaultsMode::Preview).await?;
            let inherited = preview
                .defaults
                .into_iter()
                .filter(|default| removed_defaults.contains(&&default.name));
            after.extend(inherited.map(|it| (it.name, it.value)));
        }
        let topic = admin.describe_topic(name).await?;
        let assessment = consent::assess(admin, &topic, TopicChange::Settings(&after)).await;
        let effective = topic_changes::compare(&TopicChanges::default(), &topic.settings, &after);
        Ok(Risk::new(assessment.reasons, &(id, effective)))
    }

    async fn alter_group(&self, name: &str, edits: &Edits) -> Result<(), CliError> {
        self.require(Operation::AlterConfigs, ResourceKind::Group, name).await?;
        let letters = edits.get(DEAD_LETTER_TOPIC).and_then(|edit| edit.after.as_deref());
        let Some(topic) = letters.filter(|topic| !topic.is_empty()) else { return Ok(()) };
        self.require(Operation::Write, ResourceKind::Topic, topic).await
    }

    /// The registry imports any text, because an export may have schemas that only another registry could parse.
    async fn import(&self, Entry { version, definition, .. }: &Entry) -> Result<Risk, CliError> {
        // A user who chooses ids can exhaust those of all subjects.
        self.require(Operation::Alter, ResourceKind::Cluster, "").await?;
        match self.incompatibilities(&version.subject, definition).await {
            Err(error) if error.is_retriable() => Err(error.into()),
            Err(error) if error.code() == Some(ErrorCode::InvalidSchema) && !version.is_deleted => {
                let reason = format!("the schema is invalid, and its id cannot be reused: {error}");
                Ok(Risk::because(&reason, &(&version.subject, version.id, &definition.text)))
            }
            _ => Ok(Risk::default()),
        }
    }

    /// The registry can compare a schema only with what it has already, and by its present settings.
    async fn incompatibilities(
        &self,
        name: &str,
        definition: &SchemaDefinition,
    ) -> Result<Vec<String>, AdminError> {
        let context = subject::context_of(name);
        let is_growing =
            |referenced: &str| self.growing.contains(&*subject::qualified(context, referenced));
        if definition.references.iter().any(|reference| is_growing(&reference.subject)) {
            return Ok(Vec::new());
        }
        let subject = name.to_owned();
        let definition = definition.clone();
        let check =
            RegistryCall::Check { subject, definition, normalize: false, against: Versions::All };
        match self.admin.registry(check).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownSubject) => Ok(Vec::new()),
            checked => checked.map(|response| response.reasons),
        }
    }
}
