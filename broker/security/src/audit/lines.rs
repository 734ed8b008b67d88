//! Writes audit events to the log. A slow reader of the log delays no request: lines wait in a bounded
//! buffer for a thread of the blocking pool.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidemark_controller::access::ANONYMOUS;
use tidemark_protocol::messages::{AuditActor, AuditEvent};
use tokio::runtime::Handle;

use super::{format, queue::size};

/// Most bytes of events that wait. As many again may be in the writer's hands.
const BUFFER_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct Lines(Mutex<Buffer>);

#[derive(Debug, Default)]
struct Buffer {
    /// Each with its message.
    events: Vec<(AuditEvent, String)>,
    bytes: usize,
    dropped: u64,
    has_writer: bool,
}

impl Lines {
    /// `is_inline`: write on this thread, as the simulator must.
    pub(super) fn add(self: &Arc<Self>, event: AuditEvent, message: &str, is_inline: bool) {
        let mut buffer = self.lock();
        let bytes = size(&event) + message.len();
        if buffer.bytes + bytes > BUFFER_BYTES_MAX {
            buffer.dropped += 1;
        } else {
            buffer.bytes += bytes;
            buffer.events.push((event, message.to_owned()));
        }
        if std::mem::replace(&mut buffer.has_writer, true) {
            return;
        }
        drop(buffer);
        let lines = Arc::clone(self);
        match Handle::try_current() {
            Ok(runtime) if !is_inline => drop(runtime.spawn_blocking(move || lines.write_all())),
            _ => lines.write_all(),
        }
    }

    /// Blocks until the buffer is empty.
    pub(super) fn write_all(&self) {
        loop {
            let Buffer { events, dropped, .. } = {
                let mut buffer = self.lock();
                let taken = std::mem::take(&mut *buffer);
                buffer.has_writer = !taken.events.is_empty();
                taken
            };
            for (event, message) in &events {
                write(event, message);
            }
            if dropped > 0 {
                tracing::warn!(target: "audit", dropped, "the log was too slow for some audit events");
            }
            if events.is_empty() {
                return;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Buffer> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Fields that are strings are quoted and escaped by both log formats.
fn write(event: &AuditEvent, message: &str) {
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
