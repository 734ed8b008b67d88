//! Makes the changes of a plan, stage by stage, and stops at the first failure.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use tidemark_client::{AccessChanges, Admin, DefaultsMode};
use tidemark_protocol::messages::{RegistryCall, RegistrySettings, SettingsChange, Versions};

use super::{
    REQUESTS_IN_FLIGHT,
    change::Change,
    file::{Origin, Password},
    plan::{Stage, Step},
    review::{new_topic, topic_changes, values},
};
use crate::{
    commands::{schema::import_one, topic::DELETION_TIMEOUT, user::Secret},
    exit::CliError,
    format::progress::Status,
};

/// The passwords of new users, by name.
pub(super) type Secrets = BTreeMap<String, Secret>;

pub(super) fn read_secrets(steps: &[Step]) -> Result<Secrets, CliError> {
    let mut secrets = Secrets::new();
    for step in steps {
        if let (Change::CreateUser { name, password }, Some(at)) = (&step.change, &step.at) {
            let secret = read_secret(password, at)
                .map_err(|error| error.context(format!("the password of {name}")));
            secrets.insert(name.clone(), step.locate(secret)?);
        }
    }
    Ok(secrets)
}

fn read_secret(source: &Password, at: &Origin) -> Result<Secret, CliError> {
    let text = if let Some(file) = &source.file {
        let path = at.beside(file);
        tidemark_text::read(&path)
            .map_err(|error| format!("cannot read {}: {error}", path.display()))
    } else {
        let name = source.env.as_deref().unwrap_or_default();
        std::env::var(name).map_err(|error| format!("cannot read the variable {name}: {error}"))
    };
    let password = text.map_err(CliError::usage)?.lines().next().unwrap_or_default().to_owned();
    // The hint is about the flags of `user create`.
    Secret::chosen(password, false).map_err(|error| CliError { hint: None, ..error })
}

pub(super) struct Execution<'a> {
    pub(super) admin: &'a Admin,
    pub(super) secrets: Secrets,
    pub(super) defaults_mode: DefaultsMode,
    /// The number of steps that are known to be made.
    pub(super) done: usize,
}

impl Execution<'_> {
    pub(super) async fn run(&mut self, steps: &[Step]) -> Result<(), CliError> {
        let status = Status::new();
        for stage in steps.chunk_by(|one, next| one.stage == next.stage) {
            if stage[0].stage == Stage::Access {
                self.change_access(stage).await?;
                continue;
            }
            // A schema may refer to the one before it.
            let is_ordered = matches!(stage[0].stage, Stage::Schemas | Stage::SchemaDeletions);
            let in_flight = if is_ordered { 1 } else { REQUESTS_IN_FLIGHT };
            let admin = self.admin;
            let mode = self.defaults_mode;
            let making = stream::iter(stage)
                .map(async |step| step.locate(make(admin, &step.change, mode).await));
            let mut making = making.buffered(in_flight);
            while let Some(outcome) = making.next().await {
                outcome?;
                self.done += 1;
                status.show(format!("applying: {} of {}", self.done, steps.len()));
            }
        }
        Ok(())
    }

    /// The changes of one request take effect together, so only the order of the requests matters.
    async fn change_access(&mut self, mut steps: &[Step]) -> Result<(), CliError> {
        while !steps.is_empty() {
            let mut changes = AccessChanges::default();
            let mut size = 0;
            let fits = |step: &&Step| {
                size += size_in_request(&step.change);
                size <= AccessChanges::COUNT_MAX
            };
            let (some, rest) = steps.split_at(steps.iter().take_while(fits).count().max(1));
            for step in some {
                self.add(&mut changes, step.change.clone());
            }
            for outcome in self.admin.change_access(changes).await? {
                outcome.map_err(|failure| CliError::from_failure(&failure))?;
            }
            self.done += some.len();
            steps = rest;
        }
        Ok(())
    }

    fn add(&self, changes: &mut AccessChanges, change: Change) {
        match change {
            Change::CreateUser { name, .. } => {
                changes.set_verifiers.extend(self.secrets[&name].verifiers(&name));
            }
            Change::DeleteUser { name, denials, .. } => {
                changes.remove_users.push(name);
                changes.add_rules.extend(denials);
            }
            Change::AddRule(rule) => changes.add_rules.push(rule),
            Change::RemoveRule { rule, kept } => {
                // A request makes its additions last, but this step follows the deletion of the rule's user.
                changes.add_rules.retain(|added| *added != rule);
                changes.remove_rules.push(rule);
                changes.add_rules.extend(kept);
            }
            Change::SetQuota { entity, after, .. } => changes.set_quotas.push((entity, after)),
            other => unreachable!("{other:?} is no change of access"),
        }
    }
}

fn size_in_request(change: &Change) -> usize {
    match change {
        Change::CreateUser { .. } => tidemark_protocol::messages::Mechanism::ALL.len(),
        Change::RemoveRule { kept, .. } | Change::DeleteUser { denials: kept, .. } => {
            1 + kept.len()
        }
        _ => 1,
    }
}

async fn make(admin: &Admin, change: &Change, defaults_mode: DefaultsMode) -> Result<(), CliError> {
    match change {
        Change::TopicDefaults(edits) => {
            admin.alter_topic_defaults(values(edits), defaults_mode).await?;
        }
        Change::CreateTopic { .. } => drop(admin.create_topic(new_topic(change)).await?),
        Change::AlterTopic { name, edits, .. } => {
            admin.alter_topic(name, topic_changes(edits)).await?;
        }
        Change::AddPartitions { name, after, .. } => {
            admin.add_partitions(name, *after, false).await?;
        }
        Change::DeleteTopic { name, id } => {
            admin.clone().with_timeout(DELETION_TIMEOUT).delete_topic(name, Some(*id)).await?;
        }
        Change::AlterGroup { name, edits } => drop(admin.alter_queue(name, values(edits)).await?),
        Change::ConfigureSubject { name, before, after } => {
            let before = RegistrySettings::from(*before);
            let after = RegistrySettings::from(*after);
            let reset = (after.or(before) != after).then_some(SettingsChange::Unset);
            let set = (after != RegistrySettings::default()).then_some(SettingsChange::Set(after));
            for change in reset.into_iter().chain(set) {
                admin.registry(RegistryCall::Configure { scope: name.clone(), change }).await?;
            }
        }
        Change::ImportSchema(entry) => {
            import_one(admin, entry).await?.map_err(CliError::error)?;
        }
        Change::RegisterSchema { subject, definition, .. } => {
            admin.register_schema(subject, definition.clone()).await?;
        }
        Change::DeleteSchema { subject, version, .. } => {
            let subject = subject.clone();
            let versions = Versions::One(*version);
            admin.registry(RegistryCall::Delete { subject, versions, permanent: false }).await?;
        }
        Change::SetMode { name, after, .. } => {
            let change = SettingsChange::SetMode { mode: *after, force: true };
            admin.registry(RegistryCall::Configure { scope: name.clone(), change }).await?;
        }
        other => unreachable!("{other:?} is a change of access"),
    }
    Ok(())
}
