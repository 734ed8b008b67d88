//! Shows what the deletion of a topic would lose, and deletes it.

use axum::{body::Bytes, extract::Query};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidemark_client::{AdminError, OffsetSpec};
use tidemark_formats::{dependents::Dependents, topic_changes::late_backup};
use tidemark_gateway::describe::known_offsets;

use super::Loaded;
use crate::{
    CHANGE_TIMEOUT,
    failure::{Failure, Outcome, respond},
    session::Session,
    write::parse,
};

#[derive(Serialize)]
struct Loss {
    partitions: usize,
    /// Counted by offsets. `None`: a partition did not respond.
    records: Option<u64>,
    warnings: Vec<String>,
}

pub(crate) async fn loss(session: Session, Query(topic): Query<Loaded>) -> Outcome {
    let admin = session.admin().await?;
    let topic = topic.current(&admin).await?;
    let starts = known_offsets(&admin, &topic, OffsetSpec::Earliest).await?;
    let ends = known_offsets(&admin, &topic, OffsetSpec::Latest).await?;
    let counts = starts.into_iter().zip(ends).map(|(start, end)| Some(end?.saturating_sub(start?)));
    let mut warnings = Dependents::look_up(&admin).await.warnings(&topic).await;
    warnings.extend(late_backup(&admin, &topic).await);
    respond(&Loss { partitions: topic.partitions.len(), records: counts.sum(), warnings })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Delete {
    topic: Loaded,
    /// What the user has typed to confirm.
    typed_name: String,
}

pub(crate) async fn delete(session: Session, body: Bytes) -> Outcome {
    let Delete { topic, typed_name } = parse(&body)?;
    if typed_name != topic.name {
        let message = format!("to delete the topic, type its name exactly: {}", topic.name);
        return Err(Failure::bad_request(message));
    }
    let admin = session.admin().await?.with_timeout(CHANGE_TIMEOUT);
    // The controller compares the id, so a topic that was created again in the meantime stays.
    match admin.delete_topic(&topic.name, Some(topic.id()?)).await {
        Ok(deleted) => respond(&json!({ "id": deleted.id.to_string() })),
        Err(AdminError::UnknownTopic { .. }) => Err(topic.gone()),
        Err(error) => Err(Failure::of_change(error)),
    }
}
