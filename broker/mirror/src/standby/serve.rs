//! What the mirror of another cluster reads here besides records and offsets. It gets what its user may see.

use std::{collections::BTreeSet, time::Duration};

use tidemark_controller::Image;
use tidemark_node::coordinators::group_settings::find;
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        CatalogEntry, Operation, PromotedTopic, RegistryCall, STATE_SCHEMAS_MAX, SchemaId,
        SchemaKey, StateRequest, StateResponse, TopicSettings, state_digest,
    },
    subject::claim::{Claim, origin_of},
};
use tidemark_security::{
    access::{CLUSTER, Identity},
    audit::Action,
};
use tidemark_service::{Guarded, audit::NONE, group, registry::rights, topic};
use tokio::time::Instant;

use crate::{
    Mirrors,
    standby::{queue_store, settings::COPIED},
};

/// Below the time that a mirror waits for a response.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn read_state(
    mirrors: &Mirrors,
    broker: &Guarded,
    request: StateRequest,
    is_encrypted: bool,
) -> Result<StateResponse, Failure> {
    broker.require_current()?;
    let (image, deadline) = (broker.image(), Instant::now() + TIMEOUT);
    match request {
        StateRequest::Catalog { known, after } => catalog(broker, known, after, deadline).await,
        StateRequest::Schemas(ids) => schemas(broker, ids, deadline).await,
        StateRequest::Queues { known } => queues(mirrors, broker, known).await,
        StateRequest::Queue { group: name, partition, from } => {
            broker.require_by(&image, Operation::Describe, group(&name))?;
            broker.require_id(&image, Operation::Describe, partition.topic_id)?;
            let queue = queue_store::export_one(mirrors, name, partition, from);
            queue.await.map(StateResponse::Queue)
        }
        StateRequest::GroupSettings { known } => Ok(group_settings(broker, &image, known)),
        StateRequest::Users { known } => users(broker, &image, known, is_encrypted),
        StateRequest::Promotions => Ok(promotions(broker, &image)),
        _ => Err(Failure::new(ErrorCode::UnsupportedApi, "upgrade the source")),
    }
}

fn promotions(broker: &Guarded, image: &Image) -> StateResponse {
    let promoted = image.topics().filter_map(|it| Some((&it.name, image.promotion(it.id)?)));
    let visible = promoted.filter(|(name, _)| broker.may(image, Operation::Describe, topic(name)));
    let described = visible.map(|(name, it)| PromotedTopic {
        name: name.to_string(),
        source: it.source.clone(),
        epoch: it.epoch,
        copied_access: it.copied_access,
    });
    StateResponse::Promotions(described.collect())
}

/// The next page that is not empty for the caller, who continues after its last entry. The versions that
/// are hidden from the caller appear as claims.
async fn catalog(
    broker: &Guarded,
    mut known: Option<u64>,
    mut after: Option<CatalogEntry>,
    deadline: Instant,
) -> Result<StateResponse, Failure> {
    rights::require_read(broker, "")?;
    let (mut first, mut hidden) = (None, Vec::new());
    let own_origin = origin_of(&broker.cluster_id);
    loop {
        let Some(mut page) = broker.registry.catalog(known.take(), after, deadline).await? else {
            return Ok(StateResponse::Unchanged);
        };
        after = page.entries.last().cloned();
        let is_visible = rights::visibility(broker);
        page.entries.retain(|entry| match entry {
            CatalogEntry::Version { version, origin, .. } if !is_visible(&version.subject) => {
                hidden.push(Claim { origin: origin.unwrap_or(own_origin), max_id: version.id });
                false
            }
            CatalogEntry::Settings { scope, .. } => is_visible(scope),
            _ => true,
        });
        (page.revision, page.max_ids) = first.take().unwrap_or((page.revision, page.max_ids));
        if !page.entries.is_empty() || !page.has_more {
            page.max_ids.extend(Claim::merge(hidden).iter().map(|it| (it.context(), it.max_id)));
            return Ok(StateResponse::Catalog(page));
        }
        first = Some((page.revision, page.max_ids));
    }
}

async fn schemas(
    broker: &Guarded,
    ids: Vec<SchemaId>,
    deadline: Instant,
) -> Result<StateResponse, Failure> {
    rights::require_read(broker, "")?;
    let mut schemas = Vec::new();
    for SchemaId { context, id, .. } in ids.into_iter().take(STATE_SCHEMAS_MAX) {
        let call = RegistryCall::Schema { key: SchemaKey::Id(id), subject: context };
        let found = match broker.registry.call(call, deadline).await {
            Err(failure) if failure.code == ErrorCode::UnknownSchema => None,
            outcome => outcome?.schema,
        };
        if let Some(schema) = found
            && rights::is_visible(broker, &schema.id, deadline).await?
        {
            schemas.push(schema);
        }
    }
    Ok(StateResponse::Schemas(schemas))
}

async fn queues(
    mirrors: &Mirrors,
    broker: &Guarded,
    known: Option<u64>,
) -> Result<StateResponse, Failure> {
    let mut groups = queue_store::export_all(mirrors).await?;
    let (image, mut hidden) = (broker.image(), BTreeSet::new());
    let may_see = |name: &str| broker.may(&image, Operation::Describe, topic(name));
    groups.retain_mut(|one| {
        one.topics.retain(|(id, _)| image.topic_by_id(*id).is_some_and(|it| may_see(&it.name)));
        if !broker.may(&image, Operation::Describe, group(&one.group)) {
            hidden.extend(one.topics.iter().map(|(id, _)| *id));
            return false;
        }
        one.redriven_later.retain(|(id, _)| one.topics.iter().any(|(it, _)| *it == id.topic_id));
        for summary in one.topics.iter_mut().flat_map(|(_, summaries)| summaries) {
            // It means nothing in another cluster.
            summary.origin = None;
        }
        let settings = image.group_settings(&one.group);
        let letters = settings.and_then(|it| tidemark_queue::Settings::of(it).dead_letter_topic);
        one.dead_letter_topic = letters.filter(|name| may_see(name));
        !one.topics.is_empty()
    });
    let revision = state_digest(&(&groups, &hidden));
    let hidden = hidden.into_iter().collect();
    Ok(unless_known(known, revision, StateResponse::Queues { revision, groups, hidden }))
}

fn group_settings(broker: &Guarded, image: &Image, known: Option<u64>) -> StateResponse {
    // The other entries name the users who have configured dead letters.
    let sees_users = broker.may(image, Operation::Describe, CLUSTER);
    let (mut groups, mut hidden) = (Vec::new(), 0);
    for (name, settings) in image.configured_groups() {
        if !broker.may(image, Operation::DescribeConfigs, group(name)) {
            hidden += 1;
            continue;
        }
        let mut settings: TopicSettings = settings.clone();
        settings.retain(|name, _| find(name).is_ok() || sees_users && name != COPIED);
        groups.push((name.to_owned(), settings));
    }
    let revision = state_digest(&(&groups, hidden));
    unless_known(known, revision, StateResponse::GroupSettings { revision, groups, hidden })
}

/// A password can be guessed offline from its verifier. So the ACL counts even while ACLs are not enforced.
fn users(
    broker: &Guarded,
    image: &Image,
    known: Option<u64>,
    is_encrypted: bool,
) -> Result<StateResponse, Failure> {
    let (caller, access) = (broker.caller(), image.access());
    let is_trusted = caller.identity != Identity::Anonymous
        && caller.may(access, Operation::Alter, CLUSTER)
        && is_encrypted;
    if !is_trusted {
        let message = "the source gives credentials only over TLS, and only to a user with the ACL \
                       `alter cluster`";
        let failure = Failure::new(ErrorCode::NotAuthorized, message);
        return Err(broker.deny(Action::UserExport, "*", failure));
    }
    let users = access.users.iter().map(|(name, user)| (name.clone(), user.verifiers.clone()));
    let users: Vec<_> = users.collect();
    let revision = state_digest(&users);
    if known != Some(revision) {
        let (user, client) = (&caller.identity, caller.peer_ip.to_canonical());
        tracing::info!(%user, %client, "gave the credentials of {} users to a mirror", users.len());
        broker.audit(Action::UserExport, "*").with("users", NONE, Some(users.len())).end(None);
    }
    Ok(unless_known(known, revision, StateResponse::Users { revision, users }))
}

fn unless_known(known: Option<u64>, revision: u64, response: StateResponse) -> StateResponse {
    if known == Some(revision) { StateResponse::Unchanged } else { response }
}
