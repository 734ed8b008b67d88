//! The ACLs of the registry. `TOPIC-key` and `TOPIC-value` follow their topic, and any other subject is
//! decided like a topic of its name. A schema follows its subjects, and those of the schemas that refer to it.

use std::collections::BTreeSet;

use tidemark_controller::Image;
use tidemark_node::registry::{Freshness, Relation};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        Operation, RegistryCall, RegistryMode, ResourceKind, SchemaId, SettingsChange,
        VersionFilter,
    },
    subject,
};
use tidemark_security::access::{CLUSTER, Resource};
use tokio::time::Instant;

use super::Call;
use crate::{Guarded, topic};

/// The topic whose ACLs govern a subject. It is `None` for a context or the whole registry.
fn resource(scope: &str) -> Option<Resource<'_>> {
    let name = Some(subject::split(scope).1).filter(|name| !name.is_empty())?;
    Some(topic(subject::topic_of(scope).unwrap_or(name)))
}

/// The topic whose ACLs govern reading. It is `None` for a subject of no topic, whose shared types all readers need.
fn resource_to_read<'a>(image: &Image, scope: &'a str) -> Option<Resource<'a>> {
    resource(scope).filter(|resource| {
        subject::topic_of(scope).is_some() || image.topic(resource.name).is_some()
    })
}

impl Call<'_> {
    pub(super) fn authorize(&self, call: &RegistryCall) -> Result<(), Failure> {
        let require = |operation, scope: &str| match resource(scope) {
            Some(resource) => self.broker.require(operation, resource),
            None => self.broker.require(Operation::Alter, CLUSTER),
        };
        let may_alter = |resource| {
            self.broker.caller().may(
                self.broker.image().access(),
                Operation::AlterConfigs,
                resource,
            )
        };
        match call {
            // As with the settings of a topic, who may change them may see them.
            RegistryCall::Settings { scope } if resource(scope).is_some_and(may_alter) => Ok(()),
            RegistryCall::Version { subject, .. }
            | RegistryCall::LookUp { subject, .. }
            | RegistryCall::Check { subject, .. }
            | RegistryCall::Settings { scope: subject }
            | RegistryCall::List {
                filter: VersionFilter::Subject(subject) | VersionFilter::Referencing { subject, .. },
                ..
            } => self.require_read(subject),
            RegistryCall::Schema { .. }
            | RegistryCall::List { .. }
            | RegistryCall::Scopes { .. }
            | RegistryCall::Contexts => self.require_read(""),
            RegistryCall::Register { subject, .. } => require(Operation::Write, subject),
            RegistryCall::Delete { subject, .. } => require(Operation::Delete, subject),
            RegistryCall::Configure { scope, change }
                if !matches!(
                    change,
                    SettingsChange::SetMode { mode: RegistryMode::Import, .. }
                ) =>
            {
                require(Operation::AlterConfigs, scope)
            }
            // A user who chooses ids can exhaust those of all subjects.
            _ => self.broker.require(Operation::Alter, CLUSTER),
        }
    }

    pub(super) fn require_read(&self, scope: &str) -> Result<(), Failure> {
        require_read(self.broker, scope)
    }

    pub(super) fn may_register(&self, scope: &str) -> bool {
        resource(scope).is_some_and(|resource| {
            self.broker.may(&self.broker.image(), Operation::Write, resource)
        })
    }

    pub(super) fn may_configure(&self, scope: &str) -> bool {
        resource(scope).is_some_and(|resource| {
            self.broker.may(&self.broker.image(), Operation::AlterConfigs, resource)
        })
    }
}

pub fn require_read(broker: &Guarded, scope: &str) -> Result<(), Failure> {
    let image = broker.image();
    match resource_to_read(&image, scope) {
        Some(resource) => broker.require_by(&image, Operation::Describe, resource),
        None if broker.may_some(Operation::Describe, ResourceKind::Topic) => Ok(()),
        None => broker.require_by(&image, Operation::Describe, CLUSTER),
    }
}

/// Whether the caller, who may read the registry, may see a schema that exists.
pub async fn is_visible(
    broker: &Guarded,
    id: &SchemaId,
    deadline: Instant,
) -> Result<bool, Failure> {
    if !broker.image().access().enforced {
        return Ok(true);
    }
    // The cache keeps consumers going while the coordinator is down. It may lack a new subject.
    for freshness in [Freshness::Cached, Freshness::Current] {
        if reaches_visible_subject(broker, id, freshness, deadline).await? {
            return Ok(true);
        }
    }
    let subjects =
        broker.registry.related(Relation::Using(id.clone()), Freshness::Cached, deadline).await?;
    if let Some(resource) = subjects.first().and_then(|first| resource(&first.subject)) {
        broker.audit_denial(Operation::Describe, resource);
    }
    Ok(false)
}

/// Searches the versions of a schema, and all that refer to them, directly or not.
async fn reaches_visible_subject(
    broker: &Guarded,
    id: &SchemaId,
    freshness: Freshness,
    deadline: Instant,
) -> Result<bool, Failure> {
    let is_visible = visibility(broker);
    let mut pending = vec![Relation::Using(id.clone())];
    let mut visited = BTreeSet::new();
    while let Some(relation) = pending.pop() {
        if !visited.insert(relation.clone()) {
            continue;
        }
        let versions = match broker.registry.related(relation, freshness, deadline).await {
            Err(failure) if is_deleted(failure.code) => continue,
            outcome => outcome?,
        };
        if versions.iter().any(|version| is_visible(&version.subject)) {
            return Ok(true);
        }
        pending.extend(versions.iter().map(|version| Relation::Referencing {
            subject: version.subject.clone(),
            version: version.version,
        }));
    }
    Ok(false)
}

fn is_deleted(code: ErrorCode) -> bool {
    use ErrorCode::{UnknownSchema, UnknownSchemaVersion, UnknownSubject};
    matches!(code, UnknownSchema | UnknownSchemaVersion | UnknownSubject)
}

/// For lists, whose caller may read the registry.
pub fn visibility(broker: &Guarded) -> impl Fn(&str) -> bool {
    let image = broker.image();
    move |scope| {
        resource_to_read(&image, scope)
            .is_none_or(|resource| broker.may(&image, Operation::Describe, resource))
    }
}
