//! Sample messages of the audit log.

use tidemark_protocol::messages::*;

use super::samples::{Sample, api, part};

pub(crate) fn all(all: &mut Vec<Sample>) {
    let actor = AuditActor::new("shop", "user", Some([10, 0, 0, 1].into()), "http");
    part(all, &actor);
    api(all, &DeclareActorRequest::new(actor.clone()), DeclareActorResponse::default());

    let change =
        AuditChange::new("partitions".to_owned(), Some("1".to_owned()), Some("8".to_owned()));
    part(all, &change);
    let mut event = AuditEvent::new(actor, "topic.add-partitions", "orders", AuditOutcome::Success);
    event.changes.push(change);
    part(all, &event);
    let mut query = AuditQuery::default();
    (query.action, query.outcome) = (Some("topic".to_owned()), Some(AuditOutcome::Success));
    part(all, &query);
    let mut page = SearchAuditResponse::default();
    (page.events, page.next) = (vec![event.clone()], Some(7));
    api(all, &SearchAuditRequest::new(query, None), page);
    let append = AuditStoreRequest::new(AuditCall::Append { events: vec![event] });
    api(all, &append, AuditStoreResponse::default());
}
