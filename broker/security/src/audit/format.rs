//! The stored form of an event: one line of JSON with a format version. It is the value of a record
//! in the audit topic, and a line of the file `audit` in the data directory.

use serde::{Deserialize, Serialize};
use tidemark_protocol::messages::{AuditChange, AuditEvent};

/// Readers ignore fields that they do not know, so adding one needs no new version.
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored<E> {
    version: u32,
    #[serde(flatten)]
    event: E,
}

pub fn encode(event: &AuditEvent) -> Vec<u8> {
    serde_json::to_vec(&Stored { version: VERSION, event }).expect("plain data encodes as JSON")
}

/// `None` if the bytes are corrupt, or of a later format.
pub fn decode(bytes: &[u8]) -> Option<AuditEvent> {
    let stored: Stored<AuditEvent> = serde_json::from_slice(bytes).ok()?;
    (stored.version == VERSION).then_some(stored.event)
}

/// The changes of an event for its log line, with all text quoted and escaped.
pub(super) fn changes(changes: &[AuditChange]) -> String {
    let value = |value: Option<&str>| value.map_or("none".to_owned(), |it| format!("{it:?}"));
    let parts = changes.iter().map(|AuditChange { name, old, new, .. }| {
        format!("{name:?}: {} -> {}", value(old.as_deref()), value(new.as_deref()))
    });
    format!("[{}]", parts.collect::<Vec<_>>().join(", "))
}
