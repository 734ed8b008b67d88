//! Stores which dead letters of a share group were redriven.

use tidemark_controller::Image;
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{MarkRedrivenRequest, MarkRedrivenResponse, Operation},
};

use super::require_group;
use crate::{Guarded, audit};

/// Serves [`MarkRedrivenRequest`].
pub async fn mark_redriven(
    broker: Guarded,
    request: MarkRedrivenRequest,
) -> Result<MarkRedrivenResponse, Failure> {
    audit::groups::mark_redriven(&broker, &request).run(|broker| mark(broker, request)).await
}

async fn mark(
    broker: Guarded,
    request: MarkRedrivenRequest,
) -> Result<MarkRedrivenResponse, Failure> {
    let MarkRedrivenRequest { group, letters, .. } = request;
    let (image, name) = (broker.image(), group.clone());
    require_redrive(&broker, &image, &group).await?;
    let needs = Vec::from_iter(letters.as_ref().map(|(id, _)| *id));
    for id in &needs {
        broker.require_id(&image, Operation::Read, id.topic_id)?;
    }
    let marked = broker.coordinators.decide_on_shares(&group, needs, move |shares| {
        if let Some((id, letters)) = &letters {
            shares.mark_redriven(&name, *id, letters)?;
        }
        Ok(shares.group(&name)?.redriven_letters())
    });
    let mut response = MarkRedrivenResponse::default();
    response.redriven = marked.await?;
    response.redriven.retain(|(id, _)| broker.may_see(&image, *id));
    Ok(response)
}

/// Refuses a caller that may not read the group and all its topics. It could not requeue the records of
/// the letters that it marks.
pub(super) async fn require_redrive(
    broker: &Guarded,
    image: &Image,
    group: &str,
) -> Result<(), Failure> {
    require_group(broker, image, Operation::Read, group)?;
    let name = group.to_owned();
    let topics = broker.coordinators.decide_on_shares(group, Vec::new(), move |shares| {
        let partitions = shares.group(&name)?.partitions();
        Ok(partitions.map(|(_, one)| one.partition.topic_id).collect::<Vec<_>>())
    });
    if topics.await?.into_iter().all(|id| broker.require_id(image, Operation::Read, id).is_ok()) {
        return Ok(());
    }
    // The caller may not be allowed to know the topic's name.
    let message = format!(
        "a redrive of dead letters requires `read` on all topics of group {group:?}; an \
         administrator can add an ACL with `tidemark user grant`"
    );
    Err(Failure::new(ErrorCode::TopicNotAuthorized, message))
}
