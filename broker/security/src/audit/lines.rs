//! Writes audit events to the log.

use tidemark_controller::access::ANONYMOUS;
use tidemark_protocol::messages::{AuditActor, AuditEvent};

use super::format;

/// Fields that are strings are quoted and escaped by both log formats.
pub(super) fn write(event: &AuditEvent, message: &str) {
    let AuditActor { user, user_type, address, protocol, via, .. } = &event.actor;
    let user = match user_type.as_str() {
        "anonymous" => ANONYMOUS.to_owned(),
        "administrator" => "the administrator".to_owned(),
        "node" => format!("node {}", user.escape_debug()),
        _ => format!("{user:?}"),
    };
    let changes = (!event.changes.is_empty()).then(|| format::changes(&event.changes));
    tracing::info!(
        target: "audit",
        %user,
        client = address.as_deref().map(tracing::field::display),
        protocol,
        via,
        action = event.action,
        resource = event.resource,
        outcome = event.outcome.name(),
        changes = changes.map(tracing::field::display),
        reason = event.reason,
        count = (event.count > 1).then_some(event.count),
        "{message}"
    );
}
