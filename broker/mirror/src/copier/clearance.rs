//! Holds fetched records until the schema ids that they can name have been compared with those here.
//!
//! Invariant: a record is appended only if the supervisor's [`Clearance`] covers a state that the source's
//! registry had after the record was committed there. Producers register a schema first, and the source's own
//! mirrors keep this invariant, so that state has the record's id or claims it.
//!
//! One check thus clears all records below the high watermarks of a response, and a backlog needs no more.
//!
//! The exception is [`Passage::Unchecked`], for a registry whose state the source's brokers cannot report.

use std::{sync::Arc, time::Duration};

use tidemark_controller::{Image, mirror_facts::Clearance};
use tidemark_mirror_core::kafka::ReadState;
use tidemark_node::Node;
use tidemark_protocol::messages::{StateRequest, StateResponse};
use tokio::time::timeout;

use crate::connection::Connection;

/// How long records are held before they are fetched again. The supervisor compares every two seconds.
const HOLD_MAX: Duration = Duration::from_secs(5);

/// The last known state of the source's registry. The default is that of an empty one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SourceIds {
    revision: u64,
    max_id: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Passage {
    /// All records that the source had committed before the check may be appended.
    Cleared,
    /// The fetched records may be appended, because the ids cannot be compared. They are claimed instead.
    Unchecked,
    Held(String),
}

impl SourceIds {
    fn passage(self, clearance: Clearance) -> Passage {
        let held = |until| Passage::Held(format!("its records wait until {until}"));
        match clearance {
            Clearance::Unlimited => Passage::Unchecked,
            Clearance::Below(boundary) if self.max_id < boundary => Passage::Cleared,
            Clearance::UpTo(cleared) if self.revision <= cleared => Passage::Cleared,
            Clearance::Below(_) | Clearance::UpTo(_) => {
                held("the source's new schemas are compared")
            }
            Clearance::Withheld => held(
                "the conflict of schema ids is resolved, or accepted with `tidemark mirror alter --allow-id-overlap`",
            ),
        }
    }

    async fn update(&mut self, connection: &mut Connection) -> Result<(), String> {
        let request = StateRequest::Catalog { known: Some(self.revision), after: None };
        match connection.call(ReadState::new(request)).await?.map_err(|failure| failure.message)? {
            StateResponse::Unchanged => {}
            StateResponse::Catalog(page) => {
                self.revision = page.revision;
                self.max_id = page.max_ids.iter().map(|(_, max_id)| *max_id).max().unwrap_or(0);
            }
            _ => return Err("the source responded to a different request".to_owned()),
        }
        Ok(())
    }

    /// Decides on the records of the last response on this connection.
    pub(super) async fn check(
        &mut self,
        node: &Node,
        mirror: &str,
        connection: &mut Connection,
    ) -> Passage {
        let before = clearance(&node.image(), mirror);
        if matches!(before, Clearance::Unlimited | Clearance::Withheld) {
            return self.passage(before);
        }
        match (self.update(connection).await, before) {
            (Ok(()), _) => {}
            // A standby must not lose records to an outage of the source's registry.
            (Err(_), Clearance::Below(_)) => return Passage::Unchecked,
            (Err(why), _) => {
                return Passage::Held(format!(
                    "its records wait, because this cluster has other schemas and the source's cannot be \
                     read ({why}); `tidemark mirror accept` copies them without a comparison"
                ));
            }
        }
        let passage = |image: &Image| self.passage(clearance(image, mirror));
        let is_free = |image: &Arc<Image>| !matches!(passage(image), Passage::Held(_));
        drop(timeout(HOLD_MAX, node.images.clone().wait_for(is_free)).await);
        passage(&node.image())
    }
}

fn clearance(image: &Image, mirror: &str) -> Clearance {
    match (image.id_guard(mirror).clearance, image.unread_schemas(mirror)) {
        (Clearance::Below(_), Some(_)) => Clearance::Unlimited,
        (Clearance::UpTo(_), Some(unread)) if unread.is_accepted => Clearance::Unlimited,
        (clearance, _) => clearance,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clearance_covers_only_the_states_that_were_compared() {
        let passes = |clearance| {
            SourceIds { revision: 7, max_id: 1_000_000 }.passage(clearance) == Passage::Cleared
        };
        assert!(passes(Clearance::UpTo(7)) && passes(Clearance::Below(2_000_000)));
        assert!(!passes(Clearance::UpTo(6)) && !passes(Clearance::Below(1_000_000)));
        assert!(!passes(Clearance::Withheld) && !passes(Clearance::Unlimited));
    }
}
