//! Reads the state of the cluster that files are compared with, and has its broker check their definitions.
//!
//! Invariant: an object counts as missing only if the caller would see it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidemark_client::{Admin, AdminError, ErrorCode};
use tidemark_protocol::{
    TopicId, is_internal_topic,
    messages::{
        Definition, DescribeAccessResponse, Operation, ResourceKind, Rule, TopicMetadata,
        TopicSettings,
    },
    quantity::{parse_bytes, parse_duration_ms},
};

use super::{
    REQUESTS_IN_FLIGHT,
    file::{Origin, Scalar, Settings},
    review::require_right,
    wanted::Wanted,
};
use crate::{exit::CliError, session::Session};

#[derive(Debug, Default)]
pub(super) struct Present {
    /// The topic defaults that were set by command.
    pub(super) topic_defaults: TopicSettings,
    pub(super) topics: BTreeMap<String, Topic>,
    pub(super) groups: BTreeMap<String, TopicSettings>,
    pub(super) access: Option<Access>,
}

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) id: TopicId,
    pub(super) partitions: u32,
    pub(super) replication_factor: u16,
    /// `None`: the caller may not see them.
    pub(super) settings: Option<TopicSettings>,
}

#[derive(Debug)]
pub(super) struct Access {
    pub(super) all: DescribeAccessResponse,
    /// `None`: the administrator.
    pub(super) caller: Option<String>,
    /// The caller's ACLs, in every spelling of its name.
    pub(super) own_rules: BTreeSet<Rule>,
}

fn is_old_release(error: &AdminError) -> bool {
    error.code() == Some(ErrorCode::UnsupportedApi)
}

impl Present {
    /// Reads only the kinds of objects that the files have, so that the caller needs no right to the others.
    pub(super) async fn read(
        session: &Session,
        admin: &Admin,
        wanted: &Wanted,
    ) -> Result<Self, CliError> {
        let mut present = Self::default();
        if wanted.topic_defaults.is_some() {
            present.topic_defaults = topic_defaults(admin).await?;
        }
        // A group may name a topic for its dead letters, so each kind needs the other.
        if !wanted.topics.is_empty() || !wanted.groups.is_empty() {
            let metadata = admin.newest_metadata(None).await?.topics;
            let settings = match admin.own_settings(ResourceKind::Topic).await {
                Err(error) if is_old_release(&error) => {
                    let listed =
                        metadata.iter().filter(|topic| wanted.topics.contains_key(&topic.name));
                    describe_each(admin, listed.collect()).await?
                }
                settings => settings?,
            };
            present.topics = topics(metadata, settings);
            present.groups = match admin.own_settings(ResourceKind::Group).await {
                Err(error) if is_old_release(&error) && wanted.groups.is_empty() => BTreeMap::new(),
                groups => groups?,
            };
        }
        if wanted.has_access() {
            present.access = Some(access(session, admin).await?);
        }
        present.require_visible(admin, wanted).await?;
        Ok(present)
    }

    /// Only for the definitions that a missing object satisfies. The others are changes, whose rights are reviewed.
    async fn require_visible(&self, admin: &Admin, wanted: &Wanted) -> Result<(), CliError> {
        let topics = wanted
            .topics
            .iter()
            .filter(|(name, topic)| topic.value.absent && !self.topics.contains_key(*name));
        let topics =
            topics.map(|(name, topic)| (Operation::Describe, ResourceKind::Topic, name, &topic.at));
        let groups = wanted
            .groups
            .iter()
            .filter(|(name, group)| group.value.is_empty() && !self.groups.contains_key(*name));
        let groups = groups.map(|(name, group)| {
            (Operation::DescribeConfigs, ResourceKind::Group, name, &group.at)
        });
        let checking = stream::iter(topics.chain(groups)).map(
            async |(operation, resource, name, at): (_, _, &String, &Origin)| {
                require_right(admin, operation, resource, name)
                    .await
                    .map_err(|error| error.context(at))
            },
        );
        checking.buffered(REQUESTS_IN_FLIGHT).try_collect().await
    }
}

pub(super) async fn topic_defaults(admin: &Admin) -> Result<TopicSettings, AdminError> {
    let defaults = admin.topic_defaults().await?.defaults.into_iter();
    Ok(defaults.filter(|it| it.source == "dynamic").map(|it| (it.name, it.value)).collect())
}

pub(super) fn topics(
    metadata: Vec<TopicMetadata>,
    mut settings: BTreeMap<String, TopicSettings>,
) -> BTreeMap<String, Topic> {
    let topic = |topic: TopicMetadata| {
        let replicas = topic
            .partitions
            .first()
            .map_or(0, |partition| partition.replicas.len() - partition.removing.len());
        let present = Topic {
            id: topic.id,
            partitions: topic.partitions.len().try_into().unwrap_or(u32::MAX),
            replication_factor: replicas.try_into().unwrap_or(u16::MAX),
            settings: settings.remove(&topic.name),
        };
        (topic.name, present)
    };
    metadata.into_iter().filter(|topic| !is_internal_topic(&topic.name)).map(topic).collect()
}

/// The Helm chart's guard plans before the brokers are upgraded.
async fn describe_each(
    admin: &Admin,
    topics: Vec<&TopicMetadata>,
) -> Result<BTreeMap<String, TopicSettings>, AdminError> {
    let describing = stream::iter(topics).map(|topic| admin.describe_topic(&topic.name));
    let described: Vec<_> = describing.buffered(REQUESTS_IN_FLIGHT).try_collect().await?;
    let visible = described.into_iter().filter(|it| !it.settings.is_empty());
    let own = visible.map(|described| {
        let own = described.settings.into_iter().filter(|setting| setting.source == "topic");
        (
            described.topic.name,
            own.map(|setting| (setting.name.replace('.', "_"), setting.value)).collect(),
        )
    });
    Ok(own.collect())
}

async fn access(session: &Session, admin: &Admin) -> Result<Access, CliError> {
    let all = admin.describe_access(None).await?;
    let choice = session.target.choice();
    let caller = admin.caller().await?;
    let own_rules = match &caller {
        Some(caller) => admin.describe_access(Some(caller)).await?.rules,
        None if choice.login.is_some() || choice.identity.is_some() => {
            return Err(CliError::error(
                "a broker of release 0.5.0 does not say which ACLs are yours",
            )
            .with_hint("upgrade it, or apply users and quotas as the administrator"));
        }
        None => Vec::new(),
    };
    Ok(Access { all, caller, own_rules: own_rules.into_iter().collect() })
}

/// Refuses the files' first invalid definition, and gives their settings the names and values that brokers store.
pub(super) async fn canonicalize(admin: &Admin, wanted: &mut Wanted) -> Result<(), CliError> {
    let mut definitions = Vec::new();
    for (name, user) in &wanted.users {
        let name_to_check = user.value.password.iter().map(|_| Definition::User(name.clone()));
        let rules = user.value.rules(name).into_iter().map(Definition::Rule);
        definitions.extend(name_to_check.chain(rules).map(|it| (it, user.at.clone())));
    }
    let quotas = wanted.quotas.iter();
    definitions.extend(
        quotas.map(|(entity, quota)| {
            (Definition::Quota(entity.clone(), quota.value), quota.at.clone())
        }),
    );
    check(admin, definitions).await?;

    let defaults = wanted.topic_defaults.iter_mut().map(|it| (&mut it.value, &it.at));
    let topics = wanted.topics.values_mut().map(|it| (&mut it.value.settings, &it.at));
    rewrite(admin, defaults.chain(topics).collect(), Definition::TopicSetting).await?;
    let groups = wanted.groups.values_mut().map(|it| (&mut it.value, &it.at));
    let of_group = |name: String, value: String| {
        let value = in_plain_numbers(&name, value);
        Definition::GroupSetting(name, value)
    };
    rewrite(admin, groups.collect(), of_group).await
}

async fn rewrite(
    admin: &Admin,
    all: Vec<(&mut Settings, &Origin)>,
    definition: impl Fn(String, String) -> Definition,
) -> Result<(), CliError> {
    let mut distinct = BTreeMap::new();
    for (settings, at) in &all {
        for (name, value) in settings.iter() {
            let at = || Origin { line: value.line, ..(*at).clone() };
            distinct.entry((name.clone(), value.value.0.clone())).or_insert_with(at);
        }
    }
    let asked = distinct
        .iter()
        .map(|((name, value), at)| (definition(name.clone(), value.clone()), at.clone()));
    let checked = check(admin, asked.collect()).await?;
    let stored: BTreeMap<_, _> = distinct.into_keys().zip(checked).collect();
    for (settings, at) in all {
        for (name, mut located) in std::mem::take(settings) {
            let (Definition::TopicSetting(name, value) | Definition::GroupSetting(name, value)) =
                &stored[&(name, located.value.0)]
            else {
                return Err(CliError::error(
                    "the broker's response has a definition of another kind",
                ));
            };
            located.value = Scalar(value.clone());
            if let Some(first) = settings.insert(name.clone(), located) {
                let at = Origin { line: first.line, ..at.clone() };
                return Err(at.error(format!("{name} is given twice, under two names; keep one")));
            }
        }
    }
    Ok(())
}

async fn check(
    admin: &Admin,
    asked: Vec<(Definition, Origin)>,
) -> Result<Vec<Definition>, CliError> {
    let (definitions, origins): (Vec<_>, Vec<_>) = asked.into_iter().unzip();
    let checked = match admin.check_definitions(&definitions).await {
        // Such a broker still checks each change of a topic before any is made.
        Err(error) if is_old_release(&error) => {
            definitions.into_iter().map(guess).map(Ok).collect()
        }
        checked => checked?,
    };
    let located = checked.into_iter().zip(origins);
    located.map(|(outcome, at)| outcome.map_err(|failure| at.error(failure.message))).collect()
}

fn guess(definition: Definition) -> Definition {
    let Definition::TopicSetting(name, value) = definition else { return definition };
    Definition::TopicSetting(name.replace('.', "_"), in_plain_numbers(&name, value))
}

fn in_plain_numbers(name: &str, value: String) -> String {
    let number = match name.rsplit(['.', '_']).next() {
        Some("ms") => parse_duration_ms(&value).ok(),
        Some("bytes") => parse_bytes(&value),
        _ => None,
    };
    number.map_or(value, |number| number.to_string())
}
