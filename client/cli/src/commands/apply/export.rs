//! `tidemark cluster export`: print the cluster's definitions as a file for `tidemark apply`.

use std::collections::BTreeMap;

use clap::Args;
use tidemark_client::Admin;
use tidemark_formats::{confluent::format_guid, units};
use tidemark_protocol::messages::{Operation, ResourceKind, TopicSettings};

use super::{
    change::group_setting,
    file::{self, File, Named, Password, Scalar, SchemaSettings, Scope, Settings, Size},
    present,
};
use crate::{
    commands::{
        quota,
        schema::{Entry, all_settings, all_versions},
        user::has_no_password,
    },
    exit::{CliError, Exit},
    format::output::{self, Format},
    session::Session,
};

/// Print topics, users, ACLs, quotas, schemas and settings as a file for `tidemark apply`
///
/// It has no records, offsets or passwords. Each user names a file under `passwords/`, which `apply` reads only
/// to create that user. The file's scope is the whole cluster.
///
/// It has what you may see, and exits with 7 if it leaves something out.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark cluster export > cluster.yaml")]
pub(crate) struct ExportArgs {}

pub(crate) async fn run(session: &Session, ExportArgs {}: &ExportArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let mut file = File::default();
    let mut omitted = Vec::new();
    let metadata = admin.newest_metadata(None).await?.topics;
    for (name, topic) in present::topics(metadata, admin.own_settings(ResourceKind::Topic).await?) {
        // Without its settings, the definition would reset them.
        let Some(own) = topic.settings else {
            omitted.push(format!("topic {name}, whose settings you may not read"));
            continue;
        };
        let topic = file::Topic {
            absent: false,
            partitions: Some(topic.partitions),
            replication_factor: Some(topic.replication_factor),
            settings: written(own, units::topic_setting),
        };
        file.topics.insert(name, topic.into());
    }
    let groups = admin
        .own_settings(ResourceKind::Group)
        .await?
        .into_iter()
        .filter(|(_, own)| !own.is_empty());
    file.groups = groups.map(|(name, own)| (name, written(own, group_setting).into())).collect();
    if admin.has_right(Operation::DescribeConfigs, ResourceKind::Cluster, "").await {
        file.topic_defaults =
            Some(written(present::topic_defaults(&admin).await?, units::topic_setting).into());
    } else {
        omitted.push("the topic defaults, which need `describe-configs` on the cluster".to_owned());
    }
    if admin.has_right(Operation::Describe, ResourceKind::Cluster, "").await {
        add_access(&admin, &mut file).await?;
    } else {
        omitted.push("users, ACLs and quotas, which need `describe` on the cluster".to_owned());
    }
    let has_all_schemas = add_schemas(&admin, &mut file).await?;
    let text = if session.output.format == Format::Json {
        serde_json::to_string_pretty(&file)
            .map(|json| json + "\n")
            .map_err(|error| error.to_string())
    } else {
        serde_saphyr::to_string(&file).map_err(|error| error.to_string())
    };
    output::print_bytes(text.map_err(CliError::error)?.as_bytes())?;
    for what in &omitted {
        output::note(format_args!("warning: the export lacks {what}"));
    }
    Ok(if omitted.is_empty() && has_all_schemas { Exit::Success } else { Exit::Partial })
}

fn written(own: TopicSettings, readable: fn(&str, &str) -> String) -> Settings {
    let one = |(name, value): (String, String)| {
        let value = Scalar(readable(&name, &value));
        (name, value.into())
    };
    own.into_iter().map(one).collect()
}

async fn add_access(admin: &Admin, file: &mut File) -> Result<(), CliError> {
    let access = admin.describe_access(None).await?;
    let mut users = BTreeMap::new();
    let all = || vec!["*".to_owned()];
    file.scope = Scope { users: all(), denials: all(), quotas: all() };
    for user in access.users {
        let file_name = user.name.replace('%', "%25").replace('/', "%2F");
        let password =
            Password { file: Some(format!("passwords/{file_name}.txt").into()), env: None };
        users.insert(user.name, file::User { password: Some(password), ..file::User::default() });
    }
    for rule in access.rules {
        let external = !has_no_password(&rule.user);
        users
            .entry(rule.user.clone())
            .or_insert_with(|| file::User { external, ..file::User::default() })
            .add(rule);
    }
    file.users = users.into_iter().map(|(name, user)| (name, user.into())).collect();
    for (entity, rates) in access.quotas {
        let [user, client_id, ip] = quota::names(entity);
        let produce = rates.producer_byte_rate.map(Size);
        let consume = rates.consumer_byte_rate.map(Size);
        let connections = rates.connection_creation_rate;
        file.quotas.push(file::Quota { user, client_id, ip, produce, consume, connections }.into());
    }
    Ok(())
}

/// Returns whether it has all versions that the others refer to.
async fn add_schemas(admin: &Admin, file: &mut File) -> Result<bool, CliError> {
    for (scope, settings) in all_settings(admin).await? {
        match SchemaSettings::from(settings) {
            settings if settings == SchemaSettings::default() => {}
            settings if scope.is_empty() => file.schema_defaults = Some(settings.into()),
            settings => file.schemas.entry(scope).or_default().value.settings = settings,
        }
    }
    let versions = all_versions(admin).await?;
    for Entry { version, definition, guid } in versions.entries {
        let references = definition.references.into_iter();
        let references = references.map(|reference| file::Reference {
            name: reference.name,
            subject: reference.subject,
            version: reference.version,
        });
        let written = file::Version {
            number: Some(version.version),
            id: Some(version.id),
            guid: guid.as_ref().map(format_guid),
            deleted: version.is_deleted,
            schema_type: Some(Named(definition.schema_type)),
            file: None,
            text: Some(definition.text),
            references: references.collect(),
            metadata: definition.metadata,
            rules: definition.rules,
        };
        file.schemas.entry(version.subject).or_default().value.versions.push(written.into());
    }
    Ok(versions.is_complete)
}
