//! Users, ACLs and quotas. Brokers never return a user's credentials, so no page can show them.

mod effective;

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::Query;
use serde::{Deserialize, Serialize};
use tidemark_controller::access::{ANY, Access, Verdict};
use tidemark_protocol::ids::{AUDIT_TOPIC, AUDIT_TOPIC_ALIAS};
use tidemark_protocol::messages::{
    DescribeAccessResponse, Pattern, Permission, Quota, QuotaEntity, Rule, UserDescription,
};

use crate::{
    failure::{Failure, Outcome, respond},
    paging::Page,
    session::Session,
};

const ROWS_PER_PAGE: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ListQuery {
    /// A part of any name in a row, in any case.
    search: String,
    skip: usize,
    /// Only what applies to this principal.
    user: Option<String>,
    /// Only the ACLs that apply to this topic.
    topic: Option<String>,
}

impl ListQuery {
    /// Responds with a page of the rows that have the searched text in one of their `names`.
    fn respond<T: Serialize>(
        &self,
        is_enforced: bool,
        rows: impl Iterator<Item = T>,
        names: impl Fn(&T) -> String,
    ) -> Outcome {
        let text = self.search.to_lowercase();
        let rows = rows.filter(|row| names(row).to_lowercase().contains(&text));
        respond(&Listed { is_enforced, page: Page::of(rows, self.skip, ROWS_PER_PAGE) })
    }
}

#[derive(Serialize)]
struct Listed<T> {
    is_enforced: bool,
    #[serde(flatten)]
    page: Page<T>,
}

/// Everything, or what names one principal in any spelling.
async fn describe(
    session: &Session,
    user: Option<&str>,
) -> Result<DescribeAccessResponse, Failure> {
    session.require_login_or_read("Users, ACLs and quotas")?;
    Ok(session.admin().await?.describe_access(user).await?)
}

#[derive(Default, Serialize)]
struct Principal<'a> {
    name: &'a str,
    /// Empty if it is no user of the cluster, but a name in ACLs.
    mechanisms: Vec<&'static str>,
    allows: usize,
    denies: usize,
}

/// The users, and all other principals that ACLs name.
pub(crate) async fn users(session: Session, Query(query): Query<ListQuery>) -> Outcome {
    let access = describe(&session, query.user.as_deref()).await?;
    let mut principals = BTreeMap::new();
    for UserDescription { name, verifiers, .. } in &access.users {
        let mechanisms = verifiers.iter().map(|(mechanism, _)| mechanism.name()).collect();
        principals.insert(name, Principal { name, mechanisms, ..Principal::default() });
    }
    for Rule { user: name, permission, .. } in &access.rules {
        let principal =
            principals.entry(name).or_insert(Principal { name, ..Principal::default() });
        match permission {
            Permission::Allow => principal.allows += 1,
            Permission::Deny => principal.denies += 1,
        }
    }
    query.respond(access.enforced, principals.into_values(), |it| it.name.to_owned())
}

#[derive(Serialize)]
struct Acl {
    user: String,
    is_allow: bool,
    operation: &'static str,
    resource: &'static str,
    name: String,
    is_prefix: bool,
    host: String,
}

impl From<Rule> for Acl {
    fn from(rule: Rule) -> Self {
        Self {
            user: rule.user,
            is_allow: rule.permission == Permission::Allow,
            operation: rule.operation.name(),
            resource: rule.resource.name(),
            name: rule.name,
            is_prefix: rule.pattern == Pattern::Prefixed,
            host: rule.host,
        }
    }
}

pub(crate) async fn acls(session: Session, Query(query): Query<ListQuery>) -> Outcome {
    let DescribeAccessResponse { enforced, mut rules, .. } =
        describe(&session, query.user.as_deref()).await?;
    if let Some(user) = query.user.as_deref().filter(|user| *user != ANY) {
        let shared = describe(&session, Some(ANY)).await?.rules;
        rules.extend(shared.into_iter().filter(|rule| effective::is_inherited(rule, user)));
    }
    if let Some(topic) = query.topic.clone() {
        let topic = named_in_acls(&session, topic).await?;
        rules.retain(|rule| effective::decides_topic(rule, &topic));
    }
    // Denials come first, because they override everything else.
    rules.sort_by_key(|rule| rule.permission == Permission::Allow);
    query.respond(enforced, rules.into_iter().map(Acl::from), |it| {
        [&it.user, it.operation, it.resource, &it.name, &it.host].join(" ")
    })
}

#[derive(Serialize)]
struct Limited {
    #[serde(flatten)]
    entity: QuotaEntity,
    #[serde(flatten)]
    quota: Quota,
}

pub(crate) async fn quotas(session: Session, Query(query): Query<ListQuery>) -> Outcome {
    let DescribeAccessResponse { enforced, mut quotas, .. } =
        describe(&session, query.user.as_deref()).await?;
    if query.user.as_ref().is_some_and(|user| !user.is_empty()) {
        // The empty name has the defaults for all users.
        quotas.extend(describe(&session, Some("")).await?.quotas);
    }
    let rows = quotas.into_iter().map(|(entity, quota)| Limited { entity, quota });
    query.respond(enforced, rows, |Limited { entity, .. }| {
        let names = [&entity.user, &entity.client_id, &entity.ip];
        names.map(|name| name.as_deref().unwrap_or_default()).join(" ")
    })
}

#[derive(Deserialize)]
pub(crate) struct TopicQuery {
    topic: String,
    #[serde(default)]
    skip: usize,
}

#[derive(Serialize)]
struct Rights<'a> {
    name: &'a str,
    operations: BTreeMap<&'static str, Verdict>,
}

/// What each principal that the topic's ACLs name may do to it.
pub(crate) async fn topic(session: Session, Query(query): Query<TopicQuery>) -> Outcome {
    let (topic, skip) = (named_in_acls(&session, query.topic).await?, query.skip);
    let DescribeAccessResponse { enforced, mut rules, .. } = describe(&session, None).await?;
    rules.retain(|rule| effective::decides_topic(rule, &topic));
    let names: BTreeSet<_> = rules.iter().map(|rule| rule.user.as_str()).collect();
    let rows = names.into_iter().map(|name| Rights { name, operations: BTreeMap::new() });
    let mut page = Page::of(rows, skip, ROWS_PER_PAGE);
    let access = Access { rules: rules.clone().into(), ..Access::default() };
    for Rights { name, operations } in &mut page.rows {
        *operations = effective::verdicts(&access, name, &topic);
    }
    respond(&Listed { is_enforced: enforced, page })
}

/// The audit topic has the same ACLs under both of its names, unless an older topic has the second one.
async fn named_in_acls(session: &Session, topic: String) -> Result<String, Failure> {
    if topic != AUDIT_TOPIC_ALIAS {
        return Ok(topic);
    }
    let all = session.client().await?.admin().metadata(None).await?.topics;
    Ok(if all.iter().any(|it| it.name == topic) { topic } else { AUDIT_TOPIC.to_owned() })
}
